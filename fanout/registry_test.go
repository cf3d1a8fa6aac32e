package fanout

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"unsafe"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestRegistryRejectsBadWatches(t *testing.T) {
	for _, o := range []RegistryOptions{{MaxWatchers: -1}, {Buffer: -1}, {Buffer: MaxBuffer + 1}} {
		if _, err := NewRegistry(o); !errors.Is(err, ErrBadOption) {
			t.Errorf("NewRegistry(%+v): %v, want ErrBadOption", o, err)
		}
	}
	r := newTestRegistry(t, RegistryOptions{})
	enough := errors.New("enough")
	ended, cancel := context.WithCancelCause(t.Context())
	cancel(enough)
	for _, c := range []struct {
		ctx      context.Context
		filter   string
		buffer   int
		key, pat error
	}{
		{t.Context(), "", 1, ErrBadKey, ErrBadPattern},
		{t.Context(), "a..b", 1, nil, ErrBadPattern},
		{t.Context(), "a*", 1, nil, ErrBadPattern},
		{t.Context(), "a", 0, ErrBadOption, ErrBadOption},
		{t.Context(), "a", MaxBuffer + 1, ErrBadOption, ErrBadOption},
		{nil, "a", 1, ErrBadOption, ErrBadOption},
		{ended, "a", 1, enough, enough},
	} {
		if w, err := r.WatchKey(c.ctx, c.filter, WithBuffer(c.buffer)); !errors.Is(err, c.key) || (w == nil) != (err != nil) {
			t.Errorf("WatchKey(%q, buffer %d): %v, want %v", c.filter, c.buffer, err, c.key)
		} else if w != nil {
			w.Stop()
		}
		if w, err := r.Watch(c.ctx, c.filter, WithBuffer(c.buffer)); w != nil || !errors.Is(err, c.pat) {
			t.Errorf("Watch(%q, buffer %d): %v, want %v", c.filter, c.buffer, err, c.pat)
		}
	}
	if r.Len() != 0 {
		t.Errorf("%d watchers are registered after all were rejected or stopped, want 0", r.Len())
	}
}

// TestLiteralPattern: a pattern without wildcards is the subject form of one key.
func TestLiteralPattern(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		byPattern, byKey := h.watch(t, "a%20b.%2A"), h.watchKey(t, "a b.*")
		escaped := h.watchKey(t, "a%20b.%2A") // WatchKey takes a key, not a pattern
		h.put("a b.*", "a%20b.%2A", "a b.c")
		wantDrain(t, byPattern, 1)
		wantDrain(t, byKey, 1)
		wantDrain(t, escaped, 2)
	})
}

