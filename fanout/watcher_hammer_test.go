package fanout

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestStopHammer stops watchers from several goroutines while events come and a consumer waits.
// After Stop has returned, no consumer receives an event.
func TestStopHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		h := newHarness(t, 64, RegistryOptions{}).run(t)
		done := make(chan struct{})
		var writer sync.WaitGroup
		writer.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
					h.put("a", "b")
					h.putBatch("a", "b")
					runtime.Gosched()
				}
			}
		})
		for range 500 {
			w := h.watchKey(t, "a")
			var wg sync.WaitGroup
			wg.Go(func() {
				var l ledger
				for e := range w.Events() {
					l.add(t, e)
				}
				if !errors.Is(w.Err(), ErrClosed) {
					t.Errorf("Err is %v, want ErrClosed", w.Err())
				}
			})
			for range 3 {
				wg.Go(func() {
					w.Stop()
					if e, ok := w.TryNext(); ok {
						t.Errorf("received revision %d after Stop", e.Revision)
					}
				})
			}
			wg.Wait()
		}
		close(done)
		writer.Wait()
		h.wantLen(t, 0)
	})
}

// TestWatcherChurnHammer constantly starts and stops watchers of the same key, or of matching
// patterns. The watchers that stay miss nothing.
func TestWatcherChurnHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const last = 4000
		ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, fmt.Errorf("timed out waiting for an event"))
		defer cancel()
		h := newHarness(t, 1024, RegistryOptions{Buffer: 64}).run(t)
		filters := []string{"a.b", "a.b", "a.b", "*.b", "a.>", ">"}
		var reached [12]atomic.Uint64
		var staying, churn sync.WaitGroup
		done := make(chan struct{})
		stay := func(i int) {
			w := h.watch(t, filters[i%len(filters)])
			staying.Go(func() {
				defer w.Stop()
				var s tally
				for s.through < last {
					e, err := w.Next(ctx)
					if err == nil {
						err = s.add(e)
					}
					if err != nil || s.lost > 0 {
						t.Errorf("watcher %d after revision %d: error %v and %d revisions lost, want neither", i, s.through, err, s.lost)
						cancel()
						return
					}
					reached[i].Store(s.through)
				}
			})
		}
		pass := func() {
			w := h.watch(t, filters[rand.N(len(filters))], WithBuffer(1))
			for range rand.N(3) {
				runtime.Gosched()
				w.TryNext()
			}
			w.Stop()
		}
		for i := range reached { // the watchers that stay are between others in the lists
			defer h.watch(t, filters[i%len(filters)]).Stop()
			stay(i)
		}
		for range 3 {
			churn.Go(func() {
				for {
					select {
					case <-done:
						return
					default:
						pass()
					}
				}
			})
		}
		for h.revision < last {
			for range 1 + rand.N(32) {
				if h.revision < last {
					h.push("a.b")
				}
			}
			h.ring.Flush()
			for i := range reached {
				for reached[i].Load() < h.revision && ctx.Err() == nil {
					runtime.Gosched()
				}
			}
		}
		staying.Wait()
		close(done)
		churn.Wait()
	})
}

