package publisher

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// heldRoute stands for the way to another NATS server. It delivers the first mark, and no more until it
// is opened.
type heldRoute struct {
	open    atomic.Bool
	repeats atomic.Int64 // of a mark, which the publisher sends while it waits
}

// startWindowed runs a publisher whose window has had an echo.
func startWindowed(t *testing.T, slots int, timeout time.Duration) (*bridge, *heldRoute) {
	b, r := newBridge(t, bridgeOptions{slots: slots}), new(heldRoute)
	marks := make(chan *nats.Msg, 10_000)
	conn := natstest.Dial(t, b.broker.ClientURL())
	if _, err := conn.ChanSubscribe(b.publisher.o.Subjects.Progress(), marks); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, b.ctx, conn)
	var echoed atomic.Bool
	b.publisher.echoTimeout = timeout
	b.publisher.o.Elsewhere = func(ctx context.Context, _ string, handle nats.MsgHandler) {
		for last := ""; ; {
			select {
			case m := <-marks:
				if last == "" || r.open.Load() {
					handle(m)
					echoed.Store(true)
				} else if m.Reply == last {
					r.repeats.Add(1)
				}
				last = m.Reply
			case <-ctx.Done():
				return
			}
		}
	}
	b.run().push(1)
	wait.Eventually(t, "the first mark is echoed", echoed.Load)
	return b, r
}

// pushBurst puts changes of 1 kB into the ring.
func (b *bridge) pushBurst(n int) {
	for range n {
		b.ring.Push(b.event(make([]byte, 1000)))
	}
	b.ring.Flush()
}

func TestBurstWaitsForTheRoutes(t *testing.T) {
	t.Parallel()
	b, r := startWindowed(t, 0, time.Hour)
	b.pushBurst(200)
	wait.Eventually(t, "the publisher waits, and has confirmed what it has sent", func() bool {
		return r.repeats.Load() > 1 && b.publisher.Confirmed() > 1
	})
	if events := b.publisher.Events(); events > 2*minWindow/1000 {
		t.Errorf("%d events of 1 kB were published without an echo", events)
	}
	r.open.Store(true)
	b.waitConfirmed(b.revision)
}

// TestOnlyBulkChangesPause: a watch with a * would ask a node for the rest of a batch.
func TestOnlyBulkChangesPause(t *testing.T) {
	t.Parallel()
	for _, size := range []int{protocol.MaxOperations, protocol.MaxOperations + 1} {
		b, r := startWindowed(t, 0, time.Hour)
		for range 2 {
			b.revision++
			for i := range size {
				b.ring.Push(&fanout.Event{Op: fanout.Put, Key: fmt.Sprint("key.", i), Value: make([]byte, 1000), Revision: b.revision, Batch: uint32(i), BatchSize: uint32(size)})
			}
		}
		b.ring.Flush()
		wait.Eventually(t, "the publisher waits", func() bool { return r.repeats.Load() > 1 })
		events := int(b.publisher.Events()) - 1
		if whole := size <= protocol.MaxOperations; events > size || (events == size) != whole {
			t.Errorf("the publisher waits after %d events of revisions of %d", events, size)
		}
	}
}

func TestFailedRoutesStopNothing(t *testing.T) {
	t.Parallel()
	b, _ := startWindowed(t, 0, time.Millisecond)
	b.pushBurst(200)
	b.waitConfirmed(b.revision)
}

func TestWaitEndsWithTheLastServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lostAfter = progressPeriod / 2
		w, began := newWindow(maxEchoWait), time.Now()
		w.receive(&nats.Msg{Reply: w.mark()})
		time.AfterFunc(lostAfter, func() { w.receive(nil) })
		err := w.count(t.Context(), 2*minWindow, true, func() error { return nil }, func() bool { return false })
		if waited := time.Since(began); err != nil || waited != lostAfter {
			t.Errorf("count returned %v after %v, want nil after %v", err, waited, lostAfter)
		}
	})
}

// TestWindowLeavesHalfOfTheRingFree: otherwise waiting would lose events.
func TestWindowLeavesHalfOfTheRingFree(t *testing.T) {
	t.Parallel()
	b, _ := startWindowed(t, 256, time.Hour)
	b.pushBurst(250)
	b.waitConfirmed(b.revision - 256/2 - 1)
}

