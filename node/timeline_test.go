package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// scriptedStore is a state machine whose log entries are a millisecond apart, however slow the host
// is.
type scriptedStore struct {
	*fsm.FSM
	t    *testing.T
	last uint64
}

func newScriptedStore(t *testing.T) *scriptedStore {
	ring, err := fanout.NewRing(fanout.RingOptions{Slots: 1024})
	if err != nil {
		t.Fatal(err)
	}
	s := &scriptedStore{FSM: fsm.New(fsm.Options{Ring: ring, Logger: wait.Logger(t)}), t: t}
	s.apply(fsm.Command{
		Op: fsm.CommandInit, Cluster: fsm.Cluster{ID: "test", MaxValueBytes: 1 << 20},
		History: fsm.HistoryLimits{Versions: 10, MaxBytes: 1 << 30}, Format: fsm.LatestFormat,
	})
	return s
}

func (s *scriptedStore) apply(c fsm.Command) {
	s.last++
	entry := &raft.Log{Index: s.last, Term: 1, Type: raft.LogCommand, Data: c.Append(nil), AppendedAt: time.UnixMilli(int64(s.last))}
	if err := s.Apply(entry).(fsm.Result).Err; err != nil {
		s.t.Fatal(err)
	}
}

// write sets keys in full batches, to values that differ from all earlier ones.
func (s *scriptedStore) write(author string, keys ...string) {
	value := []byte{byte(s.last)}
	for some := range slices.Chunk(keys, fsm.MaxBatch) {
		c := fsm.Command{Op: fsm.CommandBatch, Author: fsm.Author{Name: author}}
		for _, key := range some {
			c.Batch = append(c.Batch, fsm.Command{Op: fsm.CommandPut, Key: key, Value: value})
		}
		s.apply(c)
	}
}

// reload replaces the state with its own snapshot.
func (s *scriptedStore) reload() {
	store := raft.NewInmemSnapshotStore()
	sink, err := store.Create(raft.SnapshotVersionMax, s.last, 1, raft.Configuration{}, 0, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	snapshot, err := s.Snapshot()
	if err != nil {
		s.t.Fatal(err)
	}
	defer snapshot.Release()
	if err := snapshot.Persist(sink); err != nil {
		s.t.Fatal(err)
	}
	_, data, err := store.Open(sink.ID())
	if err == nil {
		err = s.Restore(data)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// turnsFor returns the number of turns that a page takes.
func (s *scriptedStore) turnsFor(pattern string, before uint64) (turns int) {
	turn := func(work func()) error { turns++; work(); return nil }
	filter, _ := fanout.PatternFilter(pattern)
	timeline, err := s.Timeline(filter)
	if err != nil {
		s.t.Fatal(err)
	}
	// Only turn could make these fail.
	revisions, _, _ := timeline.Recent(fsm.Page{Before: before, Revisions: 20, MaxBytes: 1 << 20, Size: timelineSize}, turn)
	_, _, _ = timeline.Losses(revisions, 10, turn)
	return turns
}

func numbered(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

// A turn covers a fixed number of keys, so the turns count the steps.
func TestHistoryCostIsIndependentOfOtherKeys(t *testing.T) {
	t.Parallel()
	measure := func(others int) (turns []int) {
		s := newScriptedStore(t)
		s.write("ann", "app.a.url")
		s.write("ann", slices.Concat([]string{"app.b.url"}, numbered("app.c.item.", 300), []string{"app.d.url"})...)
		s.write("bob", numbered("other.x.item.", others)...)
		s.write("bob", numbered("other.x.item.", others)...)
		s.write("ann", "app.a.url")
		for range 2 {
			for _, pattern := range []string{"app.>", "app.*.url", "*.*.url", "app.a.url"} {
				turns = append(turns, s.turnsFor(pattern, 0))
			}
			turns = append(turns, s.turnsFor(">", 1))
			s.reload()
		}
		return turns
	}
	if few, many := measure(200), measure(10_000); !slices.Equal(few, many) {
		t.Errorf("the searches took %v turns among 200 other keys, and %v among 10,000", few, many)
	}
}
