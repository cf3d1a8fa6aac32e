package raftstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// knownSnapshots tracks which snapshots exist and which of them are corrupt.
//
// It lists a snapshot until it is removed, even if its files are corrupt or missing. It opens a
// corrupt snapshot only once, and reports it.
//
// WORKAROUND(hashicorp/raft): remove the list when Raft's own store reports corrupt snapshots.
// Version 1.7.3 omits those with unreadable metadata. Raft sends followers the first listed
// snapshot, so it would keep resending the previous one, which the log no longer reaches back to.
// It rereads other corrupt snapshots every few milliseconds.
type knownSnapshots struct {
	contents snapshotContents
	found    chan struct{} // one slot; signaled when a corrupt snapshot is found
	count    atomic.Uint64 // of corrupt snapshots found

	mu      sync.Mutex
	list    []*raft.SnapshotMeta // newest first
	corrupt map[string]error     // what is wrong with a snapshot, by ID
}

// ErrCorruptSnapshot is reported for a snapshot that cannot be read.
var ErrCorruptSnapshot = errors.New("snapshot is corrupt")

// snapshotContents stores snapshots: [fileSnapshots] or [memSnapshots].
type snapshotContents interface {
	Create(
		version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
		t raft.Transport,
	) (raft.SnapshotSink, error)
	Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error)
	remove(id string) error // returns once the removal is durable
}

// newKnownSnapshots indexes the snapshots in a store. list holds those with readable metadata, and
// names holds the names of all. A snapshot with corrupt metadata is either missing from list or has
// values that contradict its name. It is listed by name with version 0, and never opened.
func newKnownSnapshots(store snapshotContents, list []*raft.SnapshotMeta, names []string) *knownSnapshots {
	list = slices.DeleteFunc(list, func(m *raft.SnapshotMeta) bool { return !matchesName(m.ID, m) || !slices.Contains(names, m.ID) })
	k := &knownSnapshots{contents: store, found: make(chan struct{}, 1), list: list, corrupt: make(map[string]error)}
	for _, name := range names {
		var ms int64
		m := &raft.SnapshotMeta{ID: name}
		_, err := fmt.Sscanf(name, "%d-%d-%d", &m.Term, &m.Index, &ms)
		if err == nil && name == fmt.Sprintf("%d-%d-%d", m.Term, m.Index, ms) {
			k.add(m)
		}
	}
	return k
}

// matchesName reports whether a snapshot's name agrees with the term and index in its metadata.
func matchesName(name string, m *raft.SnapshotMeta) bool {
	return strings.HasPrefix(name, fmt.Sprintf("%d-%d-", m.Term, m.Index))
}

// all returns a copy of the list.
func (k *knownSnapshots) all() []*raft.SnapshotMeta {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.list)
}

// add lists a snapshot unless it is already listed. Two snapshots with the same term and index hold
// the same state, and the one started later counts as newer.
func (k *knownSnapshots) add(m *raft.SnapshotMeta) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.at(m.ID) >= 0 {
		return
	}
	at, _ := slices.BinarySearchFunc(k.list, m, func(other, m *raft.SnapshotMeta) int {
		return cmp.Or(
			cmp.Compare(m.Term, other.Term),
			cmp.Compare(m.Index, other.Index),
			cmp.Compare(len(m.ID), len(other.ID)),
			cmp.Compare(m.ID, other.ID),
		)
	})
	k.list = slices.Insert(k.list, at, m)
}

// at returns the position of a snapshot in the list, or -1. The caller holds the lock.
func (k *knownSnapshots) at(id string) int {
	return slices.IndexFunc(k.list, func(m *raft.SnapshotMeta) bool { return m.ID == id })
}

// Open implements [raft.SnapshotStore]. The error wraps [ErrCorruptSnapshot], unless too many files
// are open or the snapshot was just removed.
func (k *knownSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if err := k.corruption(id); err != nil {
		return nil, nil, err
	}
	meta, in, err := k.open(id)
	if err != nil && !datadir.IsTooManyFiles(err) {
		err = k.noteCorruption(id, err)
	}
	return meta, in, err
}

// open opens a snapshot. Its metadata has no checksum, so open compares it with the name and with
// the metadata that was first read or written.
func (k *knownSnapshots) open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	k.mu.Lock()
	var was raft.SnapshotMeta
	if at := k.at(id); at >= 0 {
		was = *k.list[at]
	}
	k.mu.Unlock()
	if was.ID == id && was.Version == 0 {
		return nil, nil, errors.New("its metadata cannot be read")
	}
	m, in, err := k.contents.Open(id)
	if err != nil || was.ID != id {
		return m, in, err
	}
	if m.ID != id || !matchesName(id, m) ||
		m.ConfigurationIndex != was.ConfigurationIndex || !slices.Equal(m.Configuration.Servers, was.Configuration.Servers) {
		in.Close() // read-only, so an error does not matter
		return nil, nil, errors.New("its metadata has changed")
	}
	return m, in, nil
}

// noteCorruption remembers what is wrong with a snapshot, unless it was removed. It returns the
// error to report.
func (k *knownSnapshots) noteCorruption(id string, err error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.at(id) < 0 {
		return err
	}
	if k.corrupt[id] == nil {
		k.corrupt[id] = fmt.Errorf("%w: %s: %w", ErrCorruptSnapshot, id, err)
		k.count.Add(1)
		timing.Wake(k.found)
	}
	return k.corrupt[id]
}

// corruption returns what is wrong with a snapshot, or nil if it is not known to be corrupt.
func (k *knownSnapshots) corruption(id string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.corrupt[id]
}

// corruptCount returns how many corrupt snapshots were found.
func (k *knownSnapshots) corruptCount() uint64 { return k.count.Load() }

// remove removes a snapshot, even if its files are missing. It unlists the snapshot first, so that
// a concurrent Open does not report it as corrupt.
func (k *knownSnapshots) remove(id string) error {
	k.mu.Lock()
	before := k.list
	k.list = slices.DeleteFunc(slices.Clone(before), func(m *raft.SnapshotMeta) bool { return m.ID == id })
	k.mu.Unlock()
	err := k.contents.remove(id)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.corrupt, id)
		return nil
	}
	for _, m := range before {
		if m.ID == id {
			k.add(m)
		}
	}
	return err
}
