package fanout

import (
	"context"
	"errors"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"
)

// follower is a watcher that started with history or with the state.
type follower struct {
	watcher *Watcher
	match   func(string) bool
	initial map[string]*Event // the state that it must receive first; nil if it started with history
	got     ledger
	seen    map[uint64]int // number of times that each revision was received
	lossy   bool
}

func (f *follower) take(t *rapid.T) bool {
	e, ok := f.watcher.TryNext()
	if !ok {
		return false
	}
	if f.initial != nil {
		if e.Op == Progress {
			if len(f.initial) > 0 || e.Revision != f.watcher.Start() {
				t.Fatalf("the initial state at revision %d ends with progress %d and lacks %d keys, want the same revision and every key", f.watcher.Start(), e.Revision, len(f.initial))
			}
			f.initial = nil
			return true
		}
		if f.initial[e.Key] != e {
			t.Fatalf("the state at %d has %+v for %q, want %+v", f.watcher.Start(), e, e.Key, f.initial[e.Key])
		}
		delete(f.initial, e.Key)
		return true
	}
	if e.Revision <= f.watcher.Start() {
		t.Fatalf("received revision %d, want one after the start, %d", e.Revision, f.watcher.Start())
	}
	f.got.add(t, e)
	if e.Op != Lagged {
		if !f.match(e.Key) {
			t.Fatalf("received %q, which does not match", e.Key)
		}
		f.seen[e.Revision]++
	}
	return true
}