func TestRestEndsBeforeTheRingOverflows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, began := newWindow(maxEchoWait), time.Now()
		w.fullSince, w.lastFull = began.Add(-2*restAfter), began
		w.receive(&nats.Msg{Reply: w.mark()})
		echoAtOnce := func() error {
			w.receive(&nats.Msg{Reply: w.mark()})
			return nil
		}
		err := w.count(t.Context(), 2*minWindow, true, echoAtOnce, func() bool { return time.Now().After(began) })
		if rested := time.Since(began); err != nil || rested != retryPause {
			t.Errorf("count returned %v after %v, want nil after %v", err, rested, retryPause)
		}
	})
}

// TestRestWaitsForSlowerRoutes: a route that also carries large requests would otherwise fall further
// behind with every turn. One that never catches up must not stop the others.
func TestRestWaitsForSlowerRoutes(t *testing.T) {
	for lag, want := range map[time.Duration]time.Duration{0: restTime, time.Second: time.Second, time.Hour: restAfter} {
		synctest.Test(t, func(t *testing.T) {
			w, began := newWindow(maxEchoWait), time.Now()
			w.fullSince, w.lastFull = began.Add(-2*restAfter), began
			fast, slow := new(nats.Subscription), new(nats.Subscription)
			w.receive(&nats.Msg{Sub: slow, Reply: w.mark()})
			echo := func() error {
				w.receive(&nats.Msg{Sub: fast, Reply: w.mark()})
				time.AfterFunc(lag, func() { w.receive(&nats.Msg{Sub: slow, Reply: w.mark()}) })
				return nil
			}
			err := w.count(t.Context(), 2*minWindow, true, echo, func() bool { return false })
			if rested := time.Since(began); err != nil || rested < want || rested > want+retryPause {
				t.Errorf("with a route that lags by %v, count returned %v after %v, want nil after %v", lag, err, rested, want)
			}
		})
	}
}

func TestWindowFollowsTheRoutesRate(t *testing.T) {
	w, now := newWindow(maxEchoWait), time.Now()
	w.echoes = []echo{{now.Add(-3 * windowTime), 0}, {now.Add(-2 * windowTime), 1 << 20}, {now, 3 << 20}}
	w.sent.Store(4 << 20)
	if size, pending := w.measure(now, now); size != 2<<20 || pending != 1<<20 {
		t.Errorf("after recent echoes of 2 MiB, the window has %d bytes, with %d pending", size, pending)
	}
	if size, _ := w.measure(now.Add(2*windowTime), now); size != minWindow {
		t.Errorf("without recent echoes, the window has %d bytes", size)
	}
}

// TestEarlierBurstDoesNotWidenTheWindow: it may have been fast only because nobody watched its keys.
func TestEarlierBurstDoesNotWidenTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow(maxEchoWait)
		w.receive(&nats.Msg{Reply: w.mark()})
		w.sent.Store(100 << 20)
		w.receive(&nats.Msg{Reply: w.mark()})
		send := func() {
			if err := w.count(t.Context(), 1000, true, func() error { return nil }, func() bool { return false }); err != nil {
				t.Fatal(err)
			}
		}
		send()
		time.Sleep(time.Minute)
		events := 0
		for began := time.Now(); time.Since(began) == 0; events++ {
			send()
		}
		if events > 2*minWindow/1000 {
			t.Errorf("%d events of 1 kB were published without an echo", events)
		}
	})
}

// TestFullWindowLeavesRoom models a route of 100 kB/s, which a long burst must neither fill all the
// time nor leave idle for long.
func TestFullWindowLeavesRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bytes, perByte = 2_000_000, 10 * time.Microsecond
		w, began := newWindow(maxEchoWait), time.Now()
		free, marked, longest := began, int64(0), time.Duration(0)
		sendMark := func() error {
			if now := time.Now(); free.Before(now) {
				free = now
			}
			free, marked = free.Add(time.Duration(w.sent.Load()-marked)*perByte), w.sent.Load()
			longest = max(longest, time.Until(free))
			m := &nats.Msg{Reply: w.mark()}
			time.AfterFunc(time.Until(free), func() { w.receive(m) })
			return nil
		}
		w.receive(&nats.Msg{Reply: w.mark()})
		for range bytes / 1000 {
			if err := w.count(t.Context(), 1000, true, sendMark, func() bool { return false }); err != nil {
				t.Fatal(err)
			}
		}
		if used := float64(bytes*perByte) / float64(free.Sub(began)); used < 0.8 || used > 0.95 || longest > 2*windowTime {
			t.Errorf("the burst used %.2f of the route's time, and delayed a reply by up to %v", used, longest)
		}
	})
}
