package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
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

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// fileSnapshots stores snapshots on a disk that may fill up. It immediately removes the files of a
// failed snapshot, to free the space for the next attempt a few minutes later.
//
// WORKAROUND(hashicorp/raft#714): remove [SnapshotSink] and the cleanup in Create when Raft's own
// store removes these files. Today it leaves them behind.
type fileSnapshots struct {
	*raft.FileSnapshotStore
	Dir string
	mu  sync.Mutex // held while a snapshot is created

	removeAll func(path string) error // [os.RemoveAll], except in tests
	sweeps    sync.WaitGroup
	sweeping  sync.Mutex // held while directories are deleted
	leftovers []string   // the directories whose deletion has failed; guarded by sweeping
}

const (
	// UnfinishedSuffix is appended to a snapshot's directory name while Raft writes it.
	UnfinishedSuffix = ".tmp"

	// StateFile is Raft's name for the file that holds a snapshot's state.
	StateFile = "state.bin"

	// membersPrefix starts the name of an empty file in a snapshot. The rest is a checksum of the
	// membership, for which Raft's metadata has none. Snapshots of older releases lack the file.
	membersPrefix = "members-"
)

// OpenSnapshots opens the snapshots in dir and removes any that a crash left incomplete. Raft's own
// store must not delete old snapshots, because a snapshot that was just received can sort as the
// oldest. [currentSnapshots] deletes them instead.
func OpenSnapshots(dir *datadir.Dir, logger hclog.Logger) (*fileSnapshots, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir.Path, math.MaxInt, logger)
	if err != nil {
		return nil, err
	}
	left, err := datadir.Named(dir.Snapshots(), "", UnfinishedSuffix)
	return &fileSnapshots{FileSnapshotStore: store, Dir: dir.Snapshots(), removeAll: os.RemoveAll}, errors.Join(err, datadir.RemoveAll(left))
}

// names returns the names of all snapshot directories.
func (s *fileSnapshots) names() ([]string, error) {
	paths, err := datadir.Named(s.Dir, "", "")
	for i := range paths {
		paths[i] = filepath.Base(paths[i])
	}
	return paths, err
}

// Create implements [raft.SnapshotStore]. If Raft's own store fails after creating a directory, it
// does not return the name, so Create compares the directories before and after. It cannot simply
// remove all incomplete snapshots, because Raft may be writing its own while it receives another.
// For the same reason, calls are serialized.
func (s *fileSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
	t raft.Transport,
) (raft.SnapshotSink, error) {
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
	created := &SnapshotSink{sink, s, filepath.Join(s.Dir, sink.ID()+UnfinishedSuffix)}
	err = os.WriteFile(filepath.Join(created.dir, membersFile(members, membersIndex)), nil, 0o640)
	if err == nil { // Raft syncs neither the names of its files, nor that of s.Dir
		err = errors.Join(datadir.SyncDir(created.dir), datadir.SyncDir(filepath.Dir(s.Dir)))
	}
	if err != nil {
		return nil, errors.Join(err, created.Cancel())
	}
	return created, nil
}

