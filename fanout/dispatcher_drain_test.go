package fanout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// runStopped runs a dispatcher whose owner has already stopped it, so that the whole ring is its
// backlog.
func (h *harness) runStopped() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	h.dispatcher.Run(ctx)
}

// wantAccounted checks that w receives each of the revisions from..to or a Lagged event for it, and
// returns how many it lost.
func wantAccounted(t *testing.T, w *Watcher, from, to uint64) (lost uint64) {
	t.Helper()
	for e := range w.Events() {
		if e.firstRevision() != from {
			t.Fatalf("the watcher of %s received %v, want revision %d", w.inner.filter, e, from)
		}
		if e.Op == Lagged {
			lost += e.Revision - from + 1
		}
		from = e.Revision + 1
	}
	if from != to+1 {
		t.Errorf("the events of %s end at revision %d, want %d", w.inner.filter, from-1, to)
	}
	return lost
}

// TestCloseDeliversTheBacklog: at Close, a watcher gets each change or Lagged.
func TestCloseDeliversTheBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t, 4096, RegistryOptions{})
		roomy, full := h.watch(t, "app.>", WithBuffer(1000)), h.watch(t, "app.>", WithBuffer(10))
		h.put(slices.Repeat([]string{"app.a"}, 1000)...)
		h.runStopped()
		if a, b := wantAccounted(t, roomy, 1, 1000), wantAccounted(t, full, 1, 1000); a != 0 || b != 990 {
			t.Errorf("the watchers lost %d and %d changes, want 0 and 990", a, b)
		}
	})
}

// slowHarness returns a harness whose dispatcher completes two reads in the time that it has to
// drain.
func slowHarness(t *testing.T) *harness {
	h := &harness{ring: newTestRing(t, 4096), registry: newTestRegistry(t, RegistryOptions{Buffer: 4096})}
	h.newDispatcher(t, DispatcherOptions{Observe: func(Delivery) { time.Sleep(drainTimeout / 2) }})
	return h
}

// TestWatchersCloseWithACauseThatWrapsErrClosed covers a watcher whose backlog is abandoned, and a
// quiet one.
func TestWatchersCloseWithACauseThatWrapsErrClosed(t *testing.T) {
	behind := fmt.Errorf("%w: behind", ErrClosed)
	for cause, want := range map[error]error{behind: behind, errors.New("shutting down"): ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			h := slowHarness(t)
			watchers := []*Watcher{h.watch(t, "app.a"), h.watch(t, "other")}
			h.put(slices.Repeat([]string{"app.a"}, 2000)...)
			ctx, cancel := context.WithCancelCause(t.Context())
			cancel(cause)
			h.dispatcher.Run(ctx)
			for _, w := range watchers {
				if w.Err() != want {
					t.Errorf("after the cause %q, the watcher of %s ended with %q; want %q", cause, w.inner.filter, w.Err(), want)
				}
			}
		})
	}
}

func TestCloseReportsWhatItCannotDeliverInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := slowHarness(t)
		key, pattern, all := h.watch(t, "app.a"), h.watch(t, "app.*"), h.watch(t, ">")
		canceling := h.watch(t, "app.a", WithPolicy(Cancel))
		quiet := []*Watcher{h.watch(t, "other"), h.watch(t, "other.>"), h.watch(t, "app.a", WithOps(Delete))}
		h.put(slices.Repeat([]string{"app.a"}, 2000)...)
		quiet = append(quiet, h.watch(t, "app.a"))
		h.put("last")
		began := time.Now()
		h.runStopped()
		if took := time.Since(began); took != time.Second {
			t.Errorf("the dispatcher drained for %v, want 1s", took)
		}
		for w, last := range map[*Watcher]uint64{key: 2000, pattern: 2000, all: 2001} {
			if lost := wantAccounted(t, w, 1, last); lost != last-2*drainRead {
				t.Errorf("the watcher of %s lost %d changes, want %d", w.inner.filter, lost, last-2*drainRead)
			}
		}
		for _, w := range quiet {
			wantEvents(t, drain(w))
		}
		if err := canceling.Err(); !errors.Is(err, ErrLagged) {
			t.Errorf("with the policy Cancel, Err = %v, want ErrLagged", err)
		}
	})
}

func TestCloseReportsAnUndeliveredResetToEveryWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := slowHarness(t)
		w := h.watch(t, "other")
		h.push(slices.Repeat([]string{"app.a"}, 2000)...)
		h.ring.Push(&Event{Op: Reset, Revision: 2001})
		h.ring.Flush()
		h.runStopped()
		wantAccounted(t, w, 2*drainRead+1, 2001)
	})
}

func TestCloseDoesNotFollowTheProducer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &harness{ring: newTestRing(t, 64), registry: newTestRegistry(t, RegistryOptions{})}
		h.newDispatcher(t, DispatcherOptions{Observe: func(Delivery) { h.put("a"); time.Sleep(time.Millisecond) }})
		w := h.watch(t, "a")
		h.put("a")
		h.runStopped()
		wantAccounted(t, w, 1, 1)
	})
}

// TestCloseIgnoresUnwatchedChanges: they wrap the ring while the dispatcher is parked, but nobody
// has lost them.
func TestCloseIgnoresUnwatchedChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := NewBus(BusOptions{Ring: RingOptions{Slots: 64}})
		if err != nil {
			t.Fatal(err)
		}
		defer bus.Close()
		w, err := bus.Watch(t.Context(), "quiet")
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for range 1000 {
			if _, err := bus.Put("busy", nil); err != nil {
				t.Fatal(err)
			}
		}
		bus.Close()
		wantEvents(t, drain(w))
	})
}

func TestMirrorReportsALossAtClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := slowHarness(t)
		h.registry.options.Snapshot = func(Filter) (Snapshot, error) {
			if h.ring.Revision() > 0 {
				time.Sleep(time.Minute) // the registry closes before the reload
			}
			return Snapshot{Next: func() *Event { return nil }}, nil
		}
		m, err := MirrorOf(t.Context(), h.registry.Watch, "last")
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		synctest.Wait()
		h.put(append(slices.Repeat([]string{"a"}, 2000), "last")...)
		h.runStopped()
		if err := m.Stale(); !errors.Is(err, ErrClosed) {
			t.Errorf("as soon as the source has closed, Stale = %v, want ErrClosed", err)
		}
		if err := m.Wait(t.Context(), 2001); !errors.Is(err, ErrClosed) || !errors.Is(err, ErrLagged) {
			t.Errorf("Wait = %v, want ErrClosed and ErrLagged", err)
		}
	})
}