// TestOvertakenHammer: the writer overtakes the dispatcher again and again. Every watcher receives
// each revision or a report of its loss, whether it is busy, slow or has no events.
// WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestOvertakenHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		last := uint64(long(200_000))
		ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, fmt.Errorf("timed out waiting for an event or a loss marker"))
		defer cancel()
		h := newHarness(t, 16, RegistryOptions{}).run(t)
		witness := h.watch(t, ">", WithBuffer(MaxBuffer)) // loses only what the dispatcher misses
		var busy, silent []*Watcher
		for i := range 2 * gapSlice {
			silent = append(silent, h.watchKey(t, fmt.Sprint("silent", i)))
			if i%100 == 0 {
				busy = append(busy, h.watchKey(t, "a", WithBuffer(1+i/10)), h.watch(t, "*", WithBuffer(1+i/10)))
			}
		}
		var consumers sync.WaitGroup
		for i, w := range busy {
			consumers.Go(func() {
				var s tally
				for s.through < last {
					e, err := w.Next(ctx)
					if err == nil {
						err = s.add(e)
					}
					if err != nil {
						t.Errorf("watcher %d after revision %d: %v", i, s.through, err)
						return
					}
				}
				if err := s.whole(last); err != nil {
					t.Errorf("watcher %d: %v", i, err)
				}
				if lost := h.registry.Stats().Lost; s.lost != lost+w.Dropped() {
					t.Errorf("watcher %d: markers cover %d revisions, want the %d that the dispatcher lost plus the %d that the watcher dropped", i, s.lost, lost, w.Dropped())
				}
			})
		}
		for h.revision < last {
			for range 1 + rand.N(40) {
				if h.revision < last {
					h.push("a")
				}
			}
			h.ring.Flush()
			if rand.N(2) == 0 {
				runtime.Gosched()
			}
		}
		consumers.Wait()
		var seen ledger
		for seen.through < last {
			e, err := witness.Next(ctx)
			if err != nil {
				t.Fatal(err)
			}
			seen.add(t, e)
		}
		h.stop() // then every watcher has been notified
		if len(seen.ranges) == 0 {
			t.Fatal("the dispatcher was never overtaken")
		}
		for i, w := range silent {
			var l ledger
			for _, e := range drain(w) {
				l.add(t, e)
			}
			for _, r := range seen.ranges {
				if !l.covers(r[0]) || !l.covers(r[1]) {
					t.Fatalf("silent watcher %d received the lost ranges %v, want %v", i, l.ranges, r)
				}
			}
		}
	})
}

// TestReadyDuringStop: a consumer starts to wait while the watcher is being ended.
func TestReadyDuringStop(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{}).run(t)
	for range 2000 {
		w := h.watchKey(t, "a")
		var wg sync.WaitGroup
		wg.Go(func() { <-w.Ready() })
		wg.Go(w.Stop)
		wg.Wait()
	}
	h.wantLen(t, 0)
}

// receivers are the ways to wait for an event and receive it. The returned function returns false
// if there is none, which is possible if several consumers share the watcher.
var receivers = map[string]func(ctx context.Context, w *Watcher) func() (*Event, bool){
	"Next": func(ctx context.Context, w *Watcher) func() (*Event, bool) {
		return func() (*Event, bool) {
			e, err := w.Next(ctx)
			return e, err == nil
		}
	},
	"Ready": func(ctx context.Context, w *Watcher) func() (*Event, bool) {
		ready := w.Ready()
		return func() (*Event, bool) {
			if e, ok := w.TryNext(); ok {
				return e, ok
			}
			select {
			case <-ready:
			case <-ctx.Done():
			}
			return w.TryNext()
		}
	},
	"Chan": func(ctx context.Context, w *Watcher) func() (*Event, bool) {
		events := w.Chan()
		return func() (e *Event, ok bool) {
			select {
			case e, ok = <-events:
			case <-ctx.Done():
			}
			return e, ok
		}
	},
}

// share starts several consumers that receive in different ways and count the events, until the
// watcher ends. If ctx ends before, the test fails.
func share(ctx context.Context, t *testing.T, w *Watcher, received *atomic.Int64, ways ...string) (wait func()) {
	var wg sync.WaitGroup
	for _, way := range ways {
		receive := receivers[way](ctx, w)
		wg.Go(func() {
			for {
				switch e, ok := receive(); {
				case ok && e.Revision >= 1:
					received.Add(1)
				case ctx.Err() != nil:
					t.Error(context.Cause(ctx)) // possibly the end of the watcher did not wake the consumer
					return
				case w.Err() != nil:
					return
				}
			}
		})
	}
	return wg.Wait
}

