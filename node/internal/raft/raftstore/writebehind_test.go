package raftstore

import (
	"errors"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

// steadyLeader is always the leader, and records whether it was told to step down.
type steadyLeader struct{ steppedDown atomic.Bool }

func (*steadyLeader) HasFollowers() bool        { return true }
func (*steadyLeader) HoldsOnlyCopy(uint64) bool { return false }
func (l *steadyLeader) StepDown()               { l.steppedDown.Store(true) }

// gatedFiles are segments whose writes wait. Each write receives a value from gate, and fails with
// it unless it is nil. After gate is closed, writes no longer wait.
type gatedFiles struct {
	types.VFS
	gate chan error // nil: no write waits
}

func (f *gatedFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	file, err := f.VFS.Create(dir, name, size)
	return gatedFile{file, f}, err
}

type gatedFile struct {
	types.WritableFile
	files *gatedFiles
}

func (f gatedFile) WriteAt(b []byte, at int64) (int, error) {
	if f.files.gate != nil {
		if err := <-f.files.gate; err != nil {
			return 0, err
		}
	}
	return f.WritableFile.WriteAt(b, at)
}

// withSlowDisk calls f in a synctest bubble with the log of a leader. The log has entries 1 and 2
// of term 1, and further writes wait for gate.
func withSlowDisk(t *testing.T, f func(t *testing.T, w *writeBehind, leader *steadyLeader, gate chan error)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		files := &gatedFiles{VFS: walfs.New()}
		log, err := openSegments(t.TempDir(), files, wal.DefaultSegmentSize, func(error) {})
		if err != nil {
			t.Fatal(err)
		}
		leader := &steadyLeader{}
		w := newWriteBehind(&failStop{Log: log, fail: func(error) {}})
		w.leader = leader
		if err := w.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}, entry(2, 10)}); err != nil {
			t.Fatal(err)
		}
		gate := make(chan error)
		files.gate = gate
		f(t, w, leader, gate)
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
}

// wantBlocked fails unless do waits until pass has let a write continue.
func wantBlocked(t *testing.T, what string, pass func(), do func() error) {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- do() }()
	synctest.Wait()
	if len(done) > 0 {
		t.Errorf("%s does not wait for the disk", what)
	}
	pass()
	if err := <-done; err != nil {
		t.Errorf("%s: %v", what, err)
	}
}

// TestDeferredEntriesAreReadableButNotStored: a leader's new commands are readable from its log
// immediately, but are not reported as stored until they are on disk.
func TestDeferredEntriesAreReadableButNotStored(t *testing.T) {
	withSlowDisk(t, func(t *testing.T, w *writeBehind, _ *steadyLeader, gate chan error) {
		for i := uint64(3); i <= 5; i++ {
			if err := w.StoreLog(entry(i, 10)); err != nil {
				t.Fatal(err)
			}
		}
		for i := uint64(1); i <= 5; i++ {
			var l raft.Log
			if err := w.GetLog(i, &l); err != nil || l.Index != i {
				t.Errorf("entry %d is %+v, %v", i, l, err)
			}
		}
		if last, err := w.LastIndex(); last != 5 || err != nil {
			t.Errorf("the log ends at %d, %v; want 5", last, err)
		}
		if got := []uint64{w.stored(1), w.stored(2), w.stored(5)}; !slices.Equal(got, []uint64{1, 2, 2}) {
			t.Errorf("after entries 1, 2 and 5, the last index on disk is %v; want 1, 2 and 2", got)
		}
		wantBlocked(t, "entry 3", func() { gate <- nil }, func() error { return w.await(3) })
		wantBlocked(t, "entry 5", func() { gate <- nil }, func() error { return w.await(5) }) // written together with entry 4
		if got := w.stored(9); got != 9 {
			t.Errorf("entries up to %d are on the disk; want all", got)
		}
	})
}

// TestStoredBeforeRaftActs: entries on which Raft itself acts are on disk when StoreLogs
// returns. So are all earlier entries before the term changes or entries are deleted.
func TestStoredBeforeRaftActs(t *testing.T) {
	for what, do := range map[string]func(*writeBehind) error{
		"the first entry of a term": func(w *writeBehind) error { return w.StoreLog(&raft.Log{Index: 4, Term: 1, Type: raft.LogNoop}) },
		"a change of the membership": func(w *writeBehind) error {
			return w.StoreLog(&raft.Log{Index: 4, Term: 1, Type: raft.LogConfiguration})
		},
		"the next term": func(w *writeBehind) error { return w.SetUint64([]byte(CurrentTerm), 2) },
		"a deletion":    func(w *writeBehind) error { return w.DeleteRange(3, 3) },
	} {
		withSlowDisk(t, func(t *testing.T, w *writeBehind, _ *steadyLeader, gate chan error) {
			if err := w.StoreLog(entry(3, 10)); err != nil {
				t.Fatal(err)
			}
			wantBlocked(t, what, func() { close(gate) }, func() error { return do(w) })
		})
	}
}

// TestLeaderStepsDownOnDeferredWriteError: a leader steps down if it fails to store an entry that
// Raft assumes is stored. The entry is not reported as stored.
func TestLeaderStepsDownOnDeferredWriteError(t *testing.T) {
	withSlowDisk(t, func(t *testing.T, w *writeBehind, leader *steadyLeader, gate chan error) {
		if err := w.StoreLog(entry(3, 10)); err != nil {
			t.Fatal(err)
		}
		gate <- syscall.ENOSPC
		close(gate)
		if err := w.await(3); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("entry 3: %v; want ENOSPC", err)
		}
		if err := w.StoreLog(entry(4, 10)); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("the next entry: %v; want ENOSPC", err)
		}
		synctest.Wait()
		if !leader.steppedDown.Load() || w.stored(3) != 2 {
			t.Errorf("stepped down: %v; stored up to %d, want 2", leader.steppedDown.Load(), w.stored(3))
		}
	})
}

// TestWhichCommandsAreNotDeferred: a follower acknowledges an entry as soon as StoreLogs returns.
func TestWhichCommandsAreNotDeferred(t *testing.T) {
	for what, prepare := range map[string]func(*writeBehind) error{
		"a command on a node without followers": func(w *writeBehind) error {
			w.leader = soleVoter{}
			return nil
		},
		"the first command of an empty log": func(w *writeBehind) error { return w.DeleteRange(1, 2) },
	} {
		withSlowDisk(t, func(t *testing.T, w *writeBehind, _ *steadyLeader, gate chan error) {
			must(t, prepare(w))
			wantBlocked(t, what, func() { close(gate) }, func() error { return w.StoreLog(entry(3, 10)) })
		})
	}
}

func TestStoreWaitsForDeferredEntries(t *testing.T) {
	for what, do := range map[string]func(*Store) error{
		"AwaitStored":                    func(s *Store) error { return s.AwaitStored(3) },
		"Close":                          (*Store).Close,
		"removing a superseded snapshot": func(s *Store) error { return s.snapshots.write("remove", func() error { return nil }) },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newDiskStore(t)
			s.write(1, 2, 1)
			written := make(chan struct{})
			s.Lead(new(steadyLeader), func(time.Duration) { <-written })
			must(t, s.Log.StoreLog(entry(3, 10)))
			if got := s.Stored(3); got != 2 {
				t.Errorf("Stored = %d during the write of entry 3, want 2", got)
			}
			wantBlocked(t, what, func() { close(written) }, func() error { return do(s.Store) })
		})
	}
}
