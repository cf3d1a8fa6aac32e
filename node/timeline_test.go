package node

import (
	"bytes"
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

// write sets keys in full batches, to values of a size that differ from all earlier ones.
func (s *scriptedStore) write(author string, size int, keys ...string) {
	value := bytes.Repeat([]byte{byte(s.last)}, size)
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

// links returns the field continued of each revision of a page, and the number of turns that the
// page took.
func (s *scriptedStore) links(pattern string, before uint64) (continued []string, turns int) {
	turn := func(work func()) error { turns++; work(); return nil }
	filter, _ := fanout.PatternFilter(pattern)
	timeline, err := s.Timeline(filter)
	if err != nil {
		s.t.Fatal(err)
	}
	// Only turn could make these fail.
	revisions, _, _ := timeline.Recent(fsm.Page{Before: before, Revisions: 20, MaxBytes: 1 << 20, Size: timelineSize}, turn)
	_, _, _ = timeline.Losses(revisions, 10, turn)
	continued, _ = findContinued(timeline, revisions, before, turn)
	return continued, turns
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
		s.write("ann", 1, "app.a.url")
		s.write("ann", 1, slices.Concat([]string{"app.b.url"}, numbered("app.c.item.", 300), []string{"app.d.url"})...)
		s.write("bob", 1, numbered("other.x.item.", others)...)
		s.write("bob", 1, numbered("other.x.item.", others)...)
		s.write("ann", 1, "app.a.url")
		for range 2 {
			for _, pattern := range []string{"app.>", "app.*.url", "*.*.url", "app.a.url"} {
				_, n := s.links(pattern, 0)
				turns = append(turns, n)
			}
			_, n := s.links(">", 1)
			turns = append(turns, n)
			s.reload()
		}
		return turns
	}
	if few, many := measure(200), measure(10_000); !slices.Equal(few, many) {
		t.Errorf("the searches took %v turns among 200 other keys, and %v among 10,000", few, many)
	}
}

// Only the keys under app. match, so the other keys of their batches are known only from the index.
func TestBatchesAreLinkedAlsoAfterASnapshot(t *testing.T) {
	t.Parallel()
	batch := func(name string, count int) []string { return append(numbered("other."+name, count-1), "app."+name) }
	type write struct {
		author string
		size   int
		keys   []string
	}
	full, end := write{"ann", 1, batch("a", fsm.MaxBatch)}, write{"ann", 1, batch("z", 1)}
	for name, c := range map[string]struct {
		writes []write
		want   string // for the oldest revision
	}{
		"a full batch":                  {[]write{full, end}, "yes"},
		"a short batch":                 {[]write{{"ann", 1, batch("a", fsm.MaxBatch-1)}, end}, ""},
		"another author":                {[]write{full, {"bob", 1, end.keys}}, ""},
		"a full batch in between":       {[]write{full, {"ann", 1, numbered("other.m", fsm.MaxBatch)}, end}, "yes"},
		"a short batch in between":      {[]write{full, {"ann", 1, numbered("other.m", 2)}, end}, ""},
		"other writers in between":      {[]write{full, {"bob", 1, numbered("other.m", 2)}, {"ann", 1, []string{"other.put"}}, end}, "yes"},
		"another key is written again":  {[]write{full, {"ann", 1, []string{"other.a0", "app.z"}}}, "no"},
		"a batch that is full by bytes": {[]write{{"ann", 90_000, batch("a", 2)}, {"ann", 90_000, batch("z", 1)}}, "maybe"},
		"128 large operations":          {[]write{{"ann", 2000, full.keys}, end}, "yes"},
		"a large put":                   {[]write{{"ann", 300 << 10, batch("a", 1)}, end}, "maybe"},
		"a small put before a huge one": {[]write{{"ann", 1, batch("a", 1)}, {"ann", 300 << 10, end.keys}}, "maybe"},
		"the same key, small and huge":  {[]write{end, {"ann", 300 << 10, end.keys}}, "no"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScriptedStore(t)
			for _, w := range c.writes {
				s.write(w.author, w.size, w.keys...)
			}
			for _, when := range []string{"as applied", "after a snapshot"} {
				whole, _ := s.links("app.>", 0)
				second, _ := s.links("app.>", s.last)
				if !slices.Equal(whole, []string{"", c.want}) || !slices.Equal(second, []string{c.want}) {
					t.Errorf("%s, continued is %q, and %q on a second page; want %q for the oldest revision", when, whole, second, c.want)
				}
				s.reload()
			}
		})
	}
}

// Each import ends with a full batch, so only the keys that the next one writes again show where it
// ends.
func TestImportsAreSeparatedWhereverAPageStarts(t *testing.T) {
	t.Parallel()
	s := newScriptedStore(t)
	for range 3 {
		s.write("ann", 1, numbered("app.", 3*fsm.MaxBatch)...)
	}
	want := []string{"yes", "yes", "no", "yes", "yes", "no", "yes", "yes"}
	for _, when := range []string{"as applied", "after a snapshot"} {
		for i := range want {
			before := s.last - uint64(i)
			if got, _ := s.links("app.>", before); !slices.Equal(got, want[i:]) {
				t.Errorf("%s, continued is %q before revision %d; want %q", when, got, before, want[i:])
			}
		}
		s.reload()
	}
}
