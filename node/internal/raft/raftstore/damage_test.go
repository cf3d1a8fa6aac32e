package raftstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestVerdicts lists the rules of ADR 1, for a corrupt entry 10.
func TestVerdicts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		rule  string
		facts facts
		want  verdict
	}{
		{"a covered entry counts as compacted at startup", facts{snapshot: 10}, treatAsCompacted},
		{"and on a running node", facts{snapshot: 10, running: true}, treatAsCompacted},
		{"and on a sole voter", facts{snapshot: 11, running: true, onlyCopy: true}, treatAsCompacted},

		{"without a snapshot, the node does not start", facts{}, refuseStart},
		{"nor with one that ends before the entry", facts{snapshot: 9}, refuseStart},
		{"nor with a corrupt one", facts{snapshot: 10, snapshotCorrupt: true}, refuseStart},
		{"a sole voter is no exception at startup", facts{onlyCopy: true}, refuseStart},

		{"without a snapshot, a running node stops", facts{running: true}, stopNode},
		{"also with one that ends before the entry", facts{snapshot: 9, running: true}, stopNode},
		{"also with a corrupt one", facts{snapshot: 10, snapshotCorrupt: true, running: true}, stopNode},

		{"a sole voter that has applied the entry takes a snapshot", facts{snapshot: 9, running: true, onlyCopy: true}, awaitSnapshot},
		{"or replaces a corrupt one", facts{snapshot: 10, snapshotCorrupt: true, running: true, onlyCopy: true}, awaitSnapshot},
	} {
		if got := judge(10, c.facts); got != c.want {
			t.Errorf("%s: the verdict for %+v is %d, want %d", c.rule, c.facts, got, c.want)
		}
	}
}

// TestPlaceholderOnlyAfterTheStart: an entry goes bad after the verification. A starting Raft must
// get the error, because it would take a placeholder for the end of its log. A running one would
// panic on the error.
func TestPlaceholderOnlyAfterTheStart(t *testing.T) {
	t.Parallel()
	var failure error
	dir, s, sink := receiveSnapshot(t, func(err error) { failure = err })
	must(t, errors.Join(sink.Cancel(), s.disk.StoreLog(entry(1, 900))))
	file, err := os.OpenFile(filepath.Join(dir.Raft(), "00000000000000000001-0000000000000000.wal"), os.O_WRONLY, 0)
	must(t, err)
	_, err = file.WriteAt([]byte("x"), 500)
	must(t, errors.Join(err, file.Close()))

	var l raft.Log
	err = s.Start(t.Context(), func(log raft.LogStore, _ raft.StableStore, _ raft.SnapshotStore) error { return log.GetLog(1, &l) })
	if err == nil || !errors.Is(failure, errs.ErrCorrupt) {
		t.Errorf("Start = %v, and the node stopped with %v; want an error and ErrCorrupt", err, failure)
	}
	must(t, s.Lean.GetLog(1, &l))
	if _, err := s.Lean.LoadContent([]*raft.Log{&l}); err == nil {
		t.Error("the placeholder can be sent and applied")
	}
}

// receiveSnapshot opens a new store, and starts to receive a snapshot at entry 100.
func receiveSnapshot(t *testing.T, failed func(error)) (*datadir.Dir, *Store, raft.SnapshotSink) {
	t.Helper()
	dir, err := datadir.Open(t.TempDir(), false)
	must(t, err)
	s, err := Open(dir, hclog.NewNullLogger(), failed)
	must(t, err)
	t.Cleanup(func() { must(t, errors.Join(s.Close(), dir.Close())) })
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(raft.SnapshotVersionMax, 100, 2, raft.Configuration{}, 1, transport)
	must(t, err)
	return dir, s, sink
}

// TestMissingSnapshotWithEmptyLog: only the mark shows that a follower has lost the snapshot that
// it just acknowledged.
func TestMissingSnapshotWithEmptyLog(t *testing.T) {
	t.Parallel()
	dir, s, sink := receiveSnapshot(t, func(err error) { t.Error(err) })
	var record datadir.Published
	record.TrackLog(s.Mark)
	must(t, sink.Close())
	s.BeginRestore()()
	must(t, record.Save(dir.Published(), false))
	must(t, s.stable.SetUint64([]byte(CurrentTerm), 2)) // as a start does before it finds the snapshot corrupt
	must(t, errors.Join(s.Close(), os.RemoveAll(dir.Snapshots())))
	if _, err := Open(dir, hclog.NewNullLogger(), nil); !errors.Is(err, errs.ErrCorrupt) || !strings.Contains(err.Error(), "entry 100") {
		t.Errorf("error = %v, want one about the snapshot at entry 100", err)
	}
}

