package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func entry(index uint64, size int) *raft.Log {
	return &raft.Log{Index: index, Term: 1, Data: []byte(strings.Repeat(fmt.Sprint(index%10), size))}
}

// openSegments opens an intact log whose segments have about size bytes.
func openSegments(dir string, files types.VFS, size int, noSegment func(error)) (walfiles.Log, error) {
	found, err := walfiles.Verify(dir, datadir.LogMark{})
	if err != nil {
		return nil, err
	}
	if found.Damage != nil {
		return nil, found.Damage
	}
	return found.Open(files, size, hclog.NewNullLogger(), noSegment)
}

// diskStore is a store in a new data directory.
type diskStore struct {
	*Store
	t       *testing.T
	dir     *datadir.Dir
	failure error // why the node was stopped
}

func newDiskStore(t *testing.T) *diskStore {
	t.Helper()
	dir, err := datadir.Open(t.TempDir(), false)
	must(t, err)
	s := &diskStore{Store: new(Store), t: t, dir: dir}
	t.Cleanup(func() { must(t, errors.Join(s.Close(), dir.Close())) })
	must(t, s.reopen())
	return s
}

// reopen closes the store and opens it again, as a restart does.
func (s *diskStore) reopen() error {
	must(s.t, s.Close())
	store, err := Open(s.dir, hclog.NewNullLogger(), func(err error) { s.failure = err })
	if err == nil {
		s.Store = store
	}
	return err
}

func contentOf(index uint64) string { return fmt.Sprintf("<entry %d>", index) }

// write stores each entry in a batch of its own, bypassing the cache.
func (s *diskStore) write(from, to, term uint64) {
	s.t.Helper()
	for index := from; index <= to; index++ {
		must(s.t, s.disk.StoreLog(&raft.Log{Index: index, Term: term, Type: raft.LogNoop, Data: []byte(contentOf(index))}))
	}
}

// snapshot stores a snapshot, and returns its ID.
func (s *diskStore) snapshot(index, term uint64) string {
	return addSnapshot(s.t, s.Store, index, term)
}

func (s *diskStore) snapshotFile(id, name string) string {
	return filepath.Join(s.dir.Snapshots(), id, name)
}

func (s *diskStore) corruptSnapshot(id string) {
	must(s.t, os.Truncate(s.snapshotFile(id, StateFile), 1))
}

func (s *diskStore) corruptEntry(index uint64) {
	segments, err := datadir.Named(s.dir.Raft(), "", ".wal")
	must(s.t, err)
	file, err := os.OpenFile(segments[0], os.O_RDWR, 0)
	must(s.t, err)
	start, err := io.ReadAll(io.LimitReader(file, 4<<10))
	must(s.t, err)
	_, err = file.WriteAt([]byte("x"), int64(bytes.Index(start, []byte(contentOf(index)))))
	must(s.t, errors.Join(err, file.Close()))
}

// beginSnapshot starts to receive a snapshot of a cluster whose only member is n1.
func beginSnapshot(t *testing.T, s *Store, index, term uint64) raft.SnapshotSink {
	t.Helper()
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(raft.SnapshotVersionMax, index, term, raft.Configuration{Servers: []raft.Server{{ID: "n1"}}}, 1, transport)
	must(t, err)
	return sink
}

// addSnapshot receives a snapshot of an empty state, and returns its ID.
func addSnapshot(t *testing.T, s *Store, index, term uint64) string {
	t.Helper()
	sink := beginSnapshot(t, s, index, term)
	_, err := fsm.New(fsm.Options{}).Backup().WriteTo(sink)
	must(t, errors.Join(err, sink.Close()))
	return sink.ID()
}

// installSnapshot stores and restores a snapshot, and then deletes the log, as Raft does on a
// follower.
func installSnapshot(t *testing.T, s *Store, index, term uint64) {
	t.Helper()
	addSnapshot(t, s, index, term)
	restored := s.BeginRestore()
	restored()
	last, err := s.Log.LastIndex()
	must(t, errors.Join(err, s.Log.DeleteRange(1, last)))
}

// memoryStore returns a store with entries of term 1 up to last.
func memoryStore(t *testing.T, last uint64) *Store {
	t.Helper()
	s, err := Open(nil, nil, nil)
	must(t, err)
	for index := uint64(1); index <= last; index++ {
		must(t, s.Log.StoreLog(entry(index, 1)))
	}
	return s
}

// fullLog is a log that stores no more entries.
type fullLog struct{ raft.LogStore }

func (fullLog) StoreLogs([]*raft.Log) error { return syscall.ENOSPC }
