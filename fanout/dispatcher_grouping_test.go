package fanout

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestGroupingModel: in many reads of any size, each event is in one group, with all others of its
// key and in order. The groups are in the order of their first events, with the deferred keys after
// the others.
func TestGroupingModel(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	rapid.Check(t, func(t *rapid.T) {
		g := newGrouping()
		unwatched := rapid.SampledFrom([]byte("01x")).Draw(t, "unwatched")
		g.mayHave = func(hash uintptr) bool { return byte(hash>>1)&3 != unwatched&3 }
		revision := uint64(0)
		for range rapid.IntRange(1, 6).Draw(t, "reads") {
			n := rapid.IntRange(1, rapid.SampledFrom([]int{40, 40, 40, 1000, 1000, 1000, 1000, 3 * maxRead}).Draw(t, "most")).Draw(t, "events")
			keys := rapid.SampledFrom([]int{1, 3, 20, 5000}).Draw(t, "keys")
			step := rapid.IntRange(1, 7).Draw(t, "step")
			var events []*Event
			for i := range n {
				revision++
				events = append(events, change(fmt.Sprint(i*step%keys), revision))
			}
			var first func(uintptr) bool
			if set := rapid.SampledFrom([]byte("-0123")).Draw(t, "first"); set != '-' {
				first = func(hash uintptr) bool { return byte(hash>>1)&7 >= set&7 }
			}
			var want [2][][]*Event // of split, of splitDeferred
			place := make(map[string]int)
			for _, e := range events {
				h := g.hash(e.Key)
				if n > 1 && !g.mayHave(h) {
					continue
				}
				part := &want[0]
				if n > 1 && first != nil && !first(h) {
					part = &want[1]
				}
				p, ok := place[e.Key]
				if !ok {
					p = len(*part)
					place[e.Key] = p
					*part = append(*part, nil)
				}
				(*part)[p] = append((*part)[p], e)
			}
			for i, got := range [][]group{g.split(events, first), g.splitDeferred()} {
				if !slices.EqualFunc(got, want[i], func(a group, b []*Event) bool { return slices.Equal(a.events, b) }) {
					t.Fatalf("part %d: %d events of %d keys were split into %d groups, want %d groups that match the model", i, n, keys, len(got), len(want[i]))
				}
				for _, of := range got {
					if of.hash != g.hash(of.events[0].Key) {
						t.Fatalf("the group of key %q carries the wrong hash", of.events[0].Key)
					}
				}
			}
			g.release()
			if len(g.slots) > 4*maxRead {
				t.Fatalf("release kept %d slots, want at most %d", len(g.slots), 4*maxRead)
			}
		}
	})
}

// newGrouping uses a hash function with many collisions.
func newGrouping() grouping {
	return grouping{
		hash:    func(key string) uintptr { return uintptr(len(key))<<3 | uintptr(key[0])<<1 | 1 },
		mayHave: func(uintptr) bool { return true },
	}
}

// TestDeferredKeysAreNotLookedUp: whether a deferred key is watched is checked only after the other
// keys were delivered, because their consumers are waiting.
func TestDeferredKeysAreNotLookedUp(t *testing.T) {
	g := newGrouping()
	var lookedUp []uintptr
	g.mayHave = func(hash uintptr) bool {
		lookedUp = append(lookedUp, hash)
		return true
	}
	expected, other := g.hash("expected"), g.hash("other")
	first := func(hash uintptr) bool { return hash == expected }
	g.split([]*Event{change("other", 1), change("expected", 2), change("other", 3)}, first)
	if want := []uintptr{expected}; !slices.Equal(lookedUp, want) {
		t.Errorf("split looked up the hashes %v, want %v", lookedUp, want)
	}
	g.splitDeferred()
	if want := []uintptr{expected, other, other}; !slices.Equal(lookedUp, want) {
		t.Errorf("split and splitDeferred looked up the hashes %v, want %v", lookedUp, want)
	}
}

// TestGroupingForgets: grouping keeps no event alive after release.
func TestGroupingForgets(t *testing.T) {
	g := newGrouping()
	var events []*Event
	for i := range 100 {
		events = append(events, change("k", uint64(2*i+1)), change("long", uint64(2*i+2)))
	}
	g.split(events, func(hash uintptr) bool { return hash == g.hash("k") })
	if len(g.splitDeferred()) != 1 {
		t.Fatal("splitDeferred did not return exactly one group")
	}
	g.release()
	for _, e := range append(g.sorted[:cap(g.sorted)], g.deferred[:cap(g.deferred)]...) {
		if e != nil {
			t.Fatal("an event is still referenced after release")
		}
	}
	for _, of := range g.groups[:cap(g.groups)] {
		if of.events != nil || of.watchers != nil {
			t.Fatal("a group's events or watchers are still referenced after release")
		}
	}
}

func TestGroupingAllocatesNothing(t *testing.T) {
	g := newGrouping()
	var events []*Event
	for i := range 1000 {
		events = append(events, change(fmt.Sprint(i%300), uint64(i+1)))
	}
	odd := func(hash uintptr) bool { return hash>>1&1 == 1 }
	if allocs := testing.AllocsPerRun(50, func() { g.split(events, odd); g.splitDeferred(); g.release() }); allocs != 0 {
		t.Errorf("grouping %d events allocates %v times, want 0", len(events), allocs)
	}
}

// TestLargeBatchInInboxes: pattern watchers get a batch whole even if it overfills the inboxes, so
// a batch that exceeds their buffers is also lost whole.
func TestLargeBatchInInboxes(t *testing.T) {
	t.Parallel()
	b, err := NewBus(BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	const size = maxInboxes * 3 / 4
	values := make(map[string][]byte, size)
	for i := range size {
		values[fmt.Sprint("a.", i)] = nil
	}
	var watchers []*Watcher
	for range 2 {
		w, err := b.Watch(t.Context(), "a.*", WithBuffer(size-1))
		if err != nil {
			t.Fatal(err)
		}
		watchers = append(watchers, w)
	}
	if _, err := b.PutAll(values); err != nil {
		t.Fatal(err)
	}
	for _, w := range watchers {
		if e, err := w.Next(wait.Bounded(t)); err != nil || e.Op != Lagged {
			t.Errorf("Next() = %+v, %v; want a Lagged event", e, err)
		}
	}
}
