package fanout

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestNextWaits(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		var got *Event
		var err error
		next := func(ctx context.Context) { got, err = w.Next(ctx) }
		go next(t.Context())
		synctest.Wait()
		h.put("b")
		synctest.Wait()
		if got != nil || err != nil {
			t.Fatalf("Next returned %+v, %v before its key changed", got, err)
		}
		h.put("a")
		synctest.Wait()
		if got == nil || got.Revision != 2 || err != nil {
			t.Fatalf("Next() = %+v, %v; want revision 2", got, err)
		}

		enough := errors.New("enough")
		ctx, cancel := context.WithCancelCause(t.Context())
		go next(ctx)
		synctest.Wait()
		cancel(enough)
		synctest.Wait()
		if got != nil || !errors.Is(err, enough) {
			t.Fatalf("Next() = %+v, %v; want the cause of its context", got, err)
		}
		if w.Err() != nil {
			t.Fatalf("canceling a call of Next ended the watcher: %v", w.Err())
		}
		h.put("a")
		wantDrain(t, w, 3)
	})
}

func TestTryNextDoesNotWait(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		if e, ok := w.TryNext(); ok {
			t.Fatalf("TryNext() = %+v, want no event", e)
		}
		h.put("a", "a")
		wantDrain(t, w, 1, 2)
	})
}

// TestReady: the channel has a value whenever TryNext would return an event, and at the end.
func TestReady(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		h.put("a")
		synctest.Wait()
		ready := w.Ready() // there is an event already
		for revision := 1; revision <= 5; revision++ {
			<-ready
			wantDrain(t, w, revision)
			if w.Ready() != ready {
				t.Fatal("a second call of Ready returned a different channel")
			}
			h.put("a")
			synctest.Wait()
		}
		w.Stop()
		<-ready
		if e, ok := w.TryNext(); ok || w.Err() == nil {
			t.Fatalf("after Stop, TryNext() = %+v and Err() = %v; want no event and an error", e, w.Err())
		}
		<-w.Ready() // also for consumers that call Ready after the end
	})
}

// TestReadyShowsLoss: the channel also has a value for a Lagged event without a later event.
func TestReadyShowsLoss(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watch(t, ">", WithBuffer(2))
		ready := w.Ready()
		h.putBatch("a", "b", "c") // does not fit into the buffer
		<-ready
		wantDrain(t, w, -1, -1)
	})
}

func TestEvents(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		h.put("a", "a", "a")
		var got []*Event
		for e := range w.Events() {
			got = append(got, e)
			if len(got) == 2 {
				break
			}
		}
		wantEvents(t, got, 1, 2)
		got = nil
		for e := range w.Events() { // a loop can be continued by another one
			got = append(got, e)
			w.Stop()
			w.Stop()
			h.put("a")
			synctest.Wait()
		}
		wantEvents(t, got, 3)
		if !errors.Is(w.Err(), ErrClosed) {
			t.Fatalf("Err is %v, want ErrClosed", w.Err())
		}
		h.wantLen(t, 0)
	})
}

// TestConsumerPanics: a panic in a consumer's loop does not affect other consumers, and after
// recover the watcher can be used again.
func TestConsumerPanics(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		other, panics := h.watchKey(t, "a"), h.watchKey(t, "a")
		h.put("a", "a")
		func() {
			defer func() {
				if recover() == nil {
					t.Error("the panic does not reach the consumer")
				}
			}()
			for e := range panics.Events() {
				panic(e)
			}
		}()
		h.put("a")
		wantDrain(t, other, 1, 2, 3)
		wantDrain(t, panics, 2, 3)
		panics.Stop()
		h.wantLen(t, 1)
	})
}