// TestConsumersShareSnapshot: several consumers receive, each entry and event goes to one of them,
// and none waits while there is one. WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestConsumersShareSnapshot(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		for range long(100) {
			const entries, live = 100, 20
			s := newScripted(t, entries)
			s.next = func(int) { runtime.Gosched() }
			var received atomic.Int64
			ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, errors.New("timed out waiting for an event"))
			wait := share(ctx, t, s.w, &received, "Ready", "Next", "Next")
			for want := int64(entries + 1); want <= entries+1+live; want++ { // one more for Progress
				for received.Load() < want && ctx.Err() == nil {
					runtime.Gosched()
				}
				s.put("a")
			}
			for received.Load() < entries+2+live && ctx.Err() == nil {
				runtime.Gosched()
			}
			s.w.Stop()
			wait()
			cancel()
			if n := received.Load(); n != entries+2+live || s.closed.Load() != 1 || s.read != entries+1 {
				t.Fatalf("received %d events, read %d entries and closed the snapshot %d times; want %d, %d and 1", n, s.read, s.closed.Load(), entries+2+live, entries+1)
			}
			s.stop()
		}
	})
}

// inReplay returns a watcher that never goes live, because its dispatcher starts above everything
// that the test writes. A node is in this state while it replays its log at startup.
func inReplay(t *testing.T) (*harness, *Watcher) {
	h := &harness{ring: newTestRing(t, 1024), registry: newTestRegistry(t, RegistryOptions{})}
	h.newDispatcher(t, DispatcherOptions{After: 1 << 40, Spin: -1})
	return h, h.watchKey(t, "a", FromRevision(1))
}

// TestConsumersShareReplay is TestConsumersShareSnapshot below DispatcherOptions.After, where the
// consumers take turns waiting for the writer. Each of them notices when the watcher closes.
// WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestConsumersShareReplay(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		for _, ways := range [][]string{{"Next", "Next"}, {"Ready", "Ready"}, {"Ready", "Next", "Next"}, {"Chan", "Next"}} {
			events := int64(long(20_000))
			h, w := inReplay(t)
			h.run(t)
			var received atomic.Int64
			ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, errors.New("timed out waiting for an event"))
			wait := share(ctx, t, w, &received, ways...)
			for want := int64(1); want <= events && ctx.Err() == nil; want++ {
				h.put("a")
				for received.Load() < want && ctx.Err() == nil {
					runtime.Gosched()
				}
			}
			w.Stop()
			wait()
			cancel()
			h.stop()
			if n := received.Load(); n != events {
				t.Fatalf("the consumers %v received %d events, want %d", ways, n, events)
			}
		}
	})
}

// TestSignalTakenByAnother: a consumer has parked the cursor but not released the replay, and the
// writer's signal goes to another consumer. The first one must still receive the event, without
// waiting for the next. WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestSignalTakenByAnother(t *testing.T) {
	for _, way := range []string{"Next", "Ready", "Chan"} {
		t.Run(way, func(t *testing.T) {
			h, w := inReplay(t) // the test is the dispatcher, which would have to wait for the lock
			inner := w.inner
			var received atomic.Int64
			ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, errors.New("timed out waiting for an event"))
			defer cancel()
			wait := share(ctx, t, w, &received, way)
			// This window lasts only nanoseconds. But a mutex is handed over in FIFO order once a
			// goroutine has waited a millisecond for it, so other goroutines hold the lock that
			// long, and one of them gets it just as the consumer is about to release the replay.
			times := long(30)
			intercepted, want := 0, int64(0) // used with the lock held
			hold := func() (more bool) {
				inner.mu.Lock()
				defer inner.mu.Unlock()
				for end := time.Now().Add(time.Millisecond); time.Now().Before(end); runtime.Gosched() {
					if intercepted == times || !inner.replaying().cursor.parked.Load() || received.Load() < want {
						continue
					}
					at := inner.flags.has(replayInUse)
					h.put("a")
					want++
					if at {
						<-inner.extra.wake // as the other consumer does
						intercepted++
					}
				}
				return ctx.Err() == nil && (intercepted < times || received.Load() < want)
			}
			var holders sync.WaitGroup
			for range 3 {
				holders.Go(func() {
					for hold() {
					}
				})
			}
			holders.Wait()
			w.Stop()
			wait()
			if intercepted < times || received.Load() != want {
				t.Errorf("intercepted %d signals and received %d events, want at least %d and exactly %d", intercepted, received.Load(), times, want)
			}
		})
	}
}
