package fanout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// stateful is a harness whose writer keeps a state, like a state machine, and remembers everything
// it wrote.
type stateful struct {
	*harness
	mu      sync.Mutex
	state   map[string]*Event
	at      uint64 // revision of the state
	open    atomic.Int64
	written []*Event
}

func newStateful(t testT, slots int) *stateful {
	s := &stateful{state: make(map[string]*Event)}
	s.harness = &harness{ring: newTestRing(t, slots), registry: newTestRegistry(t, RegistryOptions{Snapshot: s.snapshot})}
	s.newDispatcher(t, DispatcherOptions{Spin: -1})
	return s
}

func (s *stateful) snapshot(f Filter) (Snapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var entries []*Event
	for _, key := range slices.Sorted(maps.Keys(s.state)) {
		if f.Match(key) {
			entries = append(entries, s.state[key])
		}
	}
	s.open.Add(1)
	return Snapshot{
		Revision: s.at,
		Next: func() *Event {
			if len(entries) == 0 {
				return nil
			}
			e := entries[0]
			entries = entries[1:]
			return e
		},
		Close: func() { s.open.Add(-1) },
	}, nil
}

// write changes the state and stages the events.
func (s *stateful) write(group ...*Event) {
	s.mu.Lock()
	for _, e := range group {
		s.state[e.Key] = e
		s.at = e.Revision
	}
	s.mu.Unlock()
	for _, e := range group {
		s.ring.Push(e)
	}
	s.written = append(s.written, group...)
}

// TestCatchUpReady: a consumer that uses Ready and TryNext receives history and then new events.
func TestCatchUpReady(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		h.put("a", "a", "a")
		synctest.Wait()
		w := h.watchKey(t, "a", FromRevision(2))
		<-w.Ready()
		wantEvents(t, drain(w), 2, 3)
		h.put("a")
		<-w.Ready()
		wantEvents(t, drain(w), 4)
		w.Stop()
		<-w.Ready()
		if w.Err() != ErrClosed {
			t.Errorf("Err() = %v, want ErrClosed", w.Err())
		}
	})
}

// TestCatchUpEnds: a watcher that still reads history ends correctly, whether by its context, by
// Stop or with the dispatcher.
func TestCatchUpEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStateful(t, 64)
		s.run(t)
		for s.revision < 5 {
			s.revision++
			s.write(change(fmt.Sprint("k", s.revision), s.revision))
		}
		s.ring.Flush()
		ctx, cancel := context.WithCancelCause(t.Context())
		byContext, err := s.registry.Watch(ctx, ">", WithInitial())
		if err != nil {
			t.Fatal(err)
		}
		byStop, byDispatcher := s.watch(t, ">", WithInitial()), s.watch(t, ">", FromRevision(3))
		byContext.TryNext()
		byStop.TryNext()
		cause := errors.New("the request is over")
		cancel(cause)
		byStop.Stop()
		synctest.Wait()
		if e, ok := byContext.TryNext(); ok || byContext.Err() != cause {
			t.Errorf("after cancellation, TryNext() = %+v and Err() = %v; want no event and the context's cause", e, byContext.Err())
		}
		if e, ok := byStop.TryNext(); ok || byStop.Err() != ErrClosed {
			t.Errorf("after Stop, TryNext() = %+v and Err() = %v; want no event and ErrClosed", e, byStop.Err())
		}
		if n := s.open.Load(); n != 0 {
			t.Errorf("%d snapshots were not closed", n)
		}
		s.stop()
		wantEvents(t, drain(byDispatcher), 3, 4, 5) // consumers can still receive the rest of the history
		if _, err := byDispatcher.Next(t.Context()); err != ErrClosed {
			t.Errorf("Next after the dispatcher stopped = %v, want ErrClosed", err)
		}
	})
}

