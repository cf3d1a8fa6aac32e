package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// fileSnapshots stores snapshots on a disk that may be full. If a snapshot cannot be written, its
// files are removed at once, so that the next attempt, some minutes later, has that space.
//
// WORKAROUND(hashicorp/raft#714): remove [SnapshotSink] and the clean-up in Create when Raft's own
// store removes these files. Today they stay.
type fileSnapshots struct {
	*raft.FileSnapshotStore
	Dir string
	mu  sync.Mutex // held while a snapshot is created
}

const (
	// UnfinishedSuffix ends the name of a directory while Raft writes a snapshot to it.
	UnfinishedSuffix = ".tmp"

	// StateFile is Raft's name for the file of a snapshot that has the state.
	StateFile = "state.bin"
)

// OpenSnapshots opens the snapshots in dir, and removes incomplete ones that a crash has left.
// Raft's own store may not delete old snapshots, because it could delete one that was just
// received: that can be the oldest. [currentSnapshots] does it instead.
func OpenSnapshots(dir *datadir.Dir, logger hclog.Logger) (*fileSnapshots, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir.Path, math.MaxInt, logger)
	if err != nil {
		return nil, err
	}
	left, err := datadir.Named(dir.Snapshots(), "", UnfinishedSuffix)
	return &fileSnapshots{FileSnapshotStore: store, Dir: dir.Snapshots()}, errors.Join(err, datadir.RemoveAll(left))
}

// names returns the names of all snapshot directories.
func (s *fileSnapshots) names() ([]string, error) {
	paths, err := datadir.Named(s.Dir, "", "")
	for i := range paths {
		paths[i] = filepath.Base(paths[i])
	}
	return paths, err
}

// Create implements [raft.SnapshotStore]. If Raft's own store fails after it has created a
// directory, it does not return the name. So Create compares the directories before and after. It
// must not remove all incomplete snapshots: Raft may write one of its own and receive another at
// the same time. For the same reason only one call runs at a time.
func (s *fileSnapshots) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, err := datadir.Named(s.Dir, "", UnfinishedSuffix)
	if err != nil {
		return nil, err
	}
	sink, err := s.FileSnapshotStore.Create(version, index, term, members, membersIndex, t)
	if err != nil {
		now, more := datadir.Named(s.Dir, "", UnfinishedSuffix)
		left := slices.DeleteFunc(now, func(path string) bool { return slices.Contains(before, path) })
		return nil, errors.Join(err, more, datadir.RemoveAll(left))
	}
	return &SnapshotSink{sink, filepath.Join(s.Dir, sink.ID()+UnfinishedSuffix)}, nil
}

// remove removes a snapshot. After a crash the snapshot either exists completely or does not count.
func (s *fileSnapshots) remove(id string) error {
	path := filepath.Join(s.Dir, id)
	if err := os.Rename(path, path+UnfinishedSuffix); err != nil {
		return err
	}
	if err := datadir.SyncDir(s.Dir); err != nil {
		return err
	}
	return os.RemoveAll(path + UnfinishedSuffix)
}

// SnapshotSink receives one snapshot.
type SnapshotSink struct {
	raft.SnapshotSink
	dir string // directory until the snapshot is complete
}

// Close implements [io.Closer]. If it returns nil, the snapshot is complete.
func (s *SnapshotSink) Close() error {
	end, left := s.end(s.SnapshotSink.Close)
	return errors.Join(end, left)
}

// Cancel implements [raft.SnapshotSink].
func (s *SnapshotSink) Cancel() error {
	_, left := s.end(s.SnapshotSink.Cancel)
	return left
}

// end calls raftsOwn, which closes or cancels the snapshot. If that fails, it removes the files,
// and returns the error of the removal as left. Raft's own sink then leaves the state file open,
// which takes space even after it was deleted. So end truncates the file. It opens the file before
// it calls raftsOwn, because raftsOwn may delete its name.
func (s *SnapshotSink) end(raftsOwn func() error) (end, left error) {
	var state *os.File
	if runtime.GOOS != "windows" { // Windows does not rename the directory of an open file
		if f, err := os.OpenFile(filepath.Join(s.dir, StateFile), os.O_WRONLY, 0); err == nil {
			state = f
			defer f.Close()
		}
	}
	if end = raftsOwn(); end == nil {
		return nil, nil
	}
	if _, err := os.Stat(strings.TrimSuffix(s.dir, UnfinishedSuffix)); !errors.Is(err, fs.ErrNotExist) {
		return end, nil // the directory has its final name, so the snapshot was complete before the error
	}
	if state != nil {
		left = state.Truncate(0)
	}
	return end, errors.Join(left, os.RemoveAll(s.dir))
}

// memSnapshots keeps the snapshots of a node without a disk in memory until they are removed.
//
// WORKAROUND(hashicorp/raft): replace it by [raft.InmemSnapshotStore] when that keeps a snapshot
// until the next one is complete. In version 1.8.0 a new one replaces it at once.
type memSnapshots struct {
	begun    atomic.Int64
	complete sync.Map // *memSink, by id
}

// inMemory returns a list of snapshots in memory. It is empty.
func inMemory() *currentSnapshots {
	return newCurrentSnapshots(newKnownSnapshots(&memSnapshots{}, nil, nil), 1, func(_ string, do func() error) error { return do() })
}

// Create implements [raft.SnapshotStore].
func (m *memSnapshots) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	if version != 1 {
		return nil, fmt.Errorf("node: unsupported snapshot version %d", version)
	}
	return &memSink{store: m, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d-%d", term, index, m.begun.Add(1)), Index: index, Term: term,
		Configuration: members, ConfigurationIndex: membersIndex,
	}}, nil
}

// Open implements [raft.SnapshotStore].
func (m *memSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s, ok := m.complete.Load(id)
	if !ok {
		return nil, nil, fmt.Errorf("node: snapshot %s does not exist", id)
	}
	sink := s.(*memSink)
	return &sink.meta, io.NopCloser(bytes.NewReader(sink.Bytes())), nil
}

func (m *memSnapshots) remove(id string) error {
	m.complete.Delete(id)
	return nil
}

// memSink is one snapshot.
type memSink struct {
	bytes.Buffer
	store *memSnapshots
	meta  raft.SnapshotMeta
}

func (s *memSink) ID() string { return s.meta.ID }

// Close implements [io.Closer].
func (s *memSink) Close() error {
	s.meta.Size = int64(s.Len())
	s.store.complete.Store(s.meta.ID, s)
	return nil
}

// Cancel implements [raft.SnapshotSink].
func (s *memSink) Cancel() error { return nil }
