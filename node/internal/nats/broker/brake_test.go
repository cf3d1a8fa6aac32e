package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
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
	return scriptLeader(t, startWithRoutes(t, ""))
}

func scriptLeader(t *testing.T, b *Broker) *scriptedLeader {
	l := &scriptedLeader{Broker: b, t: t}
	l.load.Store(new(service.Load))
	var err error
	if l.requests, err = l.Service.SubscribeSync("kv.>"); err != nil {
		t.Fatal(err)
	}
	var reporting sync.WaitGroup
	t.Cleanup(reporting.Wait)
	before := 0
	reporting.Go(func() {
		l.ReportFloods(t.Context(), func(context.Context) service.Load {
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
		weight = k.publishes.weight + k.publishes.free
		return len(k.publishes.held) == want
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

// publishFromEach connects clients that each publish some values, and does not wait for them.
func (l *scriptedLeader) publishFromEach(clients, count, size int, subject string) {
	value := make([]byte, size)
	for range clients {
		conn := natstest.Dial(l.t, l.URL())
		go func() {
			for range count {
				conn.Publish(subject, value) // after an error, a write does not arrive
			}
		}()
	}
}

// What each client may always send does not add up, whether that is one large write or a few small ones.
func TestBrakeHoldsManyClients(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		subject              string
		clients, count, size int
		free                 int64
	}{
		{"kv.put.k", 20, 1, 1_000_000, 0},
		{"kv.batch", 50, 2, 20_000, 0},
		{"kv.put.k", 300, 3, 14_000, nodeFreeWeight + freeWeight},
	} {
		t.Run(fmt.Sprint(c.size, " bytes"), func(t *testing.T) {
			b, err := Start(wait.Bounded(t), Options{
				ID: "n1", Subjects: nats.Subjects{Watch: "watch", KV: "kv"}, Logger: slog.New(slog.DiscardHandler),
				Embedded: Embedded{Listen: "127.0.0.1:0", MaxPayload: 1 << 20, MaxClients: 400},
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(b.Close)
			l := scriptLeader(t, b)
			l.load.Store(&service.Load{HoldPublishes: true, Slow: []string{service.Publishers}})
			l.brake.confirm(service.Load{Slow: []string{aliasOf(service.Publishers)}}) // as after an earlier question
			l.publishFromEach(1, 1, int(narrowWindow.node), "kv.put.k")
			l.awaitArrived(1)
			l.publishFromEach(c.clients, c.count, c.size, c.subject)
			if passed := l.awaitHeld(c.clients) - narrowWindow.node - sizes.WriteWeight; passed > c.free+int64(server.LEN_CR_LF) {
				t.Errorf("writes with a weight of %d have passed a full window; want at most %d", passed, c.free)
			}
			l.load.Store(new(service.Load))
			l.awaitArrived(1 + c.clients*c.count)
		})
	}
}

// The leader's lane has room for a window from every node, however many there are.
func TestNodesShareTheWindowForPublishes(t *testing.T) {
	t.Parallel()
	const nodes, clients, size = 6, 3, 100_000
	l := startScriptedLeader(t)
	for i := 2; i <= nodes; i++ {
		if err := startNamedWithRoutes(t, fmt.Sprint("n", i), "").dialRoutes([]string{l.RoutesAddr()}); err != nil {
			t.Fatal(err)
		}
	}
	wait.Eventually(t, "the routes are up", func() bool { return len(l.Routes()) == nodes-1 })
	l.load.Store(&service.Load{HoldPublishes: true})
	l.publishFromEach(clients, 100, size, "kv.put.k")
	if passed := l.awaitHeld(clients); passed > clusterPublishes/nodes+2*size {
		t.Errorf("writes with a weight of %d have passed; the node's share is %d", passed, clusterPublishes/nodes)
	}
	l.load.Store(new(service.Load))
	l.awaitArrived(clients * 100)
}

// A publish counts as dropped if no leader subscribes to it, or if the leader changes while it is held.
func TestPublishesWithoutALeaderAreCounted(t *testing.T) {
	t.Parallel()
	l := startScriptedLeader(t) // its own subscription is as wide as a client's can be, and serves nothing
	conn := natstest.Dial(t, l.URL())
	want := func(when string, count int64) {
		t.Helper()
		natstest.Flush(t, wait.Bounded(t), conn)
		if got := l.UnservedWrites(); got != count {
			t.Fatalf("%s, %d writes count as dropped, want %d", when, got, count)
		}
	}
	lead := func() *natsgo.Subscription {
		sub, err := l.Service.SubscribeSync("kv.put.>")
		if err != nil {
			t.Fatal(err)
		}
		natstest.Flush(t, wait.Bounded(t), l.Service)
		return sub
	}
	sendMany(t, conn, 3, "kv.put.k", "")
	sendMany(t, conn, 1, "kv.put.k", "inbox.1") // its sender is notified
	sendMany(t, conn, 1, "kv.get.k", "")
	want("without a leader", 3)

	first := lead()
	sendMany(t, conn, 3, "kv.put.k", "")
	want("with a leader", 3)

	l.load.Store(&service.Load{HoldPublishes: true})
	sendMany(t, conn, 5000, "kv.put.k", "")
	l.awaitHeld(1)
	if err := first.Unsubscribe(); err != nil {
		t.Fatal(err)
	}
	lead()
	l.load.Store(new(service.Load))
	want("after a leader change", 4)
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
		if got, limit := l.largest.Load(), (window.client+2*freeWeight)/sizes.WriteWeight+1; got == 0 || got > limit {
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

func TestBrakeReleasesClientsWithoutALeader(t *testing.T) {
	t.Parallel()
	conn := natstest.Dial(t, startWithRoutes(t, "").URL())
	sendMany(t, conn, 20_000, "kv.put.k", "")
	if _, err := conn.Request("kv.put.k", nil, wait.Timeout); !errors.Is(err, natsgo.ErrNoResponders) {
		t.Errorf("a put after a flood returned %v, want %v", err, natsgo.ErrNoResponders)
	}
}

// TestBrakeHoldsPublishesInAShortOutage: released while the route to the leader is closed, all of them
// would be lost.
func TestBrakeHoldsPublishesInAShortOutage(t *testing.T) {
	t.Parallel()
	k, start := new(brake), time.Now()
	for _, c := range []struct {
		at   time.Duration
		held bool
	}{{0, true}, {4 * time.Second, true}, {6 * time.Second, false}, {10 * time.Second, false}, {time.Hour, true}} {
		if got := k.outage(start.Add(c.at)).HoldPublishes; got != c.held {
			t.Errorf("%v after the first unanswered question, publishes are held: %v", c.at, got)
		}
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
