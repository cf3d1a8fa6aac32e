package fanout

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// faults are the ways in which a snapshot function can fail while its watcher is being closed. They
// occur after the last entry, once release is closed.
var faults = map[string]func(s *scripted, begun, release chan struct{}){
	"Snapshot.Next panics": func(s *scripted, begun, release chan struct{}) {
		s.next = func(int) {
			close(begun)
			<-release
			panic("boom")
		}
	},
	"Snapshot.Close panics": func(s *scripted, begun, release chan struct{}) {
		s.next = func(int) {
			close(begun)
			<-release
		}
		s.close = func() { panic("boom") }
	},
	"the goroutine ends": func(s *scripted, begun, release chan struct{}) {
		s.next = func(int) {
			close(begun)
			<-release
			runtime.Goexit()
		}
	},
}

// TestFirstErrorWins: a read that fails after the watcher has closed does not change its error,
// unless the dispatcher closed it with part of the state still unread.
func TestFirstErrorWins(t *testing.T) {
	for name, fault := range faults {
		fails := func(t *testing.T, end func(s *scripted), want error) {
			s := newScripted(t, 0)
			begun, release := make(chan struct{}), make(chan struct{})
			fault(s, begun, release)
			done := make(chan struct{})
			go func() {
				defer close(done)
				s.w.TryNext()
			}()
			wait.Receive(t, "the watcher reads its snapshot", begun)
			end(s)
			if err := s.w.Err(); err != ErrClosed {
				t.Errorf("Err() = %v, want ErrClosed", err)
			}
			close(release)
			wait.Receive(t, "TryNext returns", done)
			if err := s.w.Err(); !errors.Is(err, want) {
				t.Errorf("Err changed to %v, want %v", err, want)
			}
			if s.closed.Load() != 1 || s.registry.Stats().Cancelled != 0 {
				t.Errorf("the snapshot was closed %d times and Stats() = %+v; want once, and Cancelled 0", s.closed.Load(), s.registry.Stats())
			}
			s.wantLen(t, 0)
		}
		t.Run(name+", stopped", func(t *testing.T) {
			fails(t, func(s *scripted) { s.w.Stop() }, ErrClosed)
		})
		t.Run(name+", without its dispatcher", func(t *testing.T) {
			fails(t, func(s *scripted) { s.stop() }, ErrSnapshot)
		})
	}
	t.Run("it had lagged, stopped", func(t *testing.T) {
		h := newHarness(t, 4, RegistryOptions{})
		h.put("a")
		w := h.watchKey(t, "a", FromRevision(1), WithPolicy(Cancel))
		c := readHistory(w)
		w.Stop()
		w.inner.releaseReplay(c, laggedFrom(1))
		if w.Err() != ErrClosed || h.registry.Stats().Cancelled != 0 {
			t.Errorf("Err() = %v and Stats() = %+v; want ErrClosed, and Cancelled 0", w.Err(), h.registry.Stats())
		}
		h.wantLen(t, 0)
	})
}

// TestFirstErrorWinsHammer: a watcher is ended while reading its snapshot fails. The first of the
// two errors stays.
func TestFirstErrorWinsHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		cause := errors.New("gone")
		h := newHarness(t, 4, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			return Snapshot{Next: func() *Event { panic("boom") }}, nil
		}})
		for round := range 2000 {
			ctx, cancel := context.WithCancelCause(t.Context())
			w, err := h.registry.WatchKey(ctx, "a", WithInitial())
			if err != nil {
				t.Fatal(err)
			}
			done := make(chan struct{})
			go func() {
				defer close(done)
				w.TryNext()
			}()
			if round%2 == 0 {
				w.Stop()
			} else {
				cancel(cause)
			}
			why := w.Err()
			for ; why == nil; why = w.Err() {
				runtime.Gosched()
			}
			<-done
			w.Stop()
			if w.Err() != why {
				t.Fatalf("Err changed from %v to %v", why, w.Err())
			}
			cancel(nil)
		}
		h.registry.waitEmpty(t)
		h.wantLen(t, 0)
	})
}

