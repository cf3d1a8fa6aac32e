package fanout

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// scripted is a snapshot at revision 1 whose functions do what the test needs.
type scripted struct {
	*harness
	w       *Watcher
	entries int
	next    func(entry int) // called before an entry is returned, from 1; entries+1 is the end
	close   func()

	read   int          // not atomic, so that the race detector finds concurrent calls
	closed atomic.Int64 // number of calls
}

func newScripted(t *testing.T, entries int) *scripted {
	s := &scripted{entries: entries, next: func(int) {}, close: func() {}}
	s.harness = newHarness(t, 64, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
		return Snapshot{Revision: 1, Next: s.entry, Close: func() {
			s.closed.Add(1)
			s.close()
		}}, nil
	}})
	s.run(t)
	s.put("a")
	s.w = s.watchKey(t, "a", WithInitial())
	return s
}

func (s *scripted) entry() *Event {
	s.read++
	s.next(s.read)
	if s.read > s.entries {
		return nil
	}
	return change("a", 1)
}

// consumers are the ways to receive. Each receives up to most events, or until the watcher ends.
var consumers = map[string]func(w *Watcher, most int) (events []*Event){
	"Next": func(w *Watcher, most int) (events []*Event) {
		for len(events) < most {
			e, err := w.Next(context.Background())
			if err != nil {
				break
			}
			events = append(events, e)
		}
		return events
	},
	"TryNext": func(w *Watcher, most int) (events []*Event) {
		for len(events) < most {
			if e, ok := w.TryNext(); ok {
				events = append(events, e)
			} else if w.Err() != nil {
				break
			}
			runtime.Gosched()
		}
		return events
	},
	"Chan": func(w *Watcher, most int) (events []*Event) {
		for len(events) < most {
			e, ok := <-w.Chan()
			if !ok {
				break
			}
			events = append(events, e)
		}
		return events
	},
}

// finishes fails the test if f does not return.
func finishes[T any](t *testing.T, f func() T) (result T) {
	t.Helper()
	done := make(chan T, 1)
	go func() { done <- f() }()
	select {
	case result = <-done:
	case <-time.After(hangTimeout):
		t.Fatal("the call did not return")
	}
	return result
}

// TestSnapshotCallsItsWatcher: every method of the watcher can be called while an entry is read.
// Receiving returns an error. Afterwards the watcher works as before.
func TestSnapshotCallsItsWatcher(t *testing.T) {
	for name, consume := range consumers {
		t.Run(name, func(t *testing.T) {
			s := newScripted(t, 3)
			calls := func() {
				if e, ok := s.w.TryNext(); ok {
					t.Errorf("TryNext() = %+v inside the snapshot, want no event", e)
				}
				if e, err := s.w.Next(context.Background()); !errors.Is(err, ErrWithinSnapshot) {
					t.Errorf("Next() = %+v, %v; want ErrWithinSnapshot", e, err)
				}
				if err := s.w.Err(); err != nil {
					t.Errorf("Err() = %v, want nil", err)
				}
				if s.w.Dropped() != 0 || s.w.Start() != 1 {
					t.Errorf("Dropped() = %d and Start() = %d, want 0 and 1", s.w.Dropped(), s.w.Start())
				}
				if n := s.registry.Stats().Watchers; n != 1 || len(s.registry.Slowest(9)) != 1 || s.registry.Len() != 1 {
					t.Errorf("Stats().Watchers = %d; want 1, as from Slowest and Len", n)
				}
				s.watchKey(t, "b").Stop()
			}
			s.next = func(int) { calls() }
			s.close = calls
			got := finishes(t, func() []*Event {
				state := consume(s.w, 4)
				s.put("a")
				return append(state, consume(s.w, 1)...)
			})
			wantEvents(t, got, 1, 1, 1, 1, 2)
			if got[3].Op != Progress || s.closed.Load() != 1 {
				t.Errorf("the snapshot ended with %v and was closed %d times, want progress and one Close", got[3].Op, s.closed.Load())
			}
			s.w.Stop()
			s.wantLen(t, 0)
		})
	}
}