// TestStopDiscards: after Stop nothing can be received.
func TestStopDiscards(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		h.put("a", "a")
		synctest.Wait()
		w.Stop()
		wantDrain(t, w)
		if e, err := w.Next(t.Context()); e != nil || !errors.Is(err, ErrClosed) {
			t.Fatalf("Next() = %+v, %v; want ErrClosed", e, err)
		}
		h.put("a")
		wantDrain(t, w)
		if s := h.registry.Stats(); s.Matched != 2 || s.Events != 2 {
			t.Fatalf("Stats are %+v, want 2 matched of 2 events", s)
		}
	})
}

// TestConsumersForwardTheSignal: a Lagged event and a change come with one signal, and each of two
// consumers receives one of them.
func TestConsumersForwardTheSignal(t *testing.T) {
	bubble(t, 2, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		got := make(chan *Event, 2)
		for range cap(got) {
			go func() {
				if e, err := w.Next(t.Context()); err == nil {
					got <- e
				}
			}()
		}
		synctest.Wait()
		h.put("b", "b", "b", "a")
		synctest.Wait()
		if len(got) != cap(got) {
			t.Errorf("%d of %d consumers received an event, want all", len(got), cap(got))
		}
		w.Stop()
	})
}

// TestReadyAndNextShareEvents: a consumer in Next and one that uses Ready share the events.
// Whichever receives the signal, the other one is woken for what is left.
func TestReadyAndNextShareEvents(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		defer w.Stop()
		next := func(times int) {
			for range times {
				if _, err := w.Next(t.Context()); err != nil {
					t.Error(err)
				}
			}
		}
		wantReady := func(when string) {
			t.Helper()
			synctest.Wait()
			select {
			case <-w.Ready():
			default:
				t.Errorf("the consumer that uses Ready is not woken for an event %s", when)
			}
			wantEvents(t, drain(w), int(h.revision))
		}
		go next(1)
		synctest.Wait()
		ready := w.Ready()
		h.put("a", "a")
		synctest.Wait()
		if len(ready) == 0 {
			t.Error("no consumer is woken for the second event")
		}
		wantReady("beside an event for Next")

		h.put("a") // sends a signal that no consumer has received yet
		synctest.Wait()
		go next(2)
		synctest.Wait() // the second Next has received the signal and found nothing
		h.put("a")
		synctest.Wait()
		h.put("a")
		synctest.Wait()
		if len(ready) == 0 {
			t.Error("no consumer is woken for the event after Next has returned")
		}
		wantReady("after Next has received its signal")
	})
}

// TestWaitingConsumerIsNotifiedOfLoss: a waiting consumer is woken for a loss, even if no event for
// it follows.
func TestWaitingConsumerIsNotifiedOfLoss(t *testing.T) {
	bubble(t, 2, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		var got *Event
		go func() { got, _ = w.Next(t.Context()) }()
		synctest.Wait()
		h.put("b", "b", "b", "b", "b")
		synctest.Wait()
		if !same(got, lagged(1, 3)) {
			t.Errorf("the consumer got %+v, want the marker of 1..3", got)
		}
		w.Stop()
	})
}

// TestStopWakesEveryConsumer: several consumers may wait for one watcher.
func TestStopWakesEveryConsumer(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		const consumers = 5
		got, ends := make(chan *Event, consumers), make(chan error, consumers)
		for range consumers {
			go func() {
				for {
					e, err := w.Next(t.Context())
					if err != nil {
						ends <- err
						return
					}
					got <- e
				}
			}()
		}
		synctest.Wait()
		h.put("a", "a", "a", "a")
		synctest.Wait()
		if len(got) != 4 {
			t.Fatalf("%d of 4 events were received", len(got))
		}
		w.Stop()
		synctest.Wait()
		if len(ends) != consumers {
			t.Fatalf("%d of %d consumers returned after Stop, want all", len(ends), consumers)
		}
		for range consumers {
			if err := <-ends; !errors.Is(err, ErrClosed) {
				t.Fatalf("a consumer got %v, want ErrClosed", err)
			}
		}
	})
}

