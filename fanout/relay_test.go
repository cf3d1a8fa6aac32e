package fanout

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/watchcast/watchcast/internal/kv/sizes"
)

const relayedBuffer = 8

// relayRig is a relay for the pattern a.>, whose text has a line for each change.
type relayRig struct {
	*testing.T
	ring     *Ring
	registry *Registry
	relay    *relay
	revision uint64
	panics   bool
}

// consumer takes turns as the relay expects.
type consumer struct {
	*Watcher
	notified atomic.Bool
}

func lineFor(e *Event) string { return fmt.Sprintln(e.Op, e.Key, e.PrevRevision, e.Revision) }

func newRelayRig(t *testing.T) *relayRig {
	ring, err := NewRing(RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	r := &relayRig{T: t, ring: ring}
	if r.registry, err = NewRegistry(RegistryOptions{}); err != nil {
		t.Fatal(err)
	}
	dispatcher, err := NewDispatcher(ring, r.registry, DispatcherOptions{Spin: -1})
	if err != nil {
		t.Fatal(err)
	}
	go dispatcher.Run(t.Context())
	model := r.watch()
	defer model.Stop()
	r.relay, err = internal{}.NewRelay(model.Watcher, func(text []byte, revision []*Event) ([]byte, bool) {
		if r.panics {
			panic("a bug")
		}
		for _, e := range revision {
			text = append(text, lineFor(e)...)
		}
		return text, revision[0].Value == nil || len(revision[0].Value) > 1
	})
	if err != nil {
		t.Fatal(err)
	}
	r.relay.OnReady(func(bool) {})
	t.Cleanup(r.relay.Stop)
	return r
}

func (r *relayRig) watch() *consumer {
	w, err := r.registry.Watch(context.Background(), "a.>", WithProgress(), WithBuffer(relayedBuffer), WithPolicy(DropOldest))
	if err != nil {
		r.Fatal(err)
	}
	c := &consumer{Watcher: w}
	internal{}.OnReady(w, func() { c.notified.Store(true) })
	return c
}

// member returns a consumer that has joined the relay and read everything.
func (r *relayRig) member() *consumer {
	c := r.watch()
	r.commit(1, nil)
	r.all(c)
	if !c.inner.flags.has(relayed) {
		r.Fatal("a watcher that is level has not joined")
	}
	return c
}

// commit publishes a revision. The relay does not encode one whose values have a single byte.
func (r *relayRig) commit(changes int, value []byte) {
	r.revision++
	for i := range changes {
		e := &Event{Op: Put, Key: fmt.Sprint("a.", i), Value: value, Revision: r.revision}
		if changes > 1 {
			e.Batch, e.BatchSize = uint32(i), uint32(changes)
		}
		r.ring.Push(e)
	}
	r.ring.Flush()
	synctest.Wait()
}

// turn returns at most the given number of events from the buffer, and then text for about room bytes.
func (r *relayRig) turn(c *consumer, events, room int) (lines []string, drained bool) {
	c.notified.Store(false)
	r.relay.Prepare(c.Watcher)
	for range events {
		e, ok := c.TryNext()
		if ok {
			lines = append(lines, lineFor(e))
			continue
		}
		text, progress, more := r.relay.Read(c.Watcher, room)
		lines = slices.AppendSeq(lines, strings.Lines(string(text)))
		if progress != nil {
			lines = append(lines, lineFor(progress))
		}
		return lines, !more
	}
	return lines, false
}

func (r *relayRig) all(c *consumer) []string {
	lines, _ := r.turn(c, 1<<20, 1<<20)
	return lines
}

// TestMembersReceiveWhatLoneWatchersReceive gives a member and a lone watcher the same random turns.
// Their events, losses and statistics must be equal, and a member that waits must be notified.
func TestMembersReceiveWhatLoneWatchersReceive(t *testing.T) {
	type twins struct {
		lone, member *consumer
		drained      bool
	}
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			r, random := newRelayRig(t), rand.New(rand.NewPCG(seed, 0))
			var all []*twins
			for step := range 1000 {
				switch n := random.IntN(100); {
				case n < 2 || len(all) == 0:
					all = append(all, &twins{lone: r.watch(), member: r.watch()})
				case n < 4:
					all[0].lone.Stop()
					all[0].member.Stop()
					all = all[1:]
				case n < 40:
					r.commit(1+random.IntN(2)*random.IntN(4), make([]byte, 2+random.IntN(2)*random.IntN(windowBytesPerMember)))
				case n < 43:
					r.commit(1, []byte("x"))
				case n < 44:
					r.revision++
					r.ring.Push(&Event{Op: Reset, Revision: r.revision})
					r.commit(1, nil)
				case n < 48:
					time.Sleep(DefaultProgressInterval)
					synctest.Wait()
				default:
					c := all[random.IntN(len(all))]
					notified := c.member.notified.Load()
					got, drained := r.turn(c.member, 1+random.IntN(6), 1+random.IntN(50))
					if c.drained && !notified && len(got) > 0 {
						t.Fatalf("seed %d, step %d: the member was not notified of %q", seed, step, got)
					}
					var want []string
					for c.drained = drained; drained || len(want) < len(got); {
						e, ok := c.lone.TryNext()
						if !ok {
							break
						}
						want = append(want, lineFor(e))
					}
					if !slices.Equal(got, want) || c.member.Stats() != c.lone.Stats() {
						t.Fatalf("seed %d, step %d:\nmember: %q, %+v\nlone:   %q, %+v", seed, step, got, c.member.Stats(), want, c.lone.Stats())
					}
				}
				r.relay.Pump()
			}
		})
	}
}