func TestMaxWatchers(t *testing.T) {
	const limit, tries = 100, 4 * 60
	r := newTestRegistry(t, RegistryOptions{MaxWatchers: limit})
	for range 20 {
		watchers := make(chan *Watcher, tries)
		var refused atomic.Int64
		var wg sync.WaitGroup
		for i := range 4 {
			wg.Go(func() {
				for n := range tries / 4 {
					w, err := r.Watch(context.Background(), []string{"a", fmt.Sprint(n), "*.a", ">"}[i])
					switch {
					case err == nil:
						watchers <- w
					case errors.Is(err, ErrTooManyWatchers):
						refused.Add(1)
					default:
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if len(watchers) != limit || refused.Load() != tries-limit || r.Len() != limit {
			t.Fatalf("%d watchers were accepted and %d rejected, with Len %d; want %d accepted and %d rejected", len(watchers), refused.Load(), r.Len(), limit, tries-limit)
		}
		for range limit {
			(<-watchers).Stop()
		}
		if r.Len() != 0 {
			t.Fatalf("Len is %d after all watchers were stopped, want 0", r.Len())
		}
	}
}

// countedContext counts the functions registered with AfterFunc.
type countedContext struct {
	context.Context
	done       chan struct{}
	registered atomic.Int64 // currently
	all        atomic.Int64 // in total
}

func (c *countedContext) Done() <-chan struct{} { return c.done }

// AfterFunc is called by context.AfterFunc of the standard library.
func (c *countedContext) AfterFunc(f func()) (stop func() bool) {
	c.registered.Add(1)
	c.all.Add(1)
	return sync.OnceValue(func() bool { c.registered.Add(-1); return true })
}

// TestOneRegistrationPerContext: a thousand watchers of one context need one AfterFunc, which is
// cancelled with the last of them.
func TestOneRegistrationPerContext(t *testing.T) {
	r := newTestRegistry(t, RegistryOptions{})
	ctx := &countedContext{Context: t.Context(), done: make(chan struct{})}
	var watchers []*Watcher
	for i := range 1000 {
		w, err := r.WatchKey(ctx, fmt.Sprint(i))
		if err != nil {
			t.Fatal(err)
		}
		watchers = append(watchers, w)
		if i%3 == 1 {
			watchers[i/2].Stop()
		}
	}
	if n, all := ctx.registered.Load(), ctx.all.Load(); n != 1 || all != 1 {
		t.Fatalf("the context has %d registrations now and had %d in total, want 1 and 1", n, all)
	}
	for _, w := range watchers {
		w.Stop()
	}
	if n := ctx.registered.Load(); n != 0 || len(r.contexts.groups) != 0 {
		t.Fatalf("the context has %d registrations after all watchers have ended", n)
	}
}

// TestContextsThatEndTogether: contexts that differ only in their values share an AfterFunc.
func TestContextsThatEndTogether(t *testing.T) {
	type key struct{}
	r := newTestRegistry(t, RegistryOptions{})
	ctx, cancel := context.WithCancel(t.Context())
	var watchers [10]*Watcher // referenced, so that the garbage collector does not stop them
	for i := range watchers {
		var err error
		if watchers[i], err = r.WatchKey(context.WithValue(ctx, key{}, i), "a"); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(r.contexts.groups); n != 1 {
		t.Fatalf("the watchers are in %d context groups, want 1", n)
	}
	cancel()
	r.waitEmpty(t)
	for _, w := range watchers {
		if !errors.Is(w.Err(), context.Canceled) {
			t.Errorf("Err() = %v, want context.Canceled", w.Err())
		}
	}
}

// TestContextEnds: the end of a context ends its watchers and no others, with the cause of the
// context, and drops what they have buffered.
func TestContextEnds(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		enough := errors.New("enough")
		ctx, cancel := context.WithCancelCause(t.Context())
		inner, cancelInner := context.WithCancel(ctx)
		defer cancelInner()
		var ending []*Watcher
		for i, c := range []context.Context{ctx, ctx, inner} {
			w, err := h.registry.Watch(c, []string{"a", "*", ">"}[i])
			if err != nil {
				t.Fatal(err)
			}
			ending = append(ending, w)
		}
		other := h.watchKey(t, "a")
		var err error
		go func() {
			for err == nil {
				_, err = ending[0].Next(context.Background())
			}
		}()
		h.put("a")
		synctest.Wait()
		cancel(enough)
		synctest.Wait()
		if !errors.Is(err, enough) {
			t.Errorf("a waiting consumer got %v, want the cause", err)
		}
		for _, w := range ending {
			if e, ok := w.TryNext(); ok || !errors.Is(w.Err(), enough) {
				t.Errorf("after cancellation, TryNext() = %+v and Err() = %v; want no event and the context's cause", e, w.Err())
			}
		}
		h.wantLen(t, 1)
		h.put("a")
		wantDrain(t, other, 1, 2)
		other.Stop()
		h.wantLen(t, 0)
	})
}

// TestContextEndsDuringSnapshotRead: a consumer that is stuck in a function of a snapshot does not
// delay the end of the other watchers of its context.
func TestContextEndsDuringSnapshotRead(t *testing.T) {
	reading, release := make(chan struct{}), make(chan struct{})
	h := newHarness(t, 16, RegistryOptions{Snapshot: func(Filter) (Snapshot, error) {
		return Snapshot{Next: func() *Event {
			close(reading)
			<-release
			return nil
		}}, nil
	}})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watchers := make([]*Watcher, 20) // they end in any order
	for i := range watchers {
		var opts []WatchOption
		if i == 0 {
			opts = append(opts, WithInitial())
		}
		var err error
		if watchers[i], err = h.registry.WatchKey(ctx, "a", opts...); err != nil {
			t.Fatal(err)
		}
	}
	var reader sync.WaitGroup
	defer reader.Wait()
	defer close(release)
	reader.Go(func() { watchers[0].TryNext() })
	wait.Receive(t, "the watcher reads its snapshot", reading)
	cancel()
	late, giveUp := context.WithTimeoutCause(context.Background(), hangTimeout, errors.New("it waits for the reader"))
	defer giveUp()
	for i, w := range watchers[1:] {
		if _, err := w.Next(late); !errors.Is(err, context.Canceled) {
			t.Fatalf("watcher %d: Next() = %v, want context.Canceled", i+1, err)
		}
	}
}

// TestContextEndsWhileRegistering: whether the registration or the end of the context comes first,
// no watcher remains.
func TestContextEndsWhileRegistering(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		r := newTestRegistry(t, RegistryOptions{})
		for range 500 {
			ctx, cancel := context.WithCancel(context.Background())
			var wg sync.WaitGroup
			wg.Go(cancel)
			for i := range 3 {
				wg.Go(func() {
					w, err := r.Watch(ctx, []string{"a", "a", "*"}[i])
					if err != nil {
						if !errors.Is(err, context.Canceled) {
							t.Error(err)
						}
						return
					}
					if _, err := w.Next(context.Background()); !errors.Is(err, context.Canceled) {
						t.Errorf("Next() = %v, want context.Canceled", err)
					}
				})
			}
			wg.Wait()
		}
		r.waitEmpty(t)
	})
}

// TestContextEndsDuringWatch cancels the context while Watch reads the history, for every policy.
// It relies on the race detector to find unsynchronized access.
func TestContextEndsDuringWatch(t *testing.T) {
	t.Parallel()
	b := newBusWithHistory(t)
	for i := range 2000 {
		ctx, cancel := context.WithCancel(context.Background())
		go cancel()
		start := []WatchOption{WithInitial(), FromRevision(1)}[i%2]
		w, err := b.Watch(ctx, "k.*", start, WithPolicy([]Policy{Conflate, DropNewest, DropOldest, Cancel}[i/2%4]))
		if err == nil {
			for range w.Events() {
			}
			err = w.Err()
		}
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("the watch ended with %v, want context.Canceled", err)
		}
	}
}

func newBusWithHistory(t *testing.T) *Bus {
	t.Helper()
	b, err := NewBus(BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	for i := range 500 {
		if _, err := b.Put(fmt.Sprint("k.", i%50), nil); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// TestWatchClonesKey: the caller's key may be a part of a large string, or of a buffer that is
// reused.
func TestWatchClonesKey(t *testing.T) {
	bubble(t, 16, func(t *testing.T, h *harness) {
		buf := []byte("key")
		w := h.watchKey(t, unsafe.String(&buf[0], len(buf)))
		copy(buf, "xxx")
		h.put("key")
		wantDrain(t, w, 1)
		w.Stop()
		h.wantLen(t, 0)
	})
}

// TestWatcherSize: one byte more would put every watcher into the next size class of the allocator,
// and there may be a million.
func TestWatcherSize(t *testing.T) {
	if size := unsafe.Sizeof(watcher{}); size != 144 {
		t.Errorf("a watcher takes %d bytes, want 144", size)
	}
}

// TestWatchClonesPattern: a watcher does not pin the string that its pattern was sliced from.
func TestWatchClonesPattern(t *testing.T) {
	h := newHarness(t, 16, RegistryOptions{})
	for _, pattern := range []string{"literal.key", "with.*", ">"} {
		w := h.watch(t, pattern)
		if unsafe.StringData(w.inner.filter) == unsafe.StringData(pattern) {
			t.Errorf("the watcher of %s shares the caller's string, want a copy", pattern)
		}
		w.Stop()
	}
}

// TestStart: a watcher does not receive events published before the watch, even if the dispatcher
// reads them later. It receives those published after.
func TestStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t, 64, RegistryOptions{})
		early := h.watchKey(t, "a")
		h.put("a", "a")
		h.push("a") // staged but not published
		key, pattern := h.watchKey(t, "a"), h.watch(t, ">")
		h.ring.Flush()
		h.put("a")
		h.run(t)
		wantDrain(t, early, 1, 2, 3, 4)
		wantDrain(t, key, 3, 4)
		wantDrain(t, pattern, 3, 4)
		for w, want := range map[*Watcher]uint64{early: 0, key: 2, pattern: 2} {
			if w.Start() != want {
				t.Errorf("Start is %d, want %d", w.Start(), want)
			}
		}
	})
}