// TestNextHonorsContext: Next returns when its context has ended, even if there are always events.
func TestNextHonorsContext(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		h.put("a")
		synctest.Wait()
		cause := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(cause)
		if e, err := w.Next(ctx); err != cause {
			t.Errorf("Next() = %v, %v; want the context's cause", e, err)
		}
		wantEvents(t, drain(w), 1)
	})
}

// TestZeroWatcher: a zero Watcher has ended, and its error says how to get one.
func TestZeroWatcher(t *testing.T) {
	w := new(Watcher)
	_, err := w.Next(t.Context())
	for _, err := range []error{err, w.Err()} {
		if !errors.Is(err, ErrClosed) || !strings.Contains(err.Error(), "Registry.Watch") {
			t.Errorf("got %v, want an ErrClosed that mentions Registry.Watch", err)
		}
	}
	if e, ok := w.TryNext(); ok {
		t.Errorf("TryNext() = %+v, want no event", e)
	}
	for e := range w.Events() {
		t.Errorf("Events yielded %+v, want no event", e)
	}
	for e := range w.Chan() {
		t.Errorf("Chan delivered %+v, want no event", e)
	}
	<-w.Ready()
	if w.Start() != 0 || w.Dropped() != 0 {
		t.Errorf("Start() = %d and Dropped() = %d, want 0 and 0", w.Start(), w.Dropped())
	}
	w.Stop()
}

// TestChan: the channel delivers every event in order, with losses in their place. Chan always
// returns the same channel. It is closed when the dispatcher has ended and all buffered events were
// received.
func TestChan(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a", WithBuffer(2))
		ch := w.Chan()
		if w.Chan() != ch {
			t.Fatal("a second call of Chan returned a different channel")
		}
		h.put("a")
		if e := <-ch; e.Revision != 1 {
			t.Fatalf("received %+v, want revision 1", e)
		}
		for range 5 { // the goroutine has one, the buffer two
			h.put("a")
			synctest.Wait()
		}
		h.stop()
		var got []*Event
		for e := range ch {
			got = append(got, e)
		}
		wantEvents(t, got, 2, 3, 4, -5, -6)
		if !errors.Is(w.Err(), ErrClosed) {
			t.Fatalf("Err() = %v, want ErrClosed", w.Err())
		}
	})
}

// TestChanStop: after Stop nothing more is received and the goroutine has ended, whatever it was
// doing. Stop may be called within the loop, twice, and before the first event.
func TestChanStop(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		stopped := func(ch <-chan *Event) {
			t.Helper()
			select {
			case e, ok := <-ch:
				if ok {
					t.Fatalf("received revision %d after Stop", e.Revision)
				}
			default:
				t.Fatal("the channel is open after Stop")
			}
		}
		waiting := h.watchKey(t, "a")
		ch := waiting.Chan()
		synctest.Wait()
		waiting.Stop()
		stopped(ch)
		waiting.Stop()
		stopped(waiting.Chan())

		handing := h.watchKey(t, "a")
		ch = handing.Chan()
		h.put("a", "a")
		synctest.Wait()
		handing.Stop()
		stopped(ch)

		inside := h.watchKey(t, "a")
		h.put("a", "a", "a")
		n := 0
		for range inside.Chan() {
			n++
			inside.Stop()
		}
		if n != 1 {
			t.Fatalf("received %d events, want 1: Stop was called after the first", n)
		}

		late := h.watchKey(t, "a")
		late.Stop()
		if _, ok := <-late.Chan(); ok {
			t.Fatal("received an event from a stopped watcher")
		}
	})
}

// TestChanStoppedFirst: an event that the goroutine took before Stop is not sent afterwards, even
// if there is a receiver. This matters while the goroutine reads a snapshot, because Stop does not
// wait for it then.
func TestChanStoppedFirst(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		for range 64 { // a single select would choose at random
			w := h.watchKey(t, "a")
			h.put("a")
			a := &adapter{events: make(chan *Event), stopped: make(chan struct{}), done: make(chan struct{})}
			received := make(chan bool, 1)
			go func() {
				_, ok := <-a.events
				received <- ok
			}()
			synctest.Wait()
			close(a.stopped) // as Stop does while the goroutine has the event
			a.run(w, w.inner)
			if <-received {
				t.Fatal("received an event after Stop")
			}
			w.Stop()
		}
	})
}

