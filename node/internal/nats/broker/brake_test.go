package broker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// scriptedLeader receives the requests of a broker's clients, and reports the load that a test sets.
type scriptedLeader struct {
	*Broker
	t        *testing.T
	requests *natsgo.Subscription
	load     atomic.Pointer[service.Load]
	largest  atomic.Int64 // the most requests that have arrived between two questions
}

func startScriptedLeader(t *testing.T) *scriptedLeader {
	l := &scriptedLeader{Broker: startWithRoutes(t, ""), t: t}
	l.load.Store(new(service.Load))
	var err error
	if l.requests, err = l.Service.SubscribeSync("kv.>"); err != nil {
		t.Fatal(err)
	}
	var reporting sync.WaitGroup
	t.Cleanup(reporting.Wait)
	before := 0
	reporting.Go(func() {
		l.ReportFloods(t.Context(), nil, func(context.Context) service.Load {
			now := l.arrived()
			l.largest.Store(max(l.largest.Load(), int64(now-before)))
			before = now
			return *l.load.Load()
		})
	})
	wait.Eventually(t, "the leader subscribes to questions", func() bool { return l.Interest()(l.questionSubject()) })
	return l
}

func (l *scriptedLeader) arrived() int {
	pending, _, _ := l.requests.Pending()
	return pending
}

func (l *scriptedLeader) awaitArrived(want int) {
	l.t.Helper()
	wait.Eventually(l.t, fmt.Sprint(want, " requests arrive"), func() bool { return l.arrived() == want })
}

// awaitHeld waits until the brake holds this many publishers, and returns the weight that it has let pass.
func (l *scriptedLeader) awaitHeld(want int) (weight int64) {
	l.t.Helper()
	k := l.brake
	wait.Eventually(l.t, fmt.Sprint(want, " publishers are held"), func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		held := 0
		for _, f := range k.publishes.flows {
			if f.waiting && !k.hasRoom(&k.publishes, f) {
				held++
			}
		}
		weight = k.publishes.weight
		return held == want
	})
	return weight
}

// sendMany sends empty messages, which must fit in the connection's buffers.
func sendMany(t *testing.T, conn *natsgo.Conn, count int, subject, reply string) {
	t.Helper()
	for range count {
		if err := conn.PublishMsg(&natsgo.Msg{Subject: subject, Reply: reply}); err != nil {
			t.Fatal(err)
		}
	}
}

// Neither what the publishers receive nor their number lets more than a window pass.
func TestBrakeHoldsPublishersWhileTheirLaneIsLong(t *testing.T) {
	t.Parallel()
	const publishers, each = 6, 5000
	l := startScriptedLeader(t)
	l.load.Store(&service.Load{HoldPublishes: true})
	for i := range publishers {
		conn := natstest.Dial(t, l.URL())
		if _, err := conn.Subscribe("echo", func(*natsgo.Msg) {}); err != nil {
			t.Fatal(err)
		}
		sendMany(t, conn, 1000, "echo", "")
		sendMany(t, conn, each, []string{"kv.put.k", "kv.delete.k", "kv.batch"}[i%3], "")
	}
	if passed := l.awaitHeld(publishers); passed > wideWindow.node+publishers*2*freeWeight {
		t.Errorf("writes with a weight of %d have passed; the window is %d", passed, wideWindow.node)
	}

	other := natstest.Dial(t, l.URL())
	sendMany(t, other, 1, "kv.put.rare", "")
	sendMany(t, other, 2*each, "kv.put.k", "inbox.1")
	if err := other.FlushTimeout(wait.Timeout); err != nil {
		t.Errorf("a client with requests and a single publish: %v", err)
	}
	l.load.Store(new(service.Load))
	l.awaitArrived((publishers+2)*each + 1)
}

// Everybody's requests wait behind those that the leader has yet to sort.
func TestBrakeLimitsTheUnsortedRequests(t *testing.T) {
	t.Parallel()
	const count = 20_000
	for reply, window := range map[string]window{"other.1": wideWindow, "flood.1": narrowWindow} {
		l := startScriptedLeader(t)
		l.load.Store(&service.Load{Slow: []string{"flood."}})
		l.brake.confirm(service.Load{Slow: []string{aliasOf("flood.")}}) // as after an earlier question
		sendMany(t, natstest.Dial(t, l.URL()), count, "kv.put.k", reply)
		l.awaitArrived(count)
		if got, limit := l.largest.Load(), window.client/writeWeight+1; got == 0 || got > limit {
			t.Errorf("%d requests with the reply subject %s arrived between two questions; want 1 to %d", got, reply, limit)
		}
	}
}

// Thousands of clients may each have a request waiting for a change.
func TestBrakeIgnoresReads(t *testing.T) {
	t.Parallel()
	l := startScriptedLeader(t)
	conn := natstest.Dial(t, l.URL())
	subjects := []string{"kv.since", "kv.since.app", "kv.stale.since", "kv.get.k", "kv.list"}
	for _, subject := range subjects {
		sendMany(t, conn, 10, subject, "inbox.1")
	}
	l.awaitArrived(10 * len(subjects))
	l.brake.mu.Lock()
	defer l.brake.mu.Unlock()
	if l.brake.unasked != 0 {
		t.Errorf("reads count as writes with a weight of %d", l.brake.unasked)
	}
}

func TestBrakeHoldsNobodyWithoutALeader(t *testing.T) {
	t.Parallel()
	conn := natstest.Dial(t, startWithRoutes(t, "").URL())
	sendMany(t, conn, 20_000, "kv.put.k", "")
	if _, err := conn.Request("kv.put.k", nil, wait.Timeout); !errors.Is(err, natsgo.ErrNoResponders) {
		t.Errorf("a put after a flood returned %v, want %v", err, natsgo.ErrNoResponders)
	}
}

func TestCloseReleasesHeldClients(t *testing.T) {
	t.Parallel()
	l := startScriptedLeader(t)
	l.load.Store(&service.Load{HoldPublishes: true})
	sendMany(t, natstest.Dial(t, l.URL()), 5000, "kv.put.k", "")
	l.awaitHeld(1)
	wait.Within(t, "Close", func() bool { l.Close(); return true })
}
