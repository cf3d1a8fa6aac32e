package raftstore

import (
	"encoding/binary"
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// wantDirSync fails unless do opens dir and closes it again with no access in between. Only a sync
// does that, and nothing else about a sync is visible without a power cut.
func wantDirSync(t *testing.T, what, dir string, do func()) {
	t.Helper()
	fd, err := syscall.InotifyInit1(syscall.IN_NONBLOCK | syscall.IN_CLOEXEC)
	must(t, err)
	defer syscall.Close(fd)
	_, err = syscall.InotifyAddWatch(fd, dir, syscall.IN_ALL_EVENTS)
	must(t, err)
	do()
	events := make([]byte, 64<<10)
	n, err := syscall.Read(fd, events)
	must(t, err)
	var previous, e syscall.InotifyEvent
	for at := 0; at < n; at += syscall.SizeofInotifyEvent + int(e.Len) {
		_, err := binary.Decode(events[at:], binary.NativeEndian, &e)
		must(t, err)
		if previous.Mask == syscall.IN_ISDIR|syscall.IN_OPEN && e.Mask == syscall.IN_ISDIR|syscall.IN_CLOSE_NOWRITE {
			return
		}
		previous = e
	}
	t.Errorf("%s synced no directory at or directly under %s", what, dir)
}

// TestSnapshotDirectoriesAreSynced: otherwise a power failure could remove a snapshot that has
// replaced the log, or bring back a superseded one.
func TestSnapshotDirectoriesAreSynced(t *testing.T) {
	s := newDiskStore(t)
	for _, dir := range []string{s.dir.Snapshots(), s.dir.Path} {
		var sink raft.SnapshotSink
		wantDirSync(t, "creating a snapshot", dir, func() { sink = beginSnapshot(t, s.Store, 8, 2) })
		must(t, sink.Cancel())
	}
	id := s.snapshot(8, 2)
	wantDirSync(t, "a start", s.dir.Snapshots(), func() { must(t, s.reopen()) })
	wantDirSync(t, "removing a snapshot", s.dir.Snapshots(), func() { must(t, s.snapshots.remove(id)) })
}

// TestRemovalDoesNotWaitForTheSpace: a snapshot is gone, and the next one can be stored, while its
// file still takes space.
func TestRemovalDoesNotWaitForTheSpace(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	id := s.snapshot(8, 2)
	freeing := make(chan *os.File)
	s.snapshots.contents.(*fileSnapshots).reclaimer.Shrink = func(f *os.File) { freeing <- f }
	must(t, wait.Within(t, "the removal", func() error { return s.snapshots.remove(id) }))
	s.snapshot(9, 2)
	if _, err := os.Stat(s.snapshotFile(id, StateFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the removed snapshot's file: %v; want it gone", err)
	}
	wait.Receive(t, "its space is freed afterward", freeing)
}
