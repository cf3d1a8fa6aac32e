package raftstore

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// TestCoveredLogSynthesizesEntries: a snapshot has replaced the whole log. Raft still finds the last entry of the
// snapshot, and placeholders up to the old end of the log. After the next entry is stored, it finds only the last entry
// of the snapshot.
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