// TestHandOffModel single-steps the writer, dispatcher and consumer, and starts watchers with
// history or the state at every step. What a watcher receives, plus what is reported as lost, must
// equal what was written.
func TestHandOffModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		slots := rapid.SampledFrom([]int{4, 16, 4096}).Draw(t, "slots")
		s := newStateful(t, slots)
		s.ring.Replicated() // so that watches can start above the newest revision
		d := s.dispatcher
		var all []*follower
		keys := rapid.SampledFrom(modelKeys)
		read := func() bool {
			events := d.cursor.Poll(make([]*Event, 0, 3))
			d.deliver(events)
			d.reportGaps()
			return len(events) > 0
		}
		follow := func(t *rapid.T, start WatchOption) (*follower, error) {
			f := &follower{seen: make(map[uint64]int)}
			buffer := rapid.SampledFrom([]int{1, 3, 4096}).Draw(t, "buffer")
			f.lossy = buffer < 4096
			key := keys.Draw(t, "key")
			var err error
			if rapid.Bool().Draw(t, "exact") {
				f.match = func(k string) bool { return k == key }
				f.watcher, err = s.registry.WatchKey(t.Context(), key, start, WithBuffer(buffer))
			} else {
				pattern := widen(t, key)
				f.match = func(k string) bool { return matches(pattern, k) }
				f.watcher, err = s.registry.Watch(t.Context(), pattern, start, WithBuffer(buffer))
			}
			if err == nil {
				all = append(all, f)
			}
			return f, err
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				for range rapid.IntRange(1, 6).Draw(t, "revisions") {
					s.revision += rapid.Uint64Range(1, 3).Draw(t, "step")
					s.write(batchOf(s.revision, rapid.SliceOfNDistinct(keys, 1, 3, rapid.ID).Draw(t, "keys")...)...)
				}
				if rapid.Bool().Draw(t, "flush") {
					s.ring.Flush()
				}
			},
			"dispatch": func(*rapid.T) { read() },
			"resume": func(t *rapid.T) {
				from := rapid.Uint64Range(0, s.revision+2).Draw(t, "from")
				f, err := follow(t, FromRevision(from))
				var compacted *CompactedError
				if errors.As(err, &compacted) {
					if slots == 4096 || compacted.Oldest <= from {
						t.Fatalf("FromRevision(%d): unexpected error: %v", from, err)
					}
					if f, err = follow(t, FromRevision(compacted.Oldest)); err != nil {
						t.Fatalf("FromRevision(Oldest): %v", err)
					}
					from = compacted.Oldest
				}
				if err != nil {
					t.Fatal(err)
				}
				if f.watcher.Start() != max(from, 1)-1 {
					t.Fatalf("FromRevision(%d): Start() = %d, want %d", from, f.watcher.Start(), max(from, 1)-1)
				}
			},
			"initial": func(t *rapid.T) {
				f, err := follow(t, WithInitial())
				if err != nil {
					t.Fatal(err)
				}
				if f.watcher.Start() != s.at {
					t.Fatalf("Start() = %d, want the snapshot's revision, %d", f.watcher.Start(), s.at)
				}
				f.initial = make(map[string]*Event)
				for key, e := range s.state {
					if f.match(key) {
						f.initial[key] = e
					}
				}
			},
			"take": func(t *rapid.T) {
				if len(all) == 0 {
					t.Skip("there is no watcher")
				}
				f := rapid.SampledFrom(all).Draw(t, "follower")
				for range rapid.IntRange(1, 5).Draw(t, "count") {
					f.take(t)
				}
			},
		})
		s.ring.Flush()
		for read() {
		}
		for len(d.gaps.list) > 0 {
			d.reportGaps()
		}
		for _, f := range all {
			for f.take(t) {
			}
			if f.watcher.inner.replaying() != nil {
				t.Fatal("the watcher is still replaying after the consumer read everything")
			}
			for _, e := range s.written {
				if e.Revision <= f.watcher.Start() || !f.match(e.Key) || f.got.covers(e.Revision) {
					continue
				}
				f.seen[e.Revision]--
				if f.seen[e.Revision] < 0 {
					t.Fatalf("revision %d was neither received nor reported as lost; the start is %d", e.Revision, f.watcher.Start())
				}
			}
			if slots == 4096 && !f.lossy && len(f.got.ranges) > 0 {
				t.Fatalf("the ranges %v were lost although the ring had room for everything", f.got.ranges)
			}
			st := f.watcher.inner.stats()
			if st.Matched != st.Delivered+st.Dropped+st.Pending {
				t.Fatalf("the counts in Stats do not add up: %+v", st)
			}
			f.watcher.Stop()
		}
		if n := s.open.Load(); n != 0 {
			t.Fatalf("%d snapshots were not closed", n)
		}
		s.wantLen(t, 0)
		if n := len(*s.ring.cursors.Load()); n != 1 {
			t.Fatalf("the ring lists %d cursors, want only the dispatcher's", n)
		}
	})
}

