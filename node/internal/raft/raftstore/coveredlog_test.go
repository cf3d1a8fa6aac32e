package raftstore

import (
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// TestCoveredLogSynthesizesEntries: a snapshot has replaced the whole log. Raft still finds the
// last entry of the snapshot, and placeholders up to the old end of the log. After the next entry
// is stored, it finds only the last entry of the snapshot.
func TestCoveredLogSynthesizesEntries(t *testing.T) {
	snapshots := inMemory()
	log := &CoveredLog{LogStore: raft.NewInmemStore(), snapshots: snapshots}
	do := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	term := func(index uint64) (term uint64, ok bool) {
		t.Helper()
		var l raft.Log
		err := log.GetLog(index, &l)
		if err != nil && !errors.Is(err, raft.ErrLogNotFound) || err == nil && l.Index != index {
			t.Fatalf("entry %d: index %d, %v", index, l.Index, err)
		}
		return l.Term, err == nil
	}
	want := func(when string, entries map[uint64]uint64) {
		t.Helper()
		for index := range uint64(8) {
			got, ok := term(index)
			if wanted, there := entries[index]; ok != there || got != wanted {
				t.Errorf("%s: entry %d found: %v, term %d; want %v, %d", when, index, ok, got, there, wanted)
			}
		}
	}
	for index := uint64(1); index <= 6; index++ {
		do(log.StoreLog(&raft.Log{Index: index, Term: 1}))
	}
	do(log.DeleteRange(1, 2))
	want("beginning deleted", map[uint64]uint64{3: 1, 4: 1, 5: 1, 6: 1})
	sink, err := snapshots.Create(1, 4, 2, raft.Configuration{}, 1, nil)
	do(err)
	do(sink.Close())
	do(log.DeleteRange(3, 6))
	want("all deleted", map[uint64]uint64{4: 2, 5: 0, 6: 0})
	do(log.DeleteRange(5, 6))
	want("placeholders deleted", map[uint64]uint64{4: 2, 5: 0, 6: 0})
	do(log.StoreLog(&raft.Log{Index: 5, Term: 2}))
	want("next entry stored", map[uint64]uint64{4: 2, 5: 2}) // the next leader's entries may also follow the snapshot
}

// abstains reports whether the node refuses to store a vote. It must always store a term.
func abstains(t *testing.T, s *Store) (refused bool) {
	t.Helper()
	must(t, s.Start(t.Context(), func(_ raft.LogStore, stable raft.StableStore, _ raft.SnapshotStore) error {
		refused = errors.Is(stable.SetUint64([]byte(walfiles.LastVoteTerm), 9), errAbstain)
		return stable.SetUint64([]byte(CurrentTerm), 9)
	}))
	return refused
}

// TestNoVoteWithAStaleEnd: a snapshot replaces a log that ends at entry 6 of term 1. If Raft would
// still compare candidates with that entry, the node abstains until it has stored another one.
func TestNoVoteWithAStaleEnd(t *testing.T) {
	for _, c := range []struct {
		index, term uint64
		want        bool
	}{{4, 2, true}, {6, 2, true}, {6, 1, false}, {7, 2, false}} {
		s := memoryStore(t, 6)
		must(t, s.Log.DeleteRange(1, 2))
		if abstains(t, s) {
			t.Error("the node abstains after a compaction")
		}
		installSnapshot(t, s, c.index, c.term)
		log, next := s.Log.LogStore, entry(c.index+1, 1)
		s.Log.LogStore = fullLog{log}
		if err := s.Log.StoreLog(next); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("StoreLog = %v, want ENOSPC", err)
		}
		if got := abstains(t, s); got != c.want {
			t.Errorf("after a snapshot at entry %d of term %d, the node abstains: %v, want %v", c.index, c.term, got, c.want)
		}
		s.Log.LogStore = log
		must(t, s.Log.StoreLog(next))
		if abstains(t, s) {
			t.Errorf("the node still abstains after entry %d", next.Index)
		}
	}
}

// TestNoVoteBehindASupersededSnapshot: the node abstains until it has all the entries that it once
// acknowledged.
func TestNoVoteBehindASupersededSnapshot(t *testing.T) {
	s := memoryStore(t, 0)
	installSnapshot(t, s, 6, 1)
	installSnapshot(t, s, 4, 1)
	must(t, s.Log.GetLog(6, new(raft.Log))) // a placeholder
	must(t, s.Log.StoreLog(entry(5, 1)))
	if err := s.Log.GetLog(6, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) || !abstains(t, s) {
		t.Errorf("with entry 5, GetLog(6) = %v, and the node abstains: %v; want ErrLogNotFound and true", err, abstains(t, s))
	}
	must(t, s.Log.StoreLog(entry(6, 1)))
	if abstains(t, s) {
		t.Error("the node still abstains with entry 6")
	}
}

// TestAdjustPrevTerm: a snapshot of term 2 has replaced a log that ended at entry 6 of term 1. Raft
// accepts a request that follows entry 6 only if it names term 1.
func TestAdjustPrevTerm(t *testing.T) {
	for name, c := range map[string]struct{ snapshot, previous, term, want uint64 }{
		"the snapshot's last entry":   {6, 6, 2, 1},
		"the deleted entry":           {6, 6, 1, 0},
		"an entry after the snapshot": {4, 6, 2, 0},
		"another index":               {4, 4, 2, 2},
	} {
		s := memoryStore(t, 6)
		installSnapshot(t, s, c.snapshot, 2)
		request := &raft.AppendEntriesRequest{PrevLogEntry: c.previous, PrevLogTerm: c.term}
		s.Log.AdjustPrevTerm(request)
		if request.PrevLogTerm != c.want {
			t.Errorf("%s: the previous term is %d, want %d", name, request.PrevLogTerm, c.want)
		}
	}
}

// TestLogMustFollowTheSnapshot: the node neither stores nor invents entries across a gap.
func TestLogMustFollowTheSnapshot(t *testing.T) {
	s := memoryStore(t, 7)
	if !s.Lean.IsMonotonic() {
		t.Error("Raft would keep the old log after installing a snapshot")
	}
	addSnapshot(t, s, 4, 1)
	var l raft.Log
	must(t, s.Log.DeleteRange(1, 6))
	for _, index := range []uint64{4, 6} {
		if err := s.Log.GetLog(index, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("in a log that starts at 7, GetLog(%d) = %v; want ErrLogNotFound", index, err)
		}
	}
	must(t, s.Log.DeleteRange(7, 7))
	for _, index := range []uint64{1, 6} {
		if s.Log.StoreLog(entry(index, 1)) == nil {
			t.Errorf("an empty log accepted entry %d after a snapshot at entry 4", index)
		}
	}
}

// TestNoPlaceholdersWithoutASnapshot: nothing covers the deleted entries.
func TestNoPlaceholdersWithoutASnapshot(t *testing.T) {
	s := memoryStore(t, 3)
	must(t, s.Log.DeleteRange(1, 3))
	if err := s.Log.GetLog(2, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("GetLog = %v, want ErrLogNotFound", err)
	}
}

// TestDeletingPlaceholdersKeepsTheStaleEnd: Raft deletes them before it stores the leader's
// entries, which can still fail.
func TestDeletingPlaceholdersKeepsTheStaleEnd(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	s.write(1, 3, 1)
	installSnapshot(t, s.Store, 2, 2)
	must(t, s.Log.DeleteRange(3, 3))
	if !abstains(t, s.Store) {
		t.Error("the node votes again")
	}
}
