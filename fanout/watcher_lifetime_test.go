package fanout

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"
	"weak"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// waitEmpty waits until no watcher is registered. It is for watchers that end in goroutines of the
// runtime.
func (r *Registry) waitEmpty(t rapid.TB) {
	t.Helper()
	for end := time.Now().Add(patience); r.Len() > 0; runtime.Gosched() {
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
				if e, err := w.Next(t.Context()); err != nil || e.Revision != h.revision {
					t.Fatalf("Next gave %+v, %v", e, err)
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
		if revision := <-got; revision != want {
			t.Fatalf("received revision %d, want %d", revision, want)
		}
		h.watchKey(t, "c")
	}
	h.put("b")
	<-ended
	<-ended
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
		t.Fatalf("%d watchers are registered, want %d: one was taken from its consumer", n, left)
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
			t.Fatalf("a watcher of %s is still referred to", w.filter)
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
			if _, err := w.Next(t.Context()); err != nil {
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
	for end := time.Now().Add(patience); ; runtime.Gosched() {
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
