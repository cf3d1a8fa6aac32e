package fanout

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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
			t.Errorf("the error %q does not mention %q", err, name)
		}
	}
}

func TestNewFrontRejectsBadRings(t *testing.T) {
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

// TestFrontRejectsReplay: a front's revisions mean nothing to another process or to a snapshot, so
// no watch may start from one.
func TestFrontRejectsReplay(t *testing.T) {
	snapshot := func(Filter) (Snapshot, error) {
		t.Error("the snapshot function was called")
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

// TestFrontReportsLosses: events that exceed the ring are reported like any loss, and so is a batch
// that is larger than the ring, in its place.
func TestFrontReportsLosses(t *testing.T) {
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

// TestFrontIgnoresNil: nil events are ignored. A batch without some of its events, even the first,
// still has its own revision.
func TestFrontIgnoresNil(t *testing.T) {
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
		t.Errorf("a burst of %d pushes and a flush allocates %v times, want 0", burst, n)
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
			t.Errorf("after a batch of %d the producer keeps %d slots, want at most %d and all of them nil", n, len(kept), maxKept)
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
		t.Errorf("oldestStart() = %d, want 4", oldest)
	}
	wantOrigins(t, late, "lagged 0.0", "reset 2.5", "1.2", "2.6", "1.3")
}

// TestConflateKeepsResetOfEachProducer: one producer's Reset does not replace another's.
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

// TestFrontNumbersLaggedEvents: a Lagged event that a producer pushes has its place in the front's
// order, whatever its range is in the producer's revisions.
func TestFrontNumbersLaggedEvents(t *testing.T) {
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
			t.Errorf("received %v, want 3 events with a Lagged event for revision 2 in the middle", got)
		}
		if lost := h.registry.Stats().Lost; lost != 1 {
			t.Errorf("Stats().Lost = %d, want 1", lost)
		}
	})
}

// TestFrontHammer: several producers push at the same time, and a reader parks again and again.
// With a large ring the reader gets every event once. With a small one, losses are reported in
// their place. WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestFrontHammer(t *testing.T) {
	for _, slots := range []int{16, 1 << 14} {
		t.Run(fmt.Sprintf("slots=%d", slots), func(t *testing.T) {
			eachGOMAXPROCS(t, func(t *testing.T) { hammerFront(t, slots) })
		})
	}
}

func hammerFront(t *testing.T, slots int) {
	const producers = 4
	ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout,
		fmt.Errorf("the reader is still waiting although events are available"))
	defer cancel()
	r := newTestRing(t, slots)
	f := newTestFront(t, r)
	lossless := slots > 1000

	var through atomic.Uint64 // revision that the reader has reached
	var order tally
	origin := newSourceOrders()
	last := uint64(0) // set before the event that ends the reader
	var reader sync.WaitGroup
	defer reader.Wait()
	defer cancel()
	reader.Go(func() {
		defer cancel()
		c := r.Cursor(0)
		defer c.Close()
		buf := make([]*Event, 0, 8)
		for {
			events, err := c.Next(ctx, buf[:0])
			if err != nil {
				if t.Failed() {
					return
				}
				t.Errorf("Next failed at revision %d of %d: %v", order.through, r.Revision(), err)
				return
			}
			for _, e := range events {
				if e.Key == "end" {
					if err := order.whole(last); err != nil {
						t.Error(err)
					}
					return
				}
				err := order.add(e)
				if err == nil {
					err = origin.add(e)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
			through.Store(order.through)
		}
	})

	var list [producers]*Producer
	var reached [producers]uint64
	for i := range list {
		list[i] = newTestProducer(t, f)
	}
	var pushed atomic.Uint64
	for range long(500) {
		var wg sync.WaitGroup
		for i, p := range list {
			wg.Go(func() {
				for range 1 + rand.N(30) {
					for range 1 + rand.N(3) {
						reached[i]++
						if rand.N(50) == 0 {
							p.Reset(reached[i])
							pushed.Add(1)
							continue
						}
						keys := [5]string{}
						group := batchOf(reached[i], keys[:1+rand.N(5)]...)
						for _, e := range group {
							p.Push(e)
						}
						pushed.Add(uint64(len(group)))
					}
					p.Flush()
				}
			})
		}
		wg.Wait()
		if r.Revision() != f.revision {
			t.Fatalf("the ring's revision is %d, want %d", r.Revision(), f.revision)
		}
		for lossless && through.Load() < f.revision && ctx.Err() == nil {
			runtime.Gosched()
		}
	}
	last = f.revision
	end := newTestProducer(t, f)
	end.Push(change("end", 1))
	end.Flush()
	reader.Wait()

	for i, p := range list {
		if err := origin.reach(p.source, reached[i], 0); err != nil {
			t.Errorf("at the end: %v", err)
		}
	}
	received := uint64(order.events - origin.markers)
	if lossless && (received != pushed.Load() || origin.markers > 0) {
		t.Errorf("received %d of %d events and %d loss markers, want every event and no marker", received, pushed.Load(), origin.markers)
	}
	if received > pushed.Load() {
		t.Errorf("received %d events, and only %d were pushed", received, pushed.Load())
	}
}

// sourceOrders checks the events that a reader gets from each producer. A producer's revisions have
// no gaps, so they must arrive in order, with a Lagged event wherever some are missing.
type sourceOrders struct {
	of      map[uint16]*sourceOrder
	markers int
}

type sourceOrder struct {
	through uint64 // newest revision of the producer
	markers int    // number of Lagged events before it
}

func newSourceOrders() *sourceOrders { return &sourceOrders{of: make(map[uint16]*sourceOrder)} }

func (s *sourceOrders) add(e *Event) error {
	if e.Op == Lagged {
		s.markers++
		return nil
	}
	if e.Source == 0 || e.SourceRevision == 0 {
		return fmt.Errorf("%v of revision %d has no source: %d.%d", e.Op, e.Revision, e.Source, e.SourceRevision)
	}
	if old := s.of[e.Source]; old != nil && e.SourceRevision == old.through && e.Batch > 0 {
		return nil
	}
	return s.reach(e.Source, e.SourceRevision, 1)
}

// reach checks that the next event of source may have revision. A step of 0 checks that the
// producer may have ended there.
func (s *sourceOrders) reach(source uint16, revision, step uint64) error {
	old := s.of[source]
	if old == nil {
		old = new(sourceOrder)
		s.of[source] = old
	}
	switch {
	case revision < old.through+step:
		return fmt.Errorf("producer %d went from revision %d back to %d", source, old.through, revision)
	case revision > old.through+step && s.markers == old.markers:
		return fmt.Errorf("producer %d skipped from revision %d to %d without a loss marker", source, old.through, revision)
	}
	*old = sourceOrder{revision, s.markers}
	return nil
}