// TestCatchUpOvertaken: if a consumer is too late and events were evicted, it receives a Lagged
// event.
func TestCatchUpOvertaken(t *testing.T) {
	bubble(t, 4, func(t *testing.T, h *harness) {
		h.put("a", "a")
		w, cancelled := h.watchKey(t, "a", FromRevision(1)), h.watchKey(t, "a", FromRevision(1), WithPolicy(Cancel))
		h.put("a", "a", "a", "a")
		wantDrain(t, w, -1, -2, 3, 4, 5, 6)
		h.put("a")
		wantDrain(t, w, 7)
		wantDrain(t, cancelled)
		if !errors.Is(cancelled.Err(), ErrLagged) {
			t.Errorf("Err is %v, want ErrLagged", cancelled.Err())
		}
	})
}

// TestStopBeforeSnapshotIsRead: Stop does not wait until the rest of the snapshot has been read.
func TestStopBeforeSnapshotIsRead(t *testing.T) {
	const keys = 1000
	var w *Watcher
	var stop sync.WaitGroup
	read, closed := 0, 0
	next := func() *Event {
		read++
		switch {
		case read == 2:
			stop.Go(w.Stop)
			for w.Err() == nil {
				runtime.Gosched()
			}
		case read > keys:
			return nil
		}
		return change("a", 1)
	}
	h := newHarness(t, 16, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
		return Snapshot{Revision: 1, Next: next, Close: func() { closed++ }}, nil
	}})
	w = h.watchKey(t, "a", WithInitial())
	if n := len(drain(w)); n != 1 {
		t.Errorf("received %d entries, want 1: Stop was called while the second was read", n)
	}
	stop.Wait()
	if read != 2 || closed != 1 {
		t.Errorf("read %d of %d entries and closed the snapshot %d times, want 2 entries and one Close", read, keys, closed)
	}
}

// TestBadStartOptionsAreRejected: options that conflict or cannot be satisfied are rejected by
// name, and no watcher is registered.
func TestBadStartOptionsAreRejected(t *testing.T) {
	h := newHarness(t, 4, RegistryOptions{})
	unbound := newTestRegistry(t, RegistryOptions{})
	refused := errors.New("no state today")
	failing := &harness{
		ring:     h.ring,
		registry: newTestRegistry(t, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) { return Snapshot{}, refused }}),
	}
	failing.newDispatcher(t, DispatcherOptions{})
	closed := 0
	empty := &harness{ring: h.ring, registry: newTestRegistry(t, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
		return Snapshot{Close: func() {
			closed++
			panic("boom") // the error must still be that for the missing Next
		}}, nil
	}})}
	empty.newDispatcher(t, DispatcherOptions{})
	h.put("a", "a", "a", "a", "a", "a") // the ring has 3 to 6
	for _, c := range []struct {
		name    string
		r       *Registry
		options []WatchOption
		want    error
	}{
		{"both", h.registry, []WatchOption{FromRevision(5), WithInitial()}, ErrBadOption},
		{"no snapshot", h.registry, []WatchOption{WithInitial()}, ErrBadOption},
		{"snapshot fails", failing.registry, []WatchOption{WithInitial()}, refused},
		{"snapshot without Next", empty.registry, []WatchOption{WithInitial()}, ErrBadOption},
		{"no dispatcher", unbound, []WatchOption{FromRevision(5)}, ErrBadOption},
		{"conflated buffer", h.registry, []WatchOption{WithPolicy(Conflate), WithBuffer(3)}, ErrBadOption},
		{"no such policy", h.registry, []WatchOption{WithPolicy(Cancel + 1)}, ErrBadOption},
		{"no operation", h.registry, []WatchOption{WithOps()}, ErrBadOption},
		{"control operation", h.registry, []WatchOption{WithOps(Put, Lagged)}, ErrBadOption},
		{"nil option", h.registry, []WatchOption{nil}, ErrBadOption},
	} {
		if _, err := c.r.WatchKey(t.Context(), "a", c.options...); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
	if closed != 1 {
		t.Errorf("a Snapshot without Next was closed %d times, want once", closed)
	}
	_, err := h.registry.WatchKey(t.Context(), "a", FromRevision(2))
	var compacted *CompactedError
	if !errors.As(err, &compacted) || *compacted != (CompactedError{Revision: 2, Oldest: 3}) {
		t.Errorf("WatchKey from revision 2 = %v, want a CompactedError with Oldest 3", err)
	}
	h.wantLen(t, 0)
}

