package fanout

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"pgregory.net/rapid"
)

// No test may leave a goroutine behind.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// long returns a test's number of iterations: times if WATCHCAST_TEST_LONG is set, and otherwise a
// tenth.
func long(times int) int {
	if os.Getenv("WATCHCAST_TEST_LONG") == "" {
		return times / 10
	}
	return times
}

// testT is the part of testing.T that the harness needs. Property tests also implement it.
type testT interface {
	rapid.TB
	Cleanup(func())
}

// harness is a ring with a registry and a dispatcher.
//
// In a synctest bubble, synctest.Wait returns when the dispatcher has delivered everything and is
// parked. The dispatcher must not spin there, because time does not pass while it does.
type harness struct {
	ring       *Ring
	registry   *Registry
	dispatcher *Dispatcher
	revision   uint64

	cancel context.CancelCauseFunc
	ended  chan struct{}
	err    error // of Run
}

var errOwnerStopped = errors.New("the owner stops the dispatcher")

func newHarness(t testT, slots int, o RegistryOptions) *harness {
	t.Helper()
	h := &harness{ring: newTestRing(t, slots), registry: newTestRegistry(t, o)}
	h.newDispatcher(t, DispatcherOptions{Spin: -1})
	return h
}

func newTestRegistry(t rapid.TB, o RegistryOptions) *Registry {
	t.Helper()
	r, err := NewRegistry(o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// newDispatcher creates the harness's dispatcher.
func (h *harness) newDispatcher(t testT, o DispatcherOptions) {
	t.Helper()
	var err error
	if h.dispatcher, err = NewDispatcher(h.ring, h.registry, o); err != nil {
		t.Fatal(err)
	}
}

// run starts the dispatcher, which ends with the test at the latest.
func (h *harness) run(t testT) *harness {
	var ctx context.Context
	ctx, h.cancel = context.WithCancelCause(context.Background())
	h.ended = make(chan struct{})
	go func() {
		defer close(h.ended)
		h.err = h.dispatcher.Run(ctx)
	}()
	t.Cleanup(h.stop)
	return h
}

// stop ends the dispatcher and waits for it.
func (h *harness) stop() {
	h.cancel(errOwnerStopped)
	<-h.ended
}

// push stages one change of each key.
func (h *harness) push(keys ...string) {
	for _, key := range keys {
		h.revision++
		h.ring.Push(change(key, h.revision))
	}
}

// put publishes one change of each key.
func (h *harness) put(keys ...string) {
	h.push(keys...)
	h.ring.Flush()
}

// keepPutting publishes changes of the keys until stop is called.
func (h *harness) keepPutting(keys ...string) (stop func()) {
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				h.put(keys...)
				runtime.Gosched()
			}
		}
	})
	return func() {
		close(done)
		writer.Wait()
	}
}

// putBatch publishes an atomic batch of changes of the keys.
func (h *harness) putBatch(keys ...string) {
	h.revision++
	for _, e := range batchOf(h.revision, keys...) {
		h.ring.Push(e)
	}
	h.ring.Flush()
}

func (h *harness) watchKey(t testT, key string, opts ...WatchOption) *Watcher {
	t.Helper()
	w, err := h.registry.WatchKey(context.Background(), key, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (h *harness) watch(t testT, pattern string, opts ...WatchOption) *Watcher {
	t.Helper()
	w, err := h.registry.Watch(context.Background(), pattern, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// wantLen checks the number of registered watchers, and that no part of the registry has any left
// if it is 0.
func (h *harness) wantLen(t testT, want int) {
	t.Helper()
	r := h.registry
	if r.Len() != want || len(r.roster.list) != want || r.Stats().Watchers != want {
		t.Fatalf("%d watchers are registered, the roster has %d, want %d", r.Len(), len(r.roster.list), want)
	}
	if want > 0 {
		return
	}
	patterns := int(r.patterns.count.Load())
	for w := r.patterns.everything.Load(); w != nil; w = w.next.Load() {
		patterns++
	}
	if r.keys.len() != 0 || patterns != 0 || r.patterns.matcher.Count() != 0 || len(r.contexts.groups) != 0 {
		t.Fatalf("without watchers the registry holds %d keys, %d patterns, %d matcher entries and %d contexts, want none",
			r.keys.len(), patterns, r.patterns.matcher.Count(), len(r.contexts.groups))
	}
}

// drain receives all events that are available now.
func drain(w *Watcher) (events []*Event) {
	for e, ok := w.TryNext(); ok; e, ok = w.TryNext() {
		events = append(events, e)
	}
	return events
}

// wantDrain waits until the dispatcher is parked, and compares what w has received by then.
func wantDrain(t testT, w *Watcher, want ...int) {
	t.Helper()
	synctest.Wait()
	wantEvents(t, drain(w), want...)
}

// bubble runs test in a synctest bubble, with a running dispatcher.
func bubble(t *testing.T, slots int, test func(t *testing.T, h *harness)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, newHarness(t, slots, RegistryOptions{}).run(t))
	})
}

// hangTimeout ends a test that a bug would otherwise hang. It is not a speed goal.
const hangTimeout = 30 * time.Second

// eachGOMAXPROCS runs test with GOMAXPROCS set to 1, to 2, and to more than the host may have
// cores.
func eachGOMAXPROCS(t *testing.T, test func(t *testing.T)) {
	for _, n := range []int{1, 2, 4} {
		t.Run(fmt.Sprintf("GOMAXPROCS=%d", n), func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(n))
			test(t)
		})
	}
}