// TestChanContext: the end of the watcher's context closes the channel, even if no consumer
// receives.
func TestChanContext(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		cause := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		w, err := h.registry.Watch(ctx, ">")
		if err != nil {
			t.Fatal(err)
		}
		ch := w.Chan()
		h.put("a", "a", "a")
		synctest.Wait()
		cancel(cause)
		synctest.Wait() // TestMain checks that no goroutine is left
		if _, ok := <-ch; ok {
			t.Fatal("received an event after the context was canceled")
		}
		if !errors.Is(w.Err(), cause) {
			t.Fatalf("Err is %v, want the cause", w.Err())
		}
	})
}

// TestChanContextEndsAfterClose: the context still stops the goroutine if the watcher closed
// earlier with events that nobody receives.
func TestChanContextEndsAfterClose(t *testing.T) {
	ends := map[string]struct {
		end  func(h *harness)
		want error
	}{
		"with its dispatcher": {(*harness).stop, ErrClosed},
		"because it lagged":   {func(h *harness) { h.put("a", "a", "a", "a") }, ErrLagged},
	}
	for name, c := range ends {
		t.Run(name, func(t *testing.T) {
			bubble(t, 64, func(t *testing.T, h *harness) {
				ctx, cancel := context.WithCancel(t.Context())
				w, err := h.registry.WatchKey(ctx, "a", WithBuffer(2), WithPolicy(Cancel))
				if err != nil {
					t.Fatal(err)
				}
				ch := w.Chan()
				h.put("a", "a")
				synctest.Wait()
				c.end(h)
				synctest.Wait()
				if !errors.Is(w.Err(), c.want) {
					t.Fatalf("Err is %v, want %v", w.Err(), c.want)
				}
				cancel()
				synctest.Wait()
				if _, ok := <-ch; ok {
					t.Error("received an event after the context was canceled")
				}
				if !errors.Is(w.Err(), c.want) {
					t.Errorf("Err changed to %v, want %v", w.Err(), c.want)
				}
				h.wantLen(t, 0)
				w.Stop()
			})
		})
	}
}

// TestChanStopDuringReplay: Stop also waits for the goroutine while it reads history, which runs no
// user code that could be waiting for Stop.
func TestChanStopDuringReplay(t *testing.T) {
	h := newHarness(t, DefaultSlots, RegistryOptions{}).run(t)
	for range 30_000 {
		h.put("b")
	}
	for range 300 {
		w := h.watchKey(t, "a", FromRevision(1))
		w.Chan()
		for begun := false; !begun; runtime.Gosched() {
			w.inner.mu.Lock()
			begun = w.inner.flags.has(replayInUse) || w.inner.replaying() == nil // or it has read everything
			w.inner.mu.Unlock()
		}
		w.Stop()
		select {
		case <-w.inner.extra.adapter.done:
		default:
			t.Fatal("the goroutine of Chan is still running after Stop")
		}
	}
}

// TestChanStopHammer: Stop is called while a consumer receives and a writer publishes at full
// speed.
func TestChanStopHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		h := newHarness(t, 64, RegistryOptions{}).run(t)
		defer h.keepPutting("a")()
		for round := range 1000 {
			w := h.watchKey(t, "a")
			ch := w.Chan()
			for range round % 3 {
				wait.Receive(t, "Chan delivers an event", ch)
			}
			var receiver sync.WaitGroup
			receiver.Go(func() {
				for range ch {
				}
			})
			w.Stop()
			if e, ok := <-ch; ok {
				t.Fatalf("received revision %d after Stop", e.Revision)
			}
			receiver.Wait()
		}
	})
}