// TestResumeAfterReset: a watch cannot start below a Reset.
func TestResumeAfterReset(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		h.put("a", "a")
		h.revision = 10
		h.ring.Reset(10)
		h.put("a")
		_, err := h.registry.WatchKey(t.Context(), "a", FromRevision(10))
		var compacted *CompactedError
		if !errors.As(err, &compacted) || compacted.Oldest != 11 {
			t.Errorf("WatchKey from revision 10 = %v, want a CompactedError with Oldest 11", err)
		}
		wantDrain(t, h.watchKey(t, "a", FromRevision(11)), 11)
	})
}

// TestResumeFromAnEarlierRun: a producer that starts with an existing state reports it by Reset.
func TestResumeFromAnEarlierRun(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		early := h.watchKey(t, "a", FromRevision(5))
		h.revision = 10
		h.ring.Reset(10)
		h.put("a")
		wantDrain(t, early, 10, 11)
		_, err := h.registry.WatchKey(t.Context(), "a", FromRevision(5))
		var compacted *CompactedError
		if !errors.As(err, &compacted) || compacted.Oldest != 11 {
			t.Errorf("WatchKey from revision 5 = %v, want a CompactedError with Oldest 11", err)
		}
	})
}

// TestResumeWhereRevisionsRestart: if a producer counts from 1 again in each run, no watch waits
// for a revision of an earlier run, however late its consumer comes.
func TestResumeWhereRevisionsRestart(t *testing.T) {
	for name, policy := range map[string]Policy{"drop": DropNewest, "conflate": Conflate} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 16, func(t *testing.T, h *harness) {
				early := h.watchKey(t, "a", FromRevision(1000), WithPolicy(policy))
				wantDrain(t, early)
				h.put("b", "b", "a")
				late := h.watchKey(t, "a", FromRevision(1000), WithPolicy(policy))
				h.put("a", "b")
				for _, c := range []struct {
					name     string
					w        *Watcher
					start    uint64
					received []int
				}{{"before the first event", early, 0, []int{0, 3, 4}}, {"after it", late, 3, []int{3, 4}}} {
					synctest.Wait()
					got := drain(c.w)
					if len(got) == 0 || got[0].Op != Reset {
						t.Fatalf("%s: received %d events, want a Reset first", c.name, len(got))
					}
					wantEvents(t, got, c.received...)
					if c.w.Start() != c.start {
						t.Errorf("%s: the watch starts at %d, want %d", c.name, c.w.Start(), c.start)
					}
				}
				h.put("a")
				wantDrain(t, early, 6)
				wantDrain(t, late, 6)
			})
		})
	}
}

// TestResumeAhead: if revisions outlive the process, a watch waits for a revision above the newest
// one.
func TestResumeAhead(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		if !h.ring.Replicated() || h.ring.Replicated() {
			t.Error("Replicated must return true on the first call and false on the second")
		}
		early := h.watchKey(t, "a", FromRevision(5))
		h.put("a", "a")
		late := h.watchKey(t, "a", FromRevision(5))
		h.put("a", "a", "a", "a")
		wantDrain(t, early, 5, 6)
		wantDrain(t, late, 5, 6)
	})
}