// TestContextEndsDespiteSlowSnapshotClose: the end of a context ends all its watchers at once, even
// if the snapshot of one takes long to close.
func TestContextEndsDespiteSlowSnapshotClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		h := newHarness(t, 4, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			return Snapshot{Next: func() *Event { return nil }, Close: func() { <-release }}, nil
		}})
		ctx, cancel := context.WithCancel(t.Context())
		var watchers [8]*Watcher
		for i := range watchers {
			var err error
			if watchers[i], err = h.registry.WatchKey(ctx, "a", WithInitial()); err != nil {
				t.Fatal(err)
			}
		}
		cancel()
		synctest.Wait()
		for _, w := range watchers {
			if !errors.Is(w.Err(), context.Canceled) {
				t.Errorf("Err() = %v while a snapshot is being closed, want context.Canceled", w.Err())
			}
		}
		close(release)
	})
}

// TestReadyAfterClose: when a watcher has ended, Ready has a value after every TryNext, even if
// that returned an event.
func TestReadyAfterClose(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		w := h.watchKey(t, "a")
		ready := w.Ready()
		h.put("a", "a")
		synctest.Wait()
		<-ready
		h.stop()
		if _, ok := w.TryNext(); !ok {
			t.Fatal("TryNext returned no event after the dispatcher stopped")
		}
		select {
		case <-ready:
		default:
			t.Error("Ready was not signaled after the dispatcher stopped")
		}
	})
}

// waitEmpty waits until no watcher is registered. It is for watchers that end in goroutines of the
// runtime.
func (r *Registry) waitEmpty(t rapid.TB) {
	t.Helper()
	for end := time.Now().Add(hangTimeout); r.Len() > 0; runtime.Gosched() {
		if time.Now().After(end) {
			t.Fatalf("%d watchers are still registered", r.Len())
		}
		runtime.GC()
	}
}

// TestAbandonedWatchers: an unreachable watcher is removed, even if it was used and has events, and
// with or without a context.
func TestAbandonedWatchers(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{}).run(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	func() {
		for i := range 100 {
			w, err := h.registry.Watch(ctx, []string{"a", "*", ">", fmt.Sprint(i)}[i%4])
			if err != nil {
				t.Fatal(err)
			}
			w.Ready()
			h.put("a")
			if i%4 < 3 {
				if e, err := w.Next(wait.Bounded(t)); err != nil || e.Revision != h.revision {
					t.Fatalf("Next() = %+v, %v; want revision %d", e, err, h.revision)
				}
			}
			h.watchKey(t, "a")
		}
	}()
	h.registry.waitEmpty(t)
	h.wantLen(t, 0)
	h.put("a")
}

// TestAwaitedWatcherStays: a waiting consumer keeps its watcher alive, even if nothing else refers
// to the watcher.
func TestAwaitedWatcherStays(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{}).run(t)
	got, ended := make(chan uint64), make(chan struct{}, 2)
	go func() {
		for e := range h.watchKey(t, "a").Events() {
			got <- e.Revision
			if e.Revision == 3 {
				break
			}
		}
		ended <- struct{}{}
	}()
	go func() {
		w := h.watchKey(t, "b")
		_, _ = w.Next(context.Background())
		ended <- struct{}{}
	}()
	for h.registry.Len() < 2 {
		runtime.Gosched()
	}
	h.watchKey(t, "c") // when it has ended, the garbage collector has run
	for want := uint64(1); want <= 3; want++ {
		h.awaitCollection(t, 2)
		h.put("a")
		if revision := wait.Receive(t, "the waiting consumer gets the event", got); revision != want {
			t.Fatalf("received revision %d, want %d", revision, want)
		}
		h.watchKey(t, "c")
	}
	h.put("b")
	wait.Receive(t, "a consumer returns", ended)
	wait.Receive(t, "the other consumer returns", ended)
	h.registry.waitEmpty(t)
}