// failedLastSync completes a snapshot, and then reports an error.
type failedLastSync struct{ raft.SnapshotSink }

func (s failedLastSync) Close() error { return errors.Join(s.SnapshotSink.Close(), syscall.EIO) }

// TestFailedSyncOfARestoreStopsTheNode: the next start would load the snapshot, and discard every
// later write. The node's own snapshots change no state, so they do not stop it.
func TestFailedSyncOfARestoreStopsTheNode(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{false, true} {
		var failure error
		_, _, sink := receiveSnapshot(t, func(err error) { failure = err })
		if own {
			MarkOwn(sink)
		}
		file := sink.(*listedSink).SnapshotSink.(*SnapshotSink)
		file.SnapshotSink = failedLastSync{file.SnapshotSink}
		if err := sink.Close(); !errors.Is(err, syscall.EIO) || errors.Is(failure, errs.ErrStorage) == own {
			t.Errorf("own snapshot: %v; Close = %v, and the node stopped with %v", own, err, failure)
		}
	}
}

// TestSalvageSkipsReplacedEntries: entries that a new leader replaced stay in their segment, but
// were never committed.
func TestSalvageSkipsReplacedEntries(t *testing.T) {
	t.Parallel()
	dir := datadir.OpenCopy(t.TempDir())
	must(t, os.Mkdir(dir.Raft(), 0o750))
	log, err := openSegments(dir.Raft(), walfs.New(), 4<<10, func(error) {})
	must(t, err)
	store := func(index, term uint64) error {
		return log.StoreLog(&raft.Log{Index: index, Term: term, Type: raft.LogNoop})
	}
	must(t, errors.Join(store(1, 1), store(2, 1), log.DeleteRange(2, 2), store(2, 2), log.Close()))
	for _, with := range []string{"with", "without"} {
		if _, term, omitted, err := Salvage(t.Context(), dir); term != 2 || omitted != 0 || err != nil {
			t.Errorf("%s metadata, the state ends in term %d and omits %d entries, %v; want term 2 and none", with, term, omitted, err)
		}
		must(t, os.RemoveAll(filepath.Join(dir.Raft(), metadb.FileName)))
	}
}

// TestSalvageSkipsALogThatASnapshotReplaced: a former leader has received a snapshot, and crashed
// before it deleted its log. The entries after the snapshot are of an earlier term, so they were
// never committed.
func TestSalvageSkipsALogThatASnapshotReplaced(t *testing.T) {
	t.Parallel()
	dir, s, sink := receiveSnapshot(t, func(err error) { t.Error(err) })
	must(t, s.disk.StoreLog(&raft.Log{Index: 101, Term: 1, Type: raft.LogNoop}))
	state, err := fsm.New(fsm.Options{}).Snapshot()
	must(t, err)
	must(t, state.Persist(sink))
	if _, term, omitted, err := Salvage(t.Context(), dir); term != 2 || omitted != 0 || err != nil {
		t.Errorf("the state ends in term %d and omits %d entries, %v; want the snapshot's term 2 and none", term, omitted, err)
	}
}

// TestCorruptIDInSnapshotMetadata: errors must name the snapshot's directory, not the one that its
// metadata claims.
func TestCorruptIDInSnapshotMetadata(t *testing.T) {
	t.Parallel()
	const name = "2-44-1500"
	claimed := &raft.SnapshotMeta{Version: 1, ID: "2-44-1700", Term: 2, Index: 44}
	list := newKnownSnapshots(nil, []*raft.SnapshotMeta{claimed}, []string{name}).all()
	if len(list) != 1 || list[0].ID != name {
		t.Errorf("listed %d snapshots, starting with %s; want only %s", len(list), list[0].ID, name)
	}
}

// TestStartNeedsAnIntactCopyOfEachEntry: a corrupt entry is dropped only if an intact snapshot
// covers it.
func TestStartNeedsAnIntactCopyOfEachEntry(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		prepare func(*diskStore)
		want    error
	}{
		"an intact snapshot":  {func(s *diskStore) { s.snapshot(2, 1) }, nil},
		"a corrupt snapshot":  {func(s *diskStore) { s.corruptSnapshot(s.snapshot(2, 1)) }, errs.ErrCorrupt},
		"an earlier snapshot": {func(s *diskStore) { s.snapshot(1, 1) }, errs.ErrCorrupt},
	} {
		s := newDiskStore(t)
		s.write(1, 3, 1)
		c.prepare(s)
		s.corruptEntry(2)
		if err := s.reopen(); !errors.Is(err, c.want) {
			t.Errorf("with %s, Open = %v; want %v", name, err, c.want)
		}
	}
}

