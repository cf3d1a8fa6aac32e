package raftstore

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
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
	deleting := make(chan string)
	s.files.removeAll = func(dir string) error {
		select {
		case deleting <- dir:
		case <-t.Context().Done():
		}
		return os.RemoveAll(dir)
	}
	must(t, wait.Within(t, "the removal", func() error { return s.snapshots.remove(id) }))
	s.snapshot(9, 2)
	if _, err := os.Stat(s.snapshotFile(id, StateFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the removed snapshot's file: %v; want it gone", err)
	}
	wait.Receive(t, "its space is freed afterward", deleting)
}

// removeUnlessOpen is [os.RemoveAll] on NFS and FUSE, which keep a deleted file under a hidden name for
// as long as it is open.
func removeUnlessOpen(dir string) error {
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range descriptors {
		if file, _ := os.Readlink(fd); strings.Contains(file, filepath.Base(dir)+"/") {
			return syscall.ENOTEMPTY
		}
	}
	return os.RemoveAll(dir)
}

// A failed snapshot would keep the log from being compacted.
func TestSnapshotsSucceedOnANetworkDisk(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	s.files.removeAll = removeUnlessOpen
	wantDirectories := func(when string, want int) {
		t.Helper()
		s.files.sweeps.Wait()
		if names, err := s.files.names(); err != nil || len(names) != want {
			t.Fatalf("%s, the directories are %q, %v; want %d", when, names, err, want)
		}
	}
	take := func(index uint64) string {
		t.Helper()
		sink := beginSnapshot(t, s.Store, index, 2)
		MarkOwn(sink)
		must(t, sink.Close())
		return sink.ID()
	}
	take(1)
	_, sending, err := s.snapshots.Open(take(2))
	must(t, err)
	take(3)
	wantDirectories("after three snapshots", SnapshotsKept)
	take(4)
	wantDirectories("while a follower receives a removed snapshot", SnapshotsKept+1)
	must(t, sending.Close())
	take(5)
	wantDirectories("after the next snapshot", SnapshotsKept)
}
