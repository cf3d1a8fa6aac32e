package failover_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// startWithStoppedNode returns a cluster with one stopped node, along with its leader and the
// remaining node. The stopped node is the one that dials the routes.
func startWithStoppedNode(t *testing.T) (r *routedCluster, away, leader, other *node.Node) {
	t.Helper()
	r = newRoutedCluster(t)
	away = r.nodes[2]
	if r.leader == away {
		if err := clustertest.Inside(away).Consensus.Raft.LeadershipTransfer().Error(); err != nil {
			t.Fatal(err)
		}
	}
	clustertest.Stop(t, away)
	for _, n := range r.nodes[:2] {
		clustertest.WaitReady(t, n)
	}
	leader, others := clustertest.Split(t, r.nodes[:2])
	return r, away, leader, others[0]
}

// earlyClients connect to a node's NATS server before that server receives all events.
type earlyClients struct {
	t              *testing.T
	watches, other *natsgo.Conn
	bundles        *natsgo.Conn            // subscribes only to bundles of events
	events         *clustertest.Subscriber // subscribed through watches
	elsewhere      *clustertest.Subscriber // subscribed on another node's NATS server
}

func connectEarly(t *testing.T, n, another *node.Node) *earlyClients {
	soon := natsgo.ReconnectWait(10 * time.Millisecond)
	c := &earlyClients{t: t, watches: clustertest.Connect(t, n.NATSURL(), soon), other: clustertest.Connect(t, n.NATSURL(), soon)}
	c.bundles = clustertest.Connect(t, n.NATSURL(), soon)
	subject, _ := clustertest.ConfigOf(n).Subjects.Bundles(">")
	if _, err := c.bundles.SubscribeSync(subject); err != nil {
		t.Fatal(err)
	}
	if err := c.bundles.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	c.events, c.elsewhere = clustertest.Subscribe(t, c.watches, ">"), clustertest.Subscribe(t, clustertest.Connect(t, another.NATSURL()), ">")
	return c
}

// wantReconnect checks that only the clients that may have missed events are disconnected, that
// nobody else gets a reset, and that later events arrive.
func (c *earlyClients) wantReconnect(leader *node.Node) {
	c.t.Helper()
	for _, conn := range []*natsgo.Conn{c.watches, c.bundles} {
		wait.Eventually(c.t, "the client reconnects", func() bool { return conn.IsConnected() && conn.Stats().Reconnects > 0 })
	}
	first := clustertest.Put(c.t, leader, "later", "x")
	wait.Eventually(c.t, "later events arrive", func() bool { // the first ones may precede the subscription's propagation
		clustertest.Put(c.t, leader, "later", "x")
		c.events.Lock()
		defer c.events.Unlock()
		return slices.ContainsFunc(c.events.Events, func(e *fanout.Event) bool { return e.Revision >= first })
	})
	c.elsewhere.NoResets()
	if n := c.other.Stats().Reconnects; n > 0 {
		c.t.Errorf("a client without a subscription to events was disconnected %d times", n)
	}
}

// TestEarlySubscriberReconnectsOnceRouted: a client connects to a restarted node before its NATS
// server has routes. The client misses the events published in the meantime, and is notified.
func TestEarlySubscriberReconnectsOnceRouted(t *testing.T) {
	t.Parallel()
	r, n, leader, _ := startWithStoppedNode(t)
	hold := func(held bool) {
		for name, k := range r.links {
			if strings.HasPrefix(name, n.ID()+"-") {
				k.Hold(held, held)
			}
		}
	}
	hold(true)
	again := clustertest.Start(t, clustertest.ConfigOf(n))
	clients := connectEarly(t, again, leader)
	last := clustertest.Put(t, leader, "passed", "x")
	wait.Eventually(t, "the changes are published", func() bool { s := leader.Status(); return s.Publish != nil && s.Publish.Confirmed >= last })
	hold(false)
	clients.wantReconnect(leader)
}

// TestEarlySubscriberReconnectsAfterFailover: a client connects to a restarted node before the node
// has heard from the leader, which then fails. The client missed that leader's events, and the next
// leader does not republish them, because it had a route. The client is notified that it may have
// missed them.
func TestEarlySubscriberReconnectsAfterFailover(t *testing.T) {
	t.Parallel()
	r, n, leader, next := startWithStoppedNode(t)
	k := r.links[n.ID()+"-"+leader.ID()]
	k.Hold(true, true)
	again := clustertest.Start(t, clustertest.ConfigOf(n))
	wait.Eventually(t, "the route to the next leader is established", func() bool {
		return clustertest.Inside(again).Publishing.SeesRoute(next.ID())
	})
	clients := connectEarly(t, again, next)
	last := clustertest.Put(t, leader, "passed", "x")
	wait.Eventually(t, "the next leader records the revision as safe", func() bool {
		known, _ := clustertest.Inside(next).Publishing.Record.Get()
		return known.Revision >= last
	})
	if clustertest.Inside(again).Publishing.HearsLeader() {
		t.Fatal("the node has already received a beacon from the leader")
	}
	clustertest.Kill(t, leader, next)
	clustertest.WaitReady(t, next)
	clients.wantReconnect(next)
}