// soleVoter has applied all entries, and has no followers.
type soleVoter struct{ Leader }

func (soleVoter) HasFollowers() bool        { return false }
func (soleVoter) HoldsOnlyCopy(uint64) bool { return true }

// TestRunningNodeActsOnVerdicts: the last entry of the log turns out to be corrupt.
func TestRunningNodeActsOnVerdicts(t *testing.T) {
	t.Parallel()
	type outcome struct{ compacted, stopped, awaitsSnapshot bool }
	for name, c := range map[string]struct {
		prepare func(*diskStore)
		want    outcome
	}{
		"with other voters": {func(s *diskStore) { s.disk.leader = new(steadyLeader) }, outcome{stopped: true}},
		"on a sole voter":   {func(s *diskStore) { s.disk.leader = soleVoter{} }, outcome{awaitsSnapshot: true}},
		"with a snapshot":   {func(s *diskStore) { s.snapshot(3, 1) }, outcome{compacted: true}},
		"with a corrupt snapshot": {func(s *diskStore) {
			s.snapshots.noteCorruption(s.snapshot(3, 1), syscall.EIO)
		}, outcome{stopped: true}},
	} {
		s := newDiskStore(t)
		s.write(1, 3, 1)
		s.loading.started.Store(true)
		c.prepare(s)
		s.corruptEntry(3)
		err := s.Log.GetLog(3, new(raft.Log))
		if got := (outcome{errors.Is(err, raft.ErrLogNotFound), s.failure != nil, s.AwaitsSnapshot() && len(s.CorruptionFound()) > 0}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
		if err := s.Log.DeleteRange(1, 3); (err == nil) != c.want.compacted {
			t.Errorf("%s: deleting the log returned %v", name, err)
		}
	}
}

// TestMarkNamesOnlyANeededSnapshot: a start fails without the snapshot in the mark, so that must be
// durable, and not replaced.
func TestMarkNamesOnlyANeededSnapshot(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	id := s.snapshot(8, 2)
	s.BeginRestore()()
	mark := s.Mark()
	if s.lacksSnapshot(mark) {
		t.Error("an existing snapshot counts as missing")
	}
	s.write(9, 9, 2)
	if got := s.Mark().Snapshot; got != 0 {
		t.Errorf("the mark names snapshot %d, although the log has entries", got)
	}
	must(t, errors.Join(s.Log.DeleteRange(9, 9), s.snapshots.remove(id)))
	if s.lacksSnapshot(mark) {
		t.Error("the mark of an earlier segment still applies")
	}
	sink := beginSnapshot(t, s.Store, 9, 2)
	file := sink.(*listedSink).SnapshotSink.(*SnapshotSink)
	file.SnapshotSink = failedLastSync{file.SnapshotSink}
	if err := sink.Close(); err == nil || s.Mark().Snapshot != 0 {
		t.Errorf("Close = %v, and the mark names snapshot %d; want an error and none", err, s.Mark().Snapshot)
	}
	if s.snapshots.newest().ID != sink.ID() {
		t.Error("the unsynced snapshot is not listed, although the next start may find it")
	}
	if s.Log.DiscardUnloaded(9, 2) == nil {
		t.Error("the node would keep handling requests, although it lists a snapshot that it has not loaded")
	}
}

// TestUnloadedSnapshotIsNotMissed: a start would fail if the mark named a snapshot that was
// discarded afterwards.
func TestUnloadedSnapshotIsNotMissed(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	installSnapshot(t, s.Store, 5, 1)
	s.snapshot(9, 2)
	if got := s.Mark().Snapshot; got != 5 {
		t.Errorf("while snapshot 9 is loading, the mark names snapshot %d; want 5", got)
	}
	for _, c := range []struct{ index, term, want uint64 }{{5, 1, 9}, {9, 1, 9}, {9, 2, 5}} {
		must(t, s.Log.DiscardUnloaded(c.index, c.term))
		if got := s.snapshots.newest().Index; got != c.want {
			t.Errorf("after a failure at entry %d of term %d, the newest snapshot is %d; want %d", c.index, c.term, got, c.want)
		}
	}
}