func membersFile(members raft.Configuration, index uint64) string {
	text := fmt.Append(nil, index)
	for _, s := range members.Servers {
		text = fmt.Appendf(text, "\n%d %s %s", s.Suffrage, s.ID, s.Address)
	}
	return fmt.Sprintf("%s%08x", membersPrefix, crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
}

// Open implements [raft.SnapshotStore]. Raft verifies the state, and Open the size and membership
// in the metadata.
func (s *fileSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	sums, err := datadir.Named(filepath.Join(s.Dir, id), membersPrefix, "")
	if err != nil {
		return nil, nil, err
	}
	state, err := os.Stat(filepath.Join(s.Dir, id, StateFile))
	if err != nil {
		return nil, nil, err
	}
	m, in, err := s.FileSnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	if m.Size != state.Size() || len(sums) > 0 && filepath.Base(sums[0]) != membersFile(m.Configuration, m.ConfigurationIndex) {
		in.Close() // read-only, so an error does not matter
		return nil, nil, errors.New("its metadata has changed")
	}
	return m, in, nil
}

// remove removes a snapshot atomically: after a crash, it is either intact or ignored. Writes to the
// log wait for the caller's lock, so the files are deleted in the background, unless the disk may need
// their space.
func (s *fileSnapshots) remove(id string) error {
	path := filepath.Join(s.Dir, id)
	if err := os.Rename(path, path+UnfinishedSuffix); err != nil {
		return err
	}
	if err := datadir.SyncDir(s.Dir); err != nil {
		return err
	}
	path += UnfinishedSuffix
	if datadir.CanSpare(filepath.Join(path, StateFile)) {
		s.sweeps.Go(func() { s.sweep(path) })
	} else {
		s.sweep(path)
	}
	return nil
}

// sweep deletes a directory that is no snapshot anymore, and those that earlier calls had to leave.
// NFS and FUSE keep a deleted file under a hidden name for as long as it is open, so they cannot delete
// the directory of a snapshot that a follower is still receiving. The next start also deletes it.
func (s *fileSnapshots) sweep(dir string) {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	s.leftovers = slices.DeleteFunc(append(s.leftovers, dir), func(dir string) bool { return s.removeAll(dir) == nil })
}

// SnapshotSink receives one snapshot.
type SnapshotSink struct {
	raft.SnapshotSink
	files *fileSnapshots
	dir   string // directory until the snapshot is complete
}

// Close implements [io.Closer]. If it returns nil, the snapshot is complete. If the error wraps
// [datadir.ErrUnsynced], it is also complete, but may not survive a power failure.
func (s *SnapshotSink) Close() error {
	end, left := s.end(s.SnapshotSink.Close)
	return errors.Join(end, left)
}

// Cancel implements [raft.SnapshotSink].
func (s *SnapshotSink) Cancel() error {
	_, left := s.end(s.SnapshotSink.Cancel)
	return left
}

// end calls finish, which closes or cancels the snapshot. If that fails, end removes the files. Raft's
// sink leaves the state file open after a failure, so it would occupy space even when deleted; end
// therefore truncates it, and returns any error of that as left. It opens the file first, because
// finish may unlink it.
func (s *SnapshotSink) end(finish func() error) (end, left error) {
	var state *os.File
	if runtime.GOOS != "windows" { // Windows does not rename the directory of an open file
		if f, err := os.OpenFile(filepath.Join(s.dir, StateFile), os.O_WRONLY, 0); err == nil {
			state = f
			defer f.Close()
		}
	}
	if end = finish(); end == nil {
		return nil, nil
	}
	if _, err := os.Stat(strings.TrimSuffix(s.dir, UnfinishedSuffix)); !errors.Is(err, fs.ErrNotExist) {
		return datadir.Unsynced(end), nil // the directory has its final name
	}
	if state != nil {
		left = errors.Join(state.Truncate(0), state.Close())
	}
	s.files.sweep(s.dir)
	return end, left
}

// memSnapshots keeps an in-memory node's snapshots until they are removed.
//
// WORKAROUND(hashicorp/raft): replace it with [raft.InmemSnapshotStore] when that keeps a snapshot
// until the next one is complete. In version 1.7.3, a new one replaces it immediately.
type memSnapshots struct {
	begun    atomic.Int64
	complete sync.Map // *memSink, by ID
}

// inMemory returns an empty in-memory snapshot store.
func inMemory() *currentSnapshots {
	return newCurrentSnapshots(newKnownSnapshots(&memSnapshots{}, nil, nil), 1, func(_ string, do func() error) error { return do() })
}

// Create implements [raft.SnapshotStore].
func (m *memSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
	_ raft.Transport,
) (raft.SnapshotSink, error) {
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
