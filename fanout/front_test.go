package fanout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"
)

func newTestFront(t rapid.TB, r *Ring) *Front {
	t.Helper()
	f, err := NewFront(r)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func newTestProducer(t rapid.TB, f *Front) *Producer {
	t.Helper()
	p, err := f.Producer()
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// put publishes a single change.
func (p *Producer) put(revision uint64) {
	p.Push(change("k", revision))
	p.Flush()
}

// origins describes events for a comparison as source.revision, with the operation if it is not a
// change.
func origins(events []*Event) []string {
	list := []string{}
	for _, e := range events {
		s := fmt.Sprintf("%d.%d", e.Source, e.SourceRevision)
		if e.Control() {
			s = e.Op.String() + " " + s
		}
		list = append(list, s)
	}
	return list
}

// wantOrigins reads all events and compares their origins. The front's revisions must have no gaps.
func wantOrigins(t *testing.T, c *Cursor, want ...string) {
	t.Helper()
	s := tally{through: c.Last()}
	events := c.pollAll()
	if got := origins(events); !slices.Equal(got, append([]string{}, want...)) {
		t.Fatalf("read %v, want %v", got, want)
	}
	for _, e := range events {
		if err := s.add(e); err != nil {
			t.Fatal(err)
		}
	}
}

func wantBadOption(t *testing.T, err error, names ...string) {
	t.Helper()
	if !errors.Is(err, ErrBadOption) {
		t.Fatalf("got %v, want ErrBadOption", err)
	}
	for _, name := range names {
		if !strings.Contains(err.Error(), name) {
			t.Errorf("%q does not say %q", err, name)
		}
	}
}

func TestNewFrontRefuses(t *testing.T) {
	_, err := NewFront(nil)
	wantBadOption(t, err, "needs a ring")
	used := newTestRing(t, 4)
	used.Push(change("k", 1))
	_, err = NewFront(used)
	wantBadOption(t, err, "has events")
	r := newTestRing(t, 4)
	newTestFront(t, r)
	_, err = NewFront(r)
	wantBadOption(t, err, "already has a front")
	late := &harness{ring: newTestRing(t, 4), registry: newTestRegistry(t, RegistryOptions{})}
	late.newDispatcher(t, DispatcherOptions{After: 7})
	_, err = NewFront(late.ring)
	wantBadOption(t, err, "DispatcherOptions.After", "starts after revision 7")
}

func TestFrontNumbersItsProducers(t *testing.T) {
	f := newTestFront(t, newTestRing(t, 4))
	for want := range MaxProducers {
		if p := newTestProducer(t, f); int(p.source) != want+1 {
			t.Fatalf("the source is %d, want %d", p.source, want+1)
		}
	}
	_, err := f.Producer()
	wantBadOption(t, err, "65535")
}

// TestFrontRefusesThePast: the front's revisions mean nothing in another process or for a state, so
// no watch may begin with one.
func TestFrontRefusesThePast(t *testing.T) {
	snapshot := func(Filter) (Snapshot, error) {
		t.Error("a state was asked for")
		return Snapshot{}, nil
	}
	h := newHarness(t, 4, RegistryOptions{Snapshot: snapshot})
	p := newTestProducer(t, newTestFront(t, h.ring))
	p.put(7)
	_, err := h.registry.Watch(t.Context(), ">", FromRevision(1))
	wantBadOption(t, err, "FromRevision", "Front", "omit it")
	_, err = h.registry.WatchKey(t.Context(), "k", WithInitial())
	wantBadOption(t, err, "WithInitial", "Front", "omit it")
	h.wantLen(t, 0)
	if w := h.watch(t, ">"); w.Start() != 1 {
		t.Errorf("Start is %d, want 1", w.Start())
	}
	_, err = NewDispatcher(h.ring, newTestRegistry(t, RegistryOptions{}), DispatcherOptions{After: 1})
	wantBadOption(t, err, "After", "Front", "leave it unset")
}

// TestFrontWatched: events reach watchers with the revisions of the front.
func TestFrontWatched(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		f := newTestFront(t, h.ring)
		one, two := newTestProducer(t, f), newTestProducer(t, f)
		w := h.watch(t, ">")
		one.put(100)
		two.put(7)
		for _, e := range batchOf(101, "a", "b") {
			one.Push(e)
		}
		one.Push(change("k", 105))
		one.Flush()
		two.Reset(8)
		wantDrain(t, w, 1, 2, 3, 3, 4, 5)
	})
}

// TestFrontKeepsOrder: the staged events of a producer stay together, whatever other producers
// publish, and come when that producer flushes.
func TestFrontKeepsOrder(t *testing.T) {
	r := newTestRing(t, 64)
	f := newTestFront(t, r)
	one, two := newTestProducer(t, f), newTestProducer(t, f)
	c := r.Cursor(0)
	one.Push(change("k", 1))
	for _, e := range batchOf(2, "a", "b") {
		one.Push(e)
		two.put(e.Revision + uint64(e.Batch))
	}
	wantOrigins(t, c, "2.2", "2.3")
	one.Flush()
	one.Flush() // has nothing to publish
	wantOrigins(t, c, "1.1", "1.2", "1.2")
}

// TestFrontLoses: events that exceed the ring are reported like any loss, and so is a batch that is
// larger than the ring, in its place.
func TestFrontLoses(t *testing.T) {
	r := newTestRing(t, 4)
	f := newTestFront(t, r)
	one, two := newTestProducer(t, f), newTestProducer(t, f)
	c := r.Cursor(0)
	for revision := range uint64(10) {
		one.Push(change("k", revision+1))
	}
	one.Flush()
	wantOrigins(t, c, "lagged 0.0", "1.7", "1.8", "1.9", "1.10")
	two.put(1)
	for _, e := range batchOf(2, make([]string, 5)...) {
		two.Push(e)
	}
	two.put(3)
	wantOrigins(t, c, "2.1", "lagged 0.0", "2.3")
}