// awaitCollection runs the garbage collector until only that many watchers are left, and once more.
func (h *harness) awaitCollection(t *testing.T, left int) {
	t.Helper()
	wait.Eventually(t, "unreachable watchers are collected", func() bool {
		runtime.GC()
		return h.registry.Len() <= left
	})
	runtime.GC()
	if n := h.registry.Len(); n != left {
		t.Fatalf("%d watchers are registered, want %d: one was collected while in use", n, left)
	}
}

// TestMatchesAreForgotten: the dispatcher keeps no watcher alive that an earlier event matched,
// even if later events match fewer.
func TestMatchesAreForgotten(t *testing.T) {
	h := newHarness(t, 64, RegistryOptions{})
	for _, pattern := range []string{"a.*", "a.*", "a.*", "b.*"} {
		w := h.watch(t, pattern)
		defer w.Stop() // otherwise the garbage collector may stop it, and nothing matches
	}
	h.dispatcher.deliver([]*Event{change("a.b", 1), change("b.b", 2)})
	for _, w := range h.dispatcher.matches[:cap(h.dispatcher.matches)] {
		if w != nil {
			t.Fatalf("a watcher of %s is still referenced", w.filter)
		}
	}
}

// TestIdleDispatcherPinsNothing: the dispatcher keeps no event alive that the ring has evicted and
// all watchers have received, even if its later reads are smaller.
func TestIdleDispatcherPinsNothing(t *testing.T) {
	const slots = 4
	h := newHarness(t, slots, RegistryOptions{}).run(t)
	w := h.watch(t, ">")
	defer w.Stop()
	var gone [slots]weak.Pointer[Event]
	receive := func(n int) {
		for range n {
			if _, err := w.Next(wait.Bounded(t)); err != nil {
				t.Fatal(err)
			}
		}
	}
	for i := range gone {
		h.revision++
		e := change("a", h.revision)
		gone[i] = weak.Make(e)
		h.ring.Push(e)
	}
	h.ring.Flush()
	receive(slots)
	for range slots {
		h.put("a")
		receive(1)
	}
	for end := time.Now().Add(hangTimeout); ; runtime.Gosched() {
		runtime.GC()
		held := 0
		for _, p := range gone {
			if p.Value() != nil {
				held++
			}
		}
		if held == 0 {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d of %d events are still held", held, slots)
		}
	}
}

// TestAbandonedWatcherInSynctest: the process dies if a finalizer touches a channel of the bubble.
func TestAbandonedWatcherInSynctest(t *testing.T) {
	var abandoned []weak.Pointer[watcher]
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		h := newHarness(t, 64, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
			return Snapshot{Next: func() *Event { return nil }, Close: func() { close(released) }}, nil
		}}).run(t)
		selecting, unread := h.watch(t, "a"), h.watch(t, "a", WithInitial())
		selecting.Ready()
		h.stop()
		drain(selecting)
		abandoned = append(abandoned, weak.Make(selecting.inner), weak.Make(unread.inner))
	})
	wait.Eventually(t, "the watchers are collected", func() bool {
		runtime.GC()
		return abandoned[0].Value() == nil && abandoned[1].Value() == nil
	})
}

func TestEndedWatcherIsStale(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		stopped, canceled, closed := h.watch(t, "a"), h.watch(t, "a", WithBuffer(1), WithPolicy(Cancel)), h.watch(t, "a")
		stopped.Stop()
		h.put("a", "a")
		if err := closed.Stale(); err != nil {
			t.Errorf("an open watcher is stale: %v", err)
		}
		h.stop()
		for w, want := range map[*Watcher]error{stopped: ErrClosed, canceled: ErrLagged, closed: ErrClosed, new(Watcher): ErrClosed} {
			if err := w.Stale(); !errors.Is(err, want) {
				t.Errorf("Stale = %v, want %v", err, want)
			}
		}
	})
}