// TestStartHammer registers watchers while the writer publishes. The start of a watcher is between
// the revisions published before and after its registration. Its first event is the next one after
// the start, and no later one is missing.
func TestStartHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const registrars, rounds = 3, 600
		ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, fmt.Errorf("timed out waiting for an event"))
		defer cancel()
		h := newHarness(t, 256, RegistryOptions{})
		h.run(t)
		var staged atomic.Uint64 // highest revision that may be published
		done := make(chan struct{})
		var writer, wg sync.WaitGroup
		writer.Go(func() {
			for revision := uint64(1); ; revision++ {
				staged.Store(revision)
				h.ring.Push(change("a", revision))
				h.ring.Flush()
				select {
				case <-done:
					return
				default:
					runtime.Gosched()
				}
			}
		})
		for i := range registrars {
			wg.Go(func() {
				for range rounds {
					published := h.ring.Revision()
					var w *Watcher
					if i == 0 {
						w = h.watch(t, ">", WithBuffer(8))
					} else {
						w = h.watchKey(t, "a", WithBuffer(8))
					}
					if start := w.Start(); start < published || start > staged.Load() {
						t.Errorf("Start is %d, want %d to %d", start, published, staged.Load())
					}
					s := tally{through: w.Start()}
					for s.events < 3 {
						e, err := w.Next(ctx)
						if err == nil {
							err = s.add(e)
						}
						if err != nil {
							t.Errorf("a watch that started at %d: %v", w.Start(), err)
							break
						}
					}
					w.Stop()
				}
			})
		}
		wg.Wait()
		close(done)
		writer.Wait()
	})
}