// TestMembersLearnOfTheRelaysLoss: a relay that nobody pumps in time loses changes for all members.
func TestMembersLearnOfTheRelaysLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c, other := r.member(), r.member()
		r.all(c)
		for range relayedBuffer + 3 {
			r.commit(1, nil)
		}
		lost := lineFor(&Event{Op: Lagged, PrevRevision: 3, Revision: 5})
		for _, c := range []*consumer{c, other} {
			if got := r.all(c); len(got) != 1+relayedBuffer || got[0] != lost {
				t.Errorf("a member received %q; want %q and the rest", got, lost)
			}
		}
		if counted, logged := r.registry.Stats().Dropped, r.registry.stats.dropped.Load(); counted != 6 || logged != 6 {
			t.Errorf("%d changes count as dropped, and %d for the log; want 3 for each member", counted, logged)
		}
	})
}

// TestBufferPrecedesTheWindow: a revision can be handed over after the consumer has drained its buffer.
func TestBufferPrecedesTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c := r.member()
		r.commit(1, []byte("x"))
		r.relay.Pump()
		r.commit(1, nil)
		if text, _, more := r.relay.Read(c.Watcher, 100); text != nil || !more {
			t.Errorf("Read returned %q and more = %v, although an earlier change is in the buffer", text, more)
		}
	})
}

// TestMemberKeepsALargeBatch: as for any watcher, such a batch raises the limit.
func TestMemberKeepsALargeBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c := r.member()
		r.commit(sizes.Batch+1, nil)
		for range relayedBuffer {
			r.relay.Pump()
			r.commit(1, nil)
		}
		if got := r.all(c); len(got) != sizes.Batch+1+relayedBuffer || c.Dropped() > 0 {
			t.Errorf("the member received %d events and lost %d", len(got), c.Dropped())
		}
	})
}

// TestStuckMemberShowsItsBacklog: the registry's statistics include what waits in the window, and
// omit the relay's own watcher.
func TestStuckMemberShowsItsBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c := r.member()
		r.commit(3, nil)
		r.relay.Pump()
		slowest := r.registry.Slowest(10)
		if s := r.registry.Stats(); s.Watchers != 1 || s.Matched != 4 || s.Pending != 3 || len(slowest) != 1 || slowest[0].Pending != 3 {
			t.Errorf("stats = %+v, slowest = %+v; want one watcher with 3 of 4 changes pending", s, slowest)
		}
		c.Stop()
		r.relay.Stop()
		if s := r.registry.Stats(); s.Watchers != 0 || s.Matched != 4 || s.Discarded != 3 {
			t.Errorf("stats = %+v; want no watcher, and 3 of 4 changes discarded", s)
		}
	})
}

// TestWindowIsBounded: beside a stuck member, the window stays within its bytes and its changes, and
// it is empty at the first Progress event after everybody has read it.
func TestWindowIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c := r.member()
		for i := range 100 {
			r.commit(1, make([]byte, 2+i/50*windowBytesPerMember/3))
			r.relay.Pump()
			if w := &r.relay.window; w.bytes() > windowBytesPerMember || w.len() > relayedBuffer*5/4 {
				t.Fatalf("the window holds %d changes in %d bytes", w.len(), w.bytes())
			}
		}
		r.all(c)
		time.Sleep(DefaultProgressInterval)
		synctest.Wait()
		if r.relay.Pump(); r.relay.window.events != nil || r.relay.window.text != nil {
			t.Errorf("an idle window holds %d changes", r.relay.window.len())
		}
	})
}

// TestWindowIsBoundedWithinABurst: its arrays would otherwise keep the size of the burst.
func TestWindowIsBoundedWithinABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		r.member()
		for range relayedBuffer {
			r.commit(1, make([]byte, windowBytesPerMember/2))
		}
		encode := r.relay.encode
		r.relay.encode = func(text []byte, revision []*Event) ([]byte, bool) {
			if held := r.relay.window.bytes(); held > windowBytesPerMember {
				t.Errorf("the window grows beyond %d bytes", held)
			}
			return encode(text, revision)
		}
		r.relay.Pump()
	})
}

// TestRelayForgetsStoppedMembers: a feed lasts as long as any stream, while others come and go.
func TestRelayForgetsStoppedMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		r.member()
		c := r.member()
		c.Stop()
		stopped := weak.Make(c.inner)
		time.Sleep(DefaultProgressInterval)
		synctest.Wait()
		r.relay.Pump()
		if runtime.GC(); stopped.Value() != nil {
			t.Error("a stopped member is still in memory")
		}
	})
}

// TestPanicInRelayClosesItsMembers: they would otherwise continue without the events in progress.
func TestPanicInRelayClosesItsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRelayRig(t)
		c := r.member()
		r.panics = true
		r.commit(1, nil)
		func() {
			defer func() { _ = recover() }()
			r.relay.Pump()
		}()
		if c.Err() == nil || !c.notified.Load() {
			t.Errorf("the member's error is %v, and notified = %v; want it closed and notified", c.Err(), c.notified.Load())
		}
		later := r.watch()
		r.commit(1, nil)
		r.all(later)
		if r.commit(1, nil); len(r.all(later)) != 1 {
			t.Error("a new watcher receives nothing")
		}
	})
}
