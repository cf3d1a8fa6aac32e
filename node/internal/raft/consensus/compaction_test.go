package consensus

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// growingLog is a compaction whose log grows by entries of a given size. The state machine rejects
// them as invalid commands, but they still count toward the log size.
type growingLog struct {
	*compaction
	t        *testing.T
	index    uint64
	recorded []uint64
	refuse   error // returned by the awaitPublished callback
	store    raft.SnapshotStore
}

func newGrowingLog(t *testing.T) *growingLog {
	t.Helper()
	ring, err := fanout.NewRing(fanout.RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	store, err := raft.NewFileSnapshotStoreWithLogger(t.TempDir(), 5, RaftLogger(wait.Logger(t)))
	if err != nil {
		t.Fatal(err)
	}
	w := &growingLog{t: t, store: store}
	machine := fsm.New(fsm.Options{Ring: ring})
	w.compaction = newCompaction(machine, MinLogBytes, func() uint64 { return w.index }, func() error { return nil },
		func(revision uint64, replaced <-chan struct{}) error {
			if n := len(w.complete()); n != len(w.recorded) {
				t.Errorf("there are %d complete snapshots; want the %d that were recorded", n, len(w.recorded))
			}
			if w.refuse == nil {
				w.recorded = append(w.recorded, revision)
			}
			return w.refuse
		}, func() func() { return func() {} })
	return w
}

// complete returns the complete snapshots.
func (w *growingLog) complete() []*raft.SnapshotMeta {
	w.t.Helper()
	list, err := w.store.List()
	if err != nil {
		w.t.Fatal(err)
	}
	return list
}

// grow applies entries that count size bytes each, and reports whether a snapshot is due then.
func (w *growingLog) grow(entries int, size int64) (due bool) {
	var logs []*raft.Log
	for range entries {
		w.index++
		logs = append(logs, &raft.Log{Type: raft.LogCommand, Index: w.index, Data: make([]byte, size-entryOverhead)})
	}
	w.ApplyBatch(logs)
	select {
	case <-w.due:
		return true
	default:
		return false
	}
}

func (w *growingLog) wantDue(due, want bool, when string) {
	w.t.Helper()
	if due != want {
		w.t.Fatalf("%s: snapshot due = %v, want %v; the log has %d bytes, the snapshot %d", when, due, want, w.logBytes, w.snapshotSize)
	}
}

// persist writes a snapshot as Raft does.
func (w *growingLog) persist(s raft.FSMSnapshot) error {
	w.t.Helper()
	defer s.Release()
	sink, err := w.store.Create(raft.SnapshotVersionMax, w.index, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	return s.Persist(sink)
}

// TestCompactionIsDue checks when a snapshot is due, and how much of the log it replaces.
func TestCompactionIsDue(t *testing.T) {
	t.Parallel()
	w := newGrowingLog(t)
	const kib = 1 << 10
	w.wantDue(w.grow(1023, kib), false, "below the limit")
	w.wantDue(w.grow(1, kib), true, "at the limit")
	w.wantDue(w.grow(1000, kib), false, "after the first snapshot was due, but not taken")
	w.wantDue(w.grow(24, kib), true, "when the log has grown by the limit again")
	if got := w.trailing(); got != 512 {
		t.Errorf("%d entries remain in the log; want 512, which is half of the limit", got)
	}
	s, err := w.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	at := w.index
	w.wantDue(w.grow(500, kib), false, "while a snapshot is written")
	if err := w.persist(s); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(w.recorded, []uint64{at}) {
		t.Errorf("revisions %v were recorded before the snapshot was complete; want its revision, %d", w.recorded, at)
	}
	w.wantDue(w.grow(523, kib), false, "below the limit, with the entries that arrived during the snapshot")
	w.wantDue(w.grow(1, kib), true, "at the limit, with these entries")
	if !w.isDue() {
		t.Error("isDue returns false at the limit")
	}

	// A snapshot that is not completed changes nothing.
	if s, err = w.Snapshot(); err != nil {
		t.Fatal(err)
	}
	w.refuse = errors.New("no record")
	if err := w.persist(s); !errors.Is(err, w.refuse) || len(w.complete()) != 1 || !w.isDue() {
		t.Errorf("error = %v, complete snapshots = %d, due = %v; want %v, 1 and true", err, len(w.complete()), w.isDue(), w.refuse)
	}
	w.refuse = nil

	// A restore resets the log size and abandons the snapshot in progress.
	if s, err = w.Snapshot(); err != nil {
		t.Fatal(err)
	}
	_, in, err := w.store.Open(w.complete()[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Restore(in); err != nil {
		t.Fatal(err)
	}
	if err := w.persist(s); !errors.Is(err, ErrReplaced) || len(w.complete()) != 1 || w.isDue() {
		t.Errorf("error = %v, complete snapshots = %d, due = %v; want %v, 1 and false", err, len(w.complete()), w.isDue(), ErrReplaced)
	}
	w.snapshotSize = MinLogBytes
	w.dueAt = w.limit()
	w.wantDue(w.grow(8, 256*kib-1), false, "below twice the size of the snapshot")
	w.wantDue(w.grow(1, entryOverhead), true, "at twice the size of the snapshot")
	if got := w.trailing(); got != MinTrailing {
		t.Errorf("%d entries remain in the log; want the minimum, %d", got, MinTrailing)
	}
}

// TestRestoreWaitsForASnapshot: a restore waits until Raft has recorded a completed snapshot, so
// that Raft records the restored state last.
func TestRestoreWaitsForASnapshot(t *testing.T) {
	t.Parallel()
	w := newGrowingLog(t)
	w.grow(10, entryOverhead)
	s, err := w.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	sink, err := w.store.Create(raft.SnapshotVersionMax, w.index, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	held := func(held bool, when string) {
		t.Helper()
		free := w.completing.TryLock()
		if free {
			w.completing.Unlock()
		}
		if free == held {
			t.Errorf("%s: restore must wait = %v; want %v", when, !free, held)
		}
	}
	held(false, "before the snapshot is complete")
	if err := s.Persist(sink); err != nil {
		t.Fatal(err)
	}
	held(true, "before Raft has noted the snapshot")
	s.Release()
	held(false, "after Raft has noted the snapshot")
	w.BatchingFSM = restoring{w.BatchingFSM, func() { held(true, "while a state is restored") }}
	_, in, err := w.store.Open(w.complete()[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Restore(in); err != nil {
		t.Fatal(err)
	}
	held(false, "after the state is restored")
}

// restoring calls look during a restore.
type restoring struct {
	raft.BatchingFSM
	look func()
}

func (r restoring) Restore(in io.ReadCloser) error {
	r.look()
	return r.BatchingFSM.Restore(in)
}

// TestOnlyACorruptSnapshotIsReplaced: its replacement must not be older.
func TestOnlyACorruptSnapshotIsReplaced(t *testing.T) {
	for name, c := range map[string]struct {
		index    uint64 // of the snapshot; the node has applied entry 5
		corrupt  bool
		replaced bool
	}{
		"intact":                       {3, false, false},
		"corrupt":                      {3, true, true},
		"corrupt, and not yet reached": {8, true, false},
	} {
		withMemberOnDisk(t, func(t *testing.T, m *member) {
			m.follow()
			snapshots := m.Store.Snapshots()
			sink, err := snapshots.Create(raft.SnapshotVersionMax, c.index, 2, fourMembers, 1, m.Transport)
			must(t, err)
			must(t, sink.Close())
			if c.corrupt {
				must(t, os.RemoveAll(filepath.Join(m.dir.Snapshots(), sink.ID())))
				if _, _, err := snapshots.Open(sink.ID()); !errors.Is(err, raftstore.ErrCorruptSnapshot) {
					t.Fatalf("Open = %v, want ErrCorruptSnapshot", err)
				}
			}
			m.replaceCorrupt(new(replacement))
			if list, _ := snapshots.List(); (len(list) > 1) != c.replaced {
				t.Errorf("%s: there are %d snapshots; want a new one: %v", name, len(list), c.replaced)
			}
		})
	}
}
