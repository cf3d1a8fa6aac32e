package node_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
)

// bareBroker runs a NATS server with a node's options, except that it has no users, a lower limit
// on pending bytes, and a long route ping interval, so that a stalled route stays up.
func bareBroker(t *testing.T, id string, waiting int64, change func(*node.Config)) *server.Server {
	t.Helper()
	c := node.Config{ID: id, NATS: "127.0.0.1:0", Routes: freeport.Address(t), ClusterSecret: "long enough", Logger: wait.Logger(t), MaxPayload: 1 << 20}
	change(&c)
	settings := c.BrokerOptions()
	o, err := broker.ServerOptions(&settings, nil)
	if err != nil {
		t.Fatal(err)
	}
	o.Nkeys, o.NoAuthUser, o.NoLog = nil, "", true
	o.MaxPending, o.WriteDeadline, o.Cluster.PingInterval = waiting, wait.Timeout, wait.Timeout
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	go s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(wait.Timeout) {
		t.Fatalf("the NATS server was not ready within %v", wait.Timeout)
	}
	return s
}

// TestFullRoute: the route from the leader's NATS server stalls until its pending bytes reach the
// limit. The route stays up, and a subscriber at the other end receives everything that a beacon
// reports as published.
func TestFullRoute(t *testing.T) {
	t.Parallel()
	const waiting = 8 << 20
	var linkBetween *faultnet.Link
	far := bareBroker(t, "far", 128<<20, func(c *node.Config) { linkBetween = faultnet.NewLink(t, c.Routes) })
	near := bareBroker(t, "near", waiting, func(c *node.Config) {
		c.JoinRoutes, clustertest.Tuning(c).RoutesAdvertise = []string{linkBetween.Addr()}, clustertest.Nowhere
	})
	wait.Eventually(t, "the route is established", func() bool { return near.NumRoutes() == 1 && far.NumRoutes() == 1 })
	conn := clustertest.Connect(t, far.ClientURL())
	heard := clustertest.Subscribe(t, conn, ">")
	wait.Eventually(t, "the subscription reaches the leader's NATS server", func() bool { return near.GlobalAccount().SubscriptionInterest("watch.k") })

	ring, err := fanout.NewRing(fanout.RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := publisher.New(publisher.Options{
		Conn: clustertest.Connect(t, "", append(publisher.ConnOptions(), protocol.InProcess(near))...),
		Ring: ring, Subjects: heard.Subjects, Cluster: "c", Term: 1, Node: "near",
	})
	if err != nil {
		t.Fatal(err)
	}
	go p.Run(wait.Bounded(t))
	inRoute := func() int {
		z, err := near.Routez(nil)
		if err != nil || len(z.Routes) != 1 {
			t.Fatalf("routes = %+v, %v; want one", z, err)
		}
		return z.Routes[0].Pending
	}
	linkBetween.Hold(true, false)
	last := uint64(0)
	for last < 400 && inRoute() < waiting*7/8 {
		for range 8 {
			last++
			value := make([]byte, 64<<10)
			ring.Push(&fanout.Event{Op: fanout.Put, Key: "k", Revision: last, PrevRevision: last - 1, Value: value, Time: time.Unix(0, 1)})
		}
		ring.Flush()
		if err := p.WaitConfirmed(wait.Bounded(t), last); err != nil {
			t.Fatal(err)
		}
	}
	held := inRoute()
	linkBetween.Hold(false, false)
	came := 0
	heard.Until("a beacon reports that all changes are published", func(s *clustertest.Subscriber) bool {
		came = len(s.Events)
		return len(s.Beacons) > 0 && s.Beacons[len(s.Beacons)-1].Published >= last
	})
	if came != int(last) {
		t.Errorf("published %d events, with %d bytes pending on the route, but only %d arrived; the client reconnected %d times", last, held, came, conn.Stats().Reconnects)
	}
	heard.NoResets()
}