// TestNextWithinAnotherSnapshot: Next may wait in a function of one snapshot for another watcher
// whose snapshot is not being read.
func TestNextWithinAnotherSnapshot(t *testing.T) {
	s := newScripted(t, 1)
	other := s.watchKey(t, "b")
	s.next = func(entry int) {
		if entry == 1 {
			var writer sync.WaitGroup
			writer.Go(func() { s.put("b") })
			defer writer.Wait()
			if e, err := other.Next(context.Background()); err != nil || e.Revision != 2 {
				t.Errorf("Next() = %+v, %v; want revision 2", e, err)
			}
		}
	}
	wantEvents(t, finishes(t, func() []*Event { return drain(s.w) }), 1, 1)
}

// readHistory makes the caller the consumer that reads the history of w, until it calls
// releaseReplay.
func readHistory(w *Watcher) *replay {
	w.inner.mu.Lock()
	defer w.inner.mu.Unlock()
	w.inner.flags.set(replayInUse, true)
	return w.inner.replaying()
}

// TestNextOutsideSnapshotWaits: Next waits normally if another consumer reads history instead of a
// snapshot, or if the caller is not in a function of a snapshot. Here it waits until its context
// ends.
func TestNextOutsideSnapshotWaits(t *testing.T) {
	cause := errors.New("gone")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)
	t.Run("for history", func(t *testing.T) {
		s := newScripted(t, 1)
		other := s.watchKey(t, "b", FromRevision(1))
		c := readHistory(other)
		s.next = func(int) {
			if _, err := other.Next(ctx); err != cause {
				t.Errorf("Next() = %v, want the context's cause", err)
			}
		}
		wantEvents(t, finishes(t, func() []*Event { return drain(s.w) }), 1, 1)
		other.inner.releaseReplay(c, nil)
	})
	t.Run("in RegistryOptions.Snapshot", func(t *testing.T) {
		begun, release := make(chan struct{}), make(chan struct{})
		var first *Watcher
		h := newHarness(t, 4, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			if first != nil {
				if _, err := first.Next(ctx); err != cause {
					t.Errorf("Next() = %v, want the context's cause", err)
				}
			}
			return Snapshot{Next: func() *Event {
				close(begun)
				<-release
				return nil
			}}, nil
		}})
		first = h.watchKey(t, "a", WithInitial())
		var reader sync.WaitGroup
		reader.Go(func() { first.TryNext() })
		wait.Receive(t, "the watcher reads its snapshot", begun)
		h.watchKey(t, "a", WithInitial()).Stop()
		close(release)
		reader.Wait()
	})
}

// TestStopWithinSnapshot: any function of a snapshot may stop its watcher, twice, in whichever way
// the consumer receives. Stop returns, and nothing more is received.
func TestStopWithinSnapshot(t *testing.T) {
	for name, consume := range consumers {
		for at, want := range map[string][]int{"first": {}, "second": {1}, "end": {1, 1}, "close": {1, 1}} {
			t.Run(name+", "+at, func(t *testing.T) {
				s := newScripted(t, 2)
				stop := func() {
					s.w.Stop()
					s.w.Stop()
				}
				s.next = func(entry int) {
					if at == map[int]string{1: "first", 2: "second", 3: "end"}[entry] {
						stop()
						if n := s.closed.Load(); n != 0 {
							t.Errorf("the snapshot was closed %d times while it was being read, want 0", n)
						}
					}
				}
				if at == "close" {
					s.close = stop
				}
				wantEvents(t, finishes(t, func() []*Event { return consume(s.w, 9) }), want...)
				if s.w.Err() != ErrClosed {
					t.Errorf("Err() = %v, want ErrClosed", s.w.Err())
				}
				finishes(t, func() any { s.w.Stop(); return nil }) // waits for the goroutine of Chan
				if n := s.closed.Load(); n != 1 {
					t.Errorf("the snapshot was closed %d times, want once", n)
				}
				s.wantLen(t, 0)
			})
		}
	}
}

