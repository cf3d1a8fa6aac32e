package raftstore

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestStateSkipsNoEntry: State fails, and Salvage stops, at the first entry that cannot be applied.
func TestStateSkipsNoEntry(t *testing.T) {
	t.Parallel()
	newer := fsm.Command{Op: fsm.CommandUpgrade, Format: fsm.LatestFormat + 1}.Append(nil)
	for name, c := range map[string]struct {
		prepare func(*diskStore)
		omitted int
	}{
		"intact":        {func(s *diskStore) { s.write(1, 3, 1) }, 0},
		"missing start": {func(s *diskStore) { s.write(2, 3, 1) }, 2},
		"corrupt entry": {func(s *diskStore) {
			s.write(1, 3, 1)
			s.corruptEntry(2)
		}, 1},
		"newer command": {func(s *diskStore) { must(t, s.disk.StoreLog(&raft.Log{Index: 1, Term: 1, Data: newer})) }, 1},
	} {
		s := newDiskStore(t)
		c.prepare(s)
		if _, err := s.State(t.Context(), s.dir); (err != nil) != (c.omitted > 0) {
			t.Errorf("%s: State returned %v", name, err)
		}
		if _, _, omitted, err := Salvage(t.Context(), s.dir); omitted != c.omitted || err != nil {
			t.Errorf("%s: Salvage omitted %d entries, %v; want %d", name, omitted, err, c.omitted)
		}
	}
}

// TestSalvageSkipsADiscardedBackup: the snapshot at entry 8 of term 3 is corrupt, and the log
// starts after one of term 2.
func TestSalvageSkipsADiscardedBackup(t *testing.T) {
	t.Parallel()
	for index, want := range map[uint64]int{8: 2, 7: 0} {
		s := newDiskStore(t)
		s.snapshot(index, 2)
		s.corruptSnapshot(s.snapshot(8, 3))
		s.write(index+1, index+2, 3)
		if _, _, omitted, err := Salvage(t.Context(), s.dir); omitted != want || err != nil {
			t.Errorf("with another snapshot at entry %d, Salvage omitted %d entries, %v; want %d", index, omitted, err, want)
		}
	}
}

// TestStateIncludesWhatWasPublished: without a mark, only that record shows that a sole member has
// lost the end of its log.
func TestStateIncludesWhatWasPublished(t *testing.T) {
	t.Parallel()
	const cluster, other = "own", "other"
	s, machine := newDiskStore(t), fsm.New(fsm.Options{})
	first := fsm.Command{Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: cluster, MaxValueBytes: 1}}
	must(t, machine.Apply(&raft.Log{Index: 4, Term: 1, Data: first.Append(nil)}).(fsm.Result).Err)
	state, err := machine.Snapshot()
	must(t, err)
	must(t, state.Persist(beginSnapshot(t, s.Store, 4, 1)))
	check := func(cluster string, published uint64, want error) {
		t.Helper()
		var record datadir.Published
		record.Note(datadir.Position{Cluster: cluster, Revision: published})
		must(t, record.Save(s.dir.Published(), false))
		if _, err := s.State(t.Context(), s.dir); !errors.Is(err, want) {
			t.Errorf("with revision %d published, State = %v; want %v", published, err, want)
		}
	}
	check(cluster, 4, nil)
	s.write(5, 5, 1)
	check(cluster, 5, nil)
	check(cluster, 6, errs.ErrCorrupt)
	check(other, 6, nil)
}