// TestLossBeforeRun: the ring has lost events before the dispatcher starts. Watchers that exist
// from the beginning are notified, even if After excludes a part of the range.
func TestLossBeforeRun(t *testing.T) {
	for _, c := range []struct {
		after uint64
		want  []int
	}{
		{0, []int{-1, -6, 7, 8, 9, 10}},
		{4, []int{-5, -6, 7, 8, 9, 10}},
		{6, []int{7, 8, 9, 10}},
		{8, []int{9, 10}},
		{10, nil},
		{12, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := &harness{ring: newTestRing(t, 4), registry: newTestRegistry(t, RegistryOptions{})}
			early := h.watch(t, ">")
			h.put("a", "a", "a", "a", "a", "a", "a", "a", "a", "a")
			h.newDispatcher(t, DispatcherOptions{After: c.after, Spin: -1})
			joined := h.watch(t, ">")
			if want := max(10, c.after); joined.Start() != want {
				t.Errorf("after %d: a watch starts at %d, want %d", c.after, joined.Start(), want)
			}
			h.run(t)
			wantDrain(t, early, c.want...)
			wantDrain(t, joined)
			h.put("a", "a", "a")
			want := []int{11, 12, 13}
			if c.after > 10 {
				want = want[c.after-10:] // revisions up to After are not delivered
			}
			wantDrain(t, early, want...)
			wantDrain(t, joined, want...)
		})
	}
}