// TestHandOffHammer: consumers switch from history to live events while the writer and the
// dispatcher run at full speed, and receive every revision once. The writer waits only for a
// consumer that is about to lose events, which can happen if the host deschedules it.
func TestHandOffHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const followers, rounds, history, live, buffer = 3, 150, 50, 20, 4096
		ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout, errors.New("timed out waiting for an event"))
		defer cancel()
		s := newStateful(t, DefaultSlots)
		s.run(t)
		for range history {
			s.revision++
			s.write(change("a", s.revision))
		}
		s.ring.Flush()
		done := make(chan struct{})
		var writer, wg sync.WaitGroup
		var at [followers]atomic.Uint64 // lowest revision that each follower may still need
		writer.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				last := s.dispatcher.Revision()
				for i := range at {
					last = min(last, at[i].Load())
				}
				if s.revision >= last+buffer/2 {
					runtime.Gosched()
					continue
				}
				s.revision++
				s.write(change("a", s.revision))
				s.ring.Flush()
				runtime.Gosched()
			}
		})
		for i := range followers {
			wg.Go(func() {
				defer at[i].Store(math.MaxUint64 - buffer)
				for round := range rounds {
					start := WithInitial()
					now := s.ring.Revision()
					at[i].Store(now)
					if i > 0 {
						start = FromRevision(now - uint64(round%history) + 1)
					}
					w := s.watch(t, []string{">", "a", "*"}[round%3], start, WithBuffer(buffer))
					want := w.Start() + 1
					for want <= now+live {
						e, err := w.Next(ctx)
						if err != nil {
							t.Error(err)
							return
						}
						if i == 0 && e.Revision <= w.Start() {
							continue // of the initial state
						}
						if e.Revision != want || e.Op != Put {
							t.Errorf("received %v %d, want revision %d; the watch started at %d", e.Op, e.Revision, want, w.Start())
							return
						}
						at[i].Store(want)
						want++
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

// TestConflateReplayModel starts conflating watchers at every step of the writer, dispatcher and
// consumer. Each receives revisions in order, and the newest change to each key, unless the writer
// has also overtaken the dispatcher.
func TestConflateReplayModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		slots := rapid.SampledFrom([]int{4, 16, 64}).Draw(t, "slots")
		s := newStateful(t, slots)
		d := s.dispatcher
		keys := rapid.SampledFrom(modelKeys)
		read := func() bool {
			events := d.cursor.Poll(make([]*Event, 0, 3))
			d.deliver(events)
			d.reportGaps()
			return len(events) > 0
		}
		type late struct {
			*Watcher
			state bool // the initial state is not complete yet
			last  uint64
			got   map[string]uint64
			lost  ledger
		}
		var all []*late
		take := func(t *rapid.T, l *late) bool {
			e, ok := l.TryNext()
			switch {
			case !ok:
				return false
			case e.Op == Progress:
				l.state, l.last = false, e.Revision
				return true
			case l.state:
				l.got[e.Key] = e.Revision
				return true
			case e.Revision < l.last || e.Revision <= l.Start():
				t.Fatalf("received %v %d out of order: the last revision was %d and the start %d", e.Op, e.Revision, l.last, l.Start())
			}
			l.last = e.Revision
			if e.Op == Lagged {
				l.lost.add(t, e)
			} else {
				l.got[e.Key] = e.Revision
			}
			return true
		}
		watch := func(t *rapid.T, start WatchOption, state bool) {
			w, err := s.registry.Watch(t.Context(), ">", start, WithPolicy(Conflate))
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, &late{Watcher: w, state: state, got: make(map[string]uint64)})
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				for range rapid.IntRange(1, 6).Draw(t, "revisions") {
					s.revision++
					s.write(batchOf(s.revision, rapid.SliceOfNDistinct(keys, 1, 3, rapid.ID).Draw(t, "keys")...)...)
				}
				if rapid.Bool().Draw(t, "flush") {
					s.ring.Flush()
				}
			},
			"dispatch": func(*rapid.T) { read() },
			"initial":  func(t *rapid.T) { watch(t, WithInitial(), true) },
			"resume":   func(t *rapid.T) { watch(t, FromRevision(max(s.ring.oldestStart(), 1)), false) },
			"take": func(t *rapid.T) {
				if len(all) > 0 {
					take(t, rapid.SampledFrom(all).Draw(t, "watcher"))
				}
			},
		})
		s.ring.Flush()
		for read() {
		}
		for len(d.gaps.list) > 0 {
			d.reportGaps()
		}
		for _, l := range all {
			for take(t, l) {
			}
			for _, e := range s.written {
				if e.Revision > l.Start() && l.got[e.Key] < e.Revision && !l.lost.covers(e.Revision) {
					t.Fatalf("%q changed at revision %d, but the consumer only received revision %d and the lost ranges %v", e.Key, e.Revision, l.got[e.Key], l.lost.ranges)
				}
			}
			l.Stop()
		}
		s.wantLen(t, 0)
		if n := s.open.Load(); n != 0 {
			t.Fatalf("%d snapshots were not closed", n)
		}
		if n := len(*s.ring.cursors.Load()); n != 1 {
			t.Fatalf("the ring lists %d cursors, want only the dispatcher's", n)
		}
	})
}