// TestFrontLeavesNilOut: nil events are ignored. A batch without some of its events, even the
// first, still has a revision of its own.
func TestFrontLeavesNilOut(t *testing.T) {
	r := newTestRing(t, 64)
	p := newTestProducer(t, newTestFront(t, r))
	c := r.Cursor(0)
	p.Push(nil)
	p.Flush()
	wantOrigins(t, c)
	p.Push(change("k", 1))
	batches := [][]*Event{batchOf(2, "a", "b", "c"), batchOf(3, "a", "b", "c"), batchOf(4, "a", "b")}
	batches[0][0], batches[1][2], batches[2][0], batches[2][1] = nil, nil, nil, nil
	for _, batch := range batches {
		for _, e := range batch {
			p.Push(e)
		}
	}
	p.Push(change("k", 5))
	p.Flush()
	first := batchOf(6, "a", "b")
	p.Push(nil)
	p.Push(first[1])
	p.Flush()
	events := c.pollAll()
	wantEvents(t, events, 1, 2, 2, 3, 3, 4, 5)
	if got, want := origins(events), []string{"1.1", "1.2", "1.2", "1.3", "1.3", "1.5", "1.6"}; !slices.Equal(got, want) {
		t.Errorf("read %v, want %v", got, want)
	}
}

func TestFrontAllocatesNothing(t *testing.T) {
	r := newTestRing(t, 1024)
	p := newTestProducer(t, newTestFront(t, r))
	c := r.Cursor(0)
	defer c.Close()
	const runs, burst = 200, 64
	events := make([]Event, (runs+2)*burst)
	next := 0
	push := func() {
		for range burst {
			e := &events[next]
			e.Key, e.Op, e.Revision = "k", Put, uint64(next+1)
			p.Push(e)
			next++
		}
		p.Flush()
	}
	push()
	if n := testing.AllocsPerRun(runs, push); n != 0 {
		t.Errorf("a burst of %d pushes and a flush allocates %v times", burst, n)
	}
}

// TestFrontKeepsNoEvent: an idle producer keeps no event alive and no large buffer.
func TestFrontKeepsNoEvent(t *testing.T) {
	p := newTestProducer(t, newTestFront(t, newTestRing(t, 4*maxKept)))
	for _, n := range []int{3, 2 * maxKept} {
		for i := range n {
			p.Push(change("k", uint64(n+i)))
		}
		p.Flush()
		kept := (*p.staged)[:cap(*p.staged)]
		if len(kept) > maxKept || slices.ContainsFunc(kept, func(e *Event) bool { return e != nil }) {
			t.Errorf("after a batch of %d it keeps %d slots, not all empty", n, len(kept))
		}
	}
}

// TestFrontResetOfOneProducer: the Reset comes in order, and does not cover lost events of other
// producers.
func TestFrontResetOfOneProducer(t *testing.T) {
	r := newTestRing(t, 4)
	f := newTestFront(t, r)
	one, two := newTestProducer(t, f), newTestProducer(t, f)
	c, late := r.Cursor(0), r.Cursor(0)
	one.put(1)
	two.put(1)
	two.Push(change("k", 2))
	two.Reset(5)
	wantOrigins(t, c, "1.1", "2.1", "2.2", "reset 2.5")
	one.put(2)
	wantOrigins(t, c, "1.2")
	two.put(6)
	one.put(3)
	if oldest := r.oldestStart(); oldest != 4 {
		t.Errorf("the ring is whole from %d on, want 4", oldest)
	}
	wantOrigins(t, late, "lagged 0.0", "reset 2.5", "1.2", "2.6", "1.3")
}

// TestConflateKeepsResetOfEachProducer: a Reset of one producer does not replace that of another.
func TestConflateKeepsResetOfEachProducer(t *testing.T) {
	bubble(t, 256, func(t *testing.T, h *harness) {
		f := newTestFront(t, h.ring)
		one, two := newTestProducer(t, f), newTestProducer(t, f)
		w := h.watch(t, ">", WithPolicy(Conflate))
		for revision := uint64(1); revision <= 40; revision++ { // enough to make the queue compact itself
			one.put(3 * revision)
			one.Reset(3*revision + 1)
			two.Reset(revision)
		}
		wantDrain(t, w, 118, 119, 120)
	})
}

// TestFrontNumbersMarkers: a Lagged event that a producer pushes has its place in the front's
// order, whatever its range is in the producer's revisions.
func TestFrontNumbersMarkers(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		f, err := NewFront(h.ring)
		if err != nil {
			t.Fatal(err)
		}
		p, err := f.Producer()
		if err != nil {
			t.Fatal(err)
		}
		w := h.watchKey(t, "a")
		p.Push(change("a", 100))
		p.Push(&Event{Op: Lagged, PrevRevision: 101, Revision: 105})
		p.Push(change("a", 106))
		p.Flush()
		synctest.Wait()
		got := drain(w)
		if len(got) != 3 || got[1].Op != Lagged || got[1].PrevRevision != 2 || got[1].Revision != 2 {
			t.Errorf("received %v", got)
		}
		if lost := h.registry.Stats().Lost; lost != 1 {
			t.Errorf("%d revisions are counted as lost", lost)
		}
	})
}