// TestInitialAfterReset: a watch that started with the restored state does not receive the Reset of
// that state, even if the state has a lower revision than the Reset.
func TestInitialAfterReset(t *testing.T) {
	for name, policy := range map[string]Policy{"read late": DropNewest, "gathered": Conflate} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStateful(t, 64)
				s.run(t)
				s.write(change("a", 1))
				s.ring.Reset(5)
				before := s.watch(t, ">", WithPolicy(policy))
				w := s.watch(t, ">", WithInitial(), WithPolicy(policy))
				resumed := s.watch(t, ">", FromRevision(6), WithPolicy(policy))
				s.ring.Push(&Event{Op: Reset, PrevRevision: 5, Revision: 9}) // the right revision of the state
				s.write(change("b", 10))
				s.ring.Flush()
				synctest.Wait()
				got := drain(w)
				if len(got) != 3 || got[0].Key != "a" || got[1].Op != Progress || got[1].Revision != 5 || got[2].Key != "b" {
					t.Errorf("received %d events, want the state once and the change of b", len(got))
				}
				wantEvents(t, drain(before), 10)
				wantEvents(t, drain(resumed), 9, 10)
				if oldest := s.ring.oldestStart(); oldest != 10 {
					t.Errorf("the oldest revision to start from is %d, want 10", oldest)
				}
			})
		})
	}
}

// TestOps: other operations are left out, also in batches and history, and are not counted.
func TestOps(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		deletes := h.watch(t, ">", WithOps(Delete, Expire))
		group := batchOf(1, "a", "b", "c")
		group[1].Op = Delete
		for _, e := range group {
			h.ring.Push(e)
		}
		h.revision = 1
		h.put("a")
		wantDrain(t, deletes, 1)
		past := h.watch(t, ">", WithOps(Delete, Expire), FromRevision(1))
		wantDrain(t, past, 1)
		for _, s := range h.registry.Slowest(10) {
			if s.Matched != 1 || s.Delivered != 1 {
				t.Errorf("the watcher's stats are %+v, want 1 matched and 1 delivered", s)
			}
		}
	})
}

// TestInitialWhileAllIsEvicted: after the snapshot was taken, every published event is evicted for
// events that are not published yet. The watcher reports a loss that the dispatcher does not have,
// because it had read all events.
func TestInitialWhileAllIsEvicted(t *testing.T) {
	h := &harness{ring: newTestRing(t, 4)}
	h.registry = newTestRegistry(t, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
		at := h.revision
		h.put("a", "a") // the dispatcher has read them
		h.dispatcher.deliver(h.dispatcher.cursor.Poll(make([]*Event, 0, 8)))
		h.push("a", "a", "a", "a", "a")
		return Snapshot{Revision: at, Next: func() *Event { return nil }}, nil
	}})
	h.newDispatcher(t, DispatcherOptions{})
	h.put("a")
	w := h.watchKey(t, "a", WithInitial())
	if e, ok := w.TryNext(); !ok || e.Op != Progress || e.Revision != 1 {
		t.Fatalf("TryNext() = %+v, want the Progress event of revision 1 that ends the initial state", e)
	}
	wantEvents(t, drain(w))
	h.ring.Flush()
	h.dispatcher.deliver(h.dispatcher.cursor.Poll(make([]*Event, 0, 8)))
	wantEvents(t, drain(w), -2, -4, 5, 6, 7, 8)
}

// TestResumeInReplay: events up to DispatcherOptions.After, which the dispatcher does not deliver,
// reach watches that start with a revision.
func TestResumeInReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &harness{ring: newTestRing(t, 64), registry: newTestRegistry(t, RegistryOptions{})}
		h.newDispatcher(t, DispatcherOptions{After: 5, Spin: -1})
		h.run(t)
		h.put("a", "a", "a")
		w := h.watchKey(t, "a", FromRevision(2))
		wantDrain(t, w, 2, 3)
		received := make(chan *Event)
		go func() {
			defer close(received)
			for range 3 {
				e, err := w.Next(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				received <- e
			}
		}()
		synctest.Wait()
		h.put("a", "a") // still below After
		wantEvents(t, []*Event{<-received, <-received}, 4, 5)
		synctest.Wait()
		h.put("a")
		wantEvents(t, []*Event{<-received}, 6)
	})
}