// TestStopDuringSnapshotRead: an entry that blocks delays only the consumer that reads it, not Stop
// or another consumer whose context ends. The snapshot is closed once it is no longer being read.
func TestStopDuringSnapshotRead(t *testing.T) {
	for name, consume := range consumers {
		t.Run(name, func(t *testing.T) {
			s := newScripted(t, 2)
			begun, release := make(chan struct{}), make(chan struct{})
			s.next = func(entry int) {
				if entry == 2 {
					close(begun)
					<-release
				}
			}
			got := make(chan []*Event, 1)
			go func() { got <- consume(s.w, 9) }()
			wait.Receive(t, "the watcher reads its snapshot", begun)
			ctx, cancel := context.WithCancelCause(t.Context())
			other := make(chan error, 1)
			go func() {
				_, err := s.w.Next(ctx)
				other <- err
			}()
			cause := errors.New("gone")
			cancel(cause)
			if err := finishes(t, func() error { return <-other }); err != cause {
				t.Errorf("another consumer got %v, want the cause of its context", err)
			}
			finishes(t, func() any { s.w.Stop(); return nil })
			if n := s.closed.Load(); n != 0 {
				t.Errorf("the snapshot was closed %d times while it was being read, want 0", n)
			}
			close(release)
			wantEvents(t, finishes(t, func() []*Event { return <-got }), 1)
			finishes(t, func() any {
				for s.closed.Load() == 0 || s.w.inner.flags.has(replayInUse) {
					runtime.Gosched()
				}
				return nil
			})
			if n := s.closed.Load(); n != 1 {
				t.Errorf("the snapshot was closed %d times, want once", n)
			}
		})
	}
}

// TestChanStopDuringSnapshotRead: if a consumer reads the snapshot, Stop still waits for the
// goroutine of Chan that is sending an event.
func TestChanStopDuringSnapshotRead(t *testing.T) {
	for range 200 {
		s := newScripted(t, 2)
		reading, release := make(chan struct{}), make(chan struct{})
		s.next = func(entry int) {
			if entry == 2 {
				close(reading)
				<-release
			}
		}
		ch := s.w.Chan()
		for a := s.w.inner.extra.adapter; !a.sending.Load(); {
			runtime.Gosched() // until the goroutine has the first entry
		}
		var reader sync.WaitGroup
		reader.Go(func() { s.w.TryNext() })
		wait.Receive(t, "the watcher reads its snapshot", reading)
		s.w.Stop()
		e, ok := <-ch
		close(release)
		reader.Wait()
		s.stop()
		if ok {
			t.Fatalf("received revision %d after Stop", e.Revision)
		}
	}
}

// TestNextConsumerIsWoken: a consumer that waits while another reads the snapshot is woken for the
// next event, even if the other one does not receive again.
func TestNextConsumerIsWoken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScripted(t, 2)
		reading, release := make(chan struct{}), make(chan struct{})
		s.next = func(entry int) {
			if entry == 1 {
				close(reading)
				<-release
			}
		}
		var other sync.WaitGroup
		other.Go(func() { wantEvents(t, consumers["TryNext"](s.w, 1), 1) })
		<-reading
		woken := make(chan []*Event, 1)
		other.Go(func() { woken <- consumers["Next"](s.w, 3) })
		synctest.Wait() // until it waits
		close(release)
		synctest.Wait()
		s.put("a")
		wantEvents(t, <-woken, 1, 1, 2)
		other.Wait()
		s.w.Stop()
	})
}

// TestSnapshotPanics: the watcher ends with the right error, in whichever way the consumer was
// receiving. Other watchers are not affected.
func TestSnapshotPanics(t *testing.T) {
	wantPanic := func(t *testing.T, err error, place string) {
		t.Helper()
		var p *PanicError
		if !errors.Is(err, ErrSnapshot) || !errors.As(err, &p) || p.Value != "boom" || !strings.Contains(string(p.Stack), "TestSnapshotPanics") {
			t.Fatalf("got %v, want an ErrSnapshot that wraps a PanicError with the value and the stack", err)
		}
		if text := err.Error(); !strings.Contains(text, place) || !strings.Contains(text, "boom") || strings.Contains(text, "\n") {
			t.Errorf("the error is %q, want one line that mentions %s and boom", text, place)
		}
	}
	for name, consume := range consumers {
		for at, want := range map[string][]int{"Snapshot.Next": {1}, "Snapshot.Close": {1, 1}} {
			t.Run(name+", "+at, func(t *testing.T) {
				s := newScripted(t, 2)
				other := s.watchKey(t, "a")
				if at == "Snapshot.Next" {
					s.next = func(entry int) {
						if entry == 2 {
							panic("boom")
						}
					}
				} else {
					s.close = func() { panic("boom") }
				}
				wantEvents(t, finishes(t, func() []*Event { return consume(s.w, 9) }), want...)
				wantPanic(t, s.w.Err(), at)
				finishes(t, func() any { s.w.Stop(); return nil })
				wantPanic(t, s.w.Err(), at)
				if s.closed.Load() != 1 || s.registry.Stats().Cancelled != 0 {
					t.Errorf("the snapshot was closed %d times and Stats() = %+v; want once, and Cancelled 0", s.closed.Load(), s.registry.Stats())
				}
				s.put("a")
				wantEvents(t, finishes(t, func() []*Event { return consumers["Next"](other, 1) }), 2)
				s.wantLen(t, 1)
			})
		}
	}
	t.Run("Stop", func(t *testing.T) {
		s := newScripted(t, 2)
		s.close = func() { panic("boom") }
		s.w.Stop()
		if s.w.Err() != ErrClosed || s.closed.Load() != 1 {
			t.Errorf("Err() = %v and the snapshot was closed %d times, want ErrClosed and once", s.w.Err(), s.closed.Load())
		}
	})
	t.Run("RegistryOptions.Snapshot", func(t *testing.T) {
		h := newHarness(t, 4, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) { panic("boom") }})
		_, err := h.registry.Watch(t.Context(), ">", WithInitial())
		wantPanic(t, err, "RegistryOptions.Snapshot")
		h.wantLen(t, 0)
	})
	t.Run("the goroutine ends", func(t *testing.T) {
		s := newScripted(t, 2)
		s.next = func(int) { runtime.Goexit() }
		var consumer sync.WaitGroup
		consumer.Add(1)
		go func() {
			defer consumer.Done()
			s.w.TryNext()
		}()
		consumer.Wait()
		_, err := s.w.Next(t.Context())
		if !errors.Is(err, ErrSnapshot) || s.closed.Load() != 1 {
			t.Errorf("Next() = %v and the snapshot was closed %d times, want ErrSnapshot and once", err, s.closed.Load())
		}
		s.wantLen(t, 0)
	})
}

// TestStopSnapshotHammer stops watchers at every stage of reading their snapshot, while two
// consumers and a writer are active. Next and Close never run at the same time, and Close is called
// once. With Chan nothing is received after Stop.
func TestStopSnapshotHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const entries = 5
		var opened, closed, at atomic.Int64 // at: number of the entry that is being read
		h := newHarness(t, 64, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			opened.Add(1)
			read := 0            // by one goroutine at a time, which the race detector checks
			var busy atomic.Bool // until Close, or forever
			return Snapshot{Next: func() *Event {
				if !busy.CompareAndSwap(false, true) {
					t.Error("the snapshot's Next was called concurrently or after Close")
				}
				defer busy.Store(false)
				read++
				at.Add(1)
				for range 3 {
					runtime.Gosched()
				}
				if read > entries {
					return nil
				}
				return change("a", 1)
			}, Close: func() {
				if !busy.CompareAndSwap(false, true) {
					t.Error("the snapshot was closed twice, or while it was being read")
				}
				closed.Add(1)
			}}, nil
		}}).run(t)
		defer h.keepPutting("a")()
		for round := range 500 {
			at.Store(0)
			w := h.watchKey(t, "a", WithInitial())
			var consumers sync.WaitGroup
			consumers.Go(func() {
				if round%2 == 0 {
					for range w.Events() {
					}
					return
				}
				for range w.Chan() {
				}
			})
			consumers.Go(func() {
				for w.Err() == nil {
					w.TryNext()
					runtime.Gosched()
				}
			})
			for target := rand.Int64N(entries + 2); at.Load() < target; {
				runtime.Gosched()
			}
			w.Stop()
			if round%2 > 0 {
				if e, ok := <-w.Chan(); ok {
					t.Errorf("received %+v after Stop", e)
				}
			}
			consumers.Wait()
		}
		if opened.Load() != closed.Load() {
			t.Errorf("%d snapshots were opened, but %d were closed", opened.Load(), closed.Load())
		}
		h.wantLen(t, 0)
	})
}