// TestCancelAfterDispatcherStops: a watcher with the policy Cancel that loses events of its history
// ends with ErrLagged, even if the dispatcher has ended before.
func TestCancelAfterDispatcherStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t, 4, RegistryOptions{})
		h.put("a", "a")
		w := h.watch(t, ">", FromRevision(1), WithPolicy(Cancel))
		h.put("a", "a", "a", "a", "a", "a")
		h.run(t)
		h.stop()
		if e, err := w.Next(t.Context()); !errors.Is(err, ErrLagged) {
			t.Fatalf("Next() = %+v, %v; want ErrLagged", e, err)
		}
		if !errors.Is(w.Err(), ErrLagged) {
			t.Fatalf("Err is %v, want ErrLagged", w.Err())
		}
	})
}

// TestLaggedRangeIsAboveStart: a Lagged event never includes revisions at or below the start of the
// watch, even while the watcher reads history.
func TestLaggedRangeIsAboveStart(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		h.put("a", "a")
		h.ring.Push(&Event{Op: Lagged, PrevRevision: 3, Revision: 10})
		h.revision = 10
		h.put("a")
		synctest.Wait()
		w := h.watchKey(t, "a", FromRevision(7))
		got := drain(w)
		if len(got) != 2 || got[0].Op != Lagged || got[0].PrevRevision != 7 || got[0].Revision != 10 {
			t.Errorf("received %v, want 2 events, starting with a Lagged event for 7..10", got)
		}
	})
}

// TestConflateLateConsumer: a consumer that comes after the ring has wrapped around still receives
// the newest change of each key, however the watch started.
func TestConflateLateConsumer(t *testing.T) {
	const slots = 16
	for name, start := range map[string][]WatchOption{
		"present":      nil,
		"WithInitial":  {WithInitial()},
		"FromRevision": {FromRevision(3)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStateful(t, slots)
				s.run(t)
				put := func(key string) {
					s.revision++
					s.write(change(key, s.revision))
					s.ring.Flush()
					synctest.Wait() // so that the dispatcher is not overtaken
				}
				put("old")
				put("old")
				put("past")
				w := s.watch(t, ">", append(start, WithPolicy(Conflate))...)
				put("once")
				for range 3 * slots {
					put("often")
				}
				newest := make(map[string]uint64)
				for _, e := range drain(w) {
					if e.Op == Lagged {
						t.Errorf("revisions %d to %d were lost, want them conflated", e.PrevRevision, e.Revision)
					}
					newest[e.Key] = e.Revision
				}
				if newest["once"] != 4 || newest["often"] != s.revision {
					t.Errorf("the newest revisions received are %v, want key once at 4 and key often at %d", newest, s.revision)
				}
				if start != nil && newest["past"] != 3 {
					t.Errorf("the newest revisions received are %v, want key past at 3", newest)
				}
			})
		})
	}
}

// TestConflateAfterASlowSnapshot: evictions and resets that happen while the snapshot is being
// taken are still reported.
func TestConflateAfterASlowSnapshot(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Ring)
		want      string
	}{
		"changes": {func(r *Ring) {
			for revision := uint64(2); revision <= 20; revision++ {
				r.Push(change("k", revision))
				r.Flush()
			}
		}, "[progress 1 lagged 16 put 20]"},
		"reset": {func(r *Ring) { r.Reset(2) }, "[progress 1 reset 2]"},
	} {
		ring, err := NewRing(RingOptions{Slots: 4})
		if err != nil {
			t.Fatal(err)
		}
		registry, err := NewRegistry(RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			c.meanwhile(ring)
			return Snapshot{Revision: 1, Next: func() *Event { return nil }}, nil
		}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := NewDispatcher(ring, registry, DispatcherOptions{}); err != nil {
			t.Fatal(err)
		}
		ring.Push(change("k", 1))
		ring.Flush()
		w, err := registry.Watch(t.Context(), "k", WithInitial(), WithPolicy(Conflate))
		if err != nil {
			t.Fatal(err)
		}
		var got []any
		for _, e := range drain(w) {
			got = append(got, e.Op, e.Revision)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: received %v, want %s", name, got, c.want)
		}
	}
}
