package node

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/node/internal/broker"
)

// bareBroker runs a broker with the settings of a node, except that it has no users, a lower limit for
// waiting bytes, and a long ping interval for routes, so that a stalled route breaks late.
func bareBroker(t *testing.T, id string, waiting int64, change func(*Config)) *server.Server {
	t.Helper()
	c := Config{ID: id, NATS: "127.0.0.1:0", Routes: freeport.Address(t), ClusterSecret: "long enough", Logger: testLogger(t), MaxPayload: 1 << 20}
	change(&c)
	settings := c.brokerOptions(c.Logger, nil)
	o, err := broker.ServerOptions(&settings, nil)
	if err != nil {
		t.Fatal(err)
	}
	o.Nkeys, o.NoAuthUser, o.NoLog = nil, "", true
	o.MaxPending, o.WriteDeadline, o.Cluster.PingInterval = waiting, patience, patience
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	go s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(patience) {
		t.Fatalf("the broker was not ready within %v", patience)
	}
	return s
}

// TestFullRoute: the route of the leader's broker is stalled until the limit for waiting bytes is
// reached. The route does not break, and a subscriber at its other end receives everything that a
// beacon reports as published.
func TestFullRoute(t *testing.T) {
	t.Parallel()
	const waiting = 8 << 20
	var linkBetween *link
	far := bareBroker(t, "far", 128<<20, func(c *Config) { linkBetween = newLink(t, c.Routes) })
	near := bareBroker(t, "near", waiting, func(c *Config) { c.JoinRoutes, c.tuning.RoutesAdvertise = []string{linkBetween.addr()}, nowhere })
	eventually(t, "there is a route", func() bool { return near.NumRoutes() == 1 && far.NumRoutes() == 1 })
	conn := connect(t, far.ClientURL())
	heard := subscribe(t, conn, ">")
	eventually(t, "the leader's broker knows the subscription", func() bool { return near.GlobalAccount().SubscriptionInterest("watch.k") })

	ring, err := fanout.NewRing(fanout.RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := publisher.New(publisher.Options{
		Conn: connect(t, "", append(publisher.ConnOptions(), protocol.InProcess(near))...),
		Ring: ring, Subjects: heard.subjects, Cluster: "c", Term: 1, Node: "near",
	})
	if err != nil {
		t.Fatal(err)
	}
	go p.Run(bounded(t))
	inRoute := func() int {
		z, err := near.Routez(nil)
		if err != nil || len(z.Routes) != 1 {
			t.Fatalf("the routes are %+v, %v", z, err)
		}
		return z.Routes[0].Pending
	}
	linkBetween.hold(true, false)
	last := uint64(0)
	for last < 400 && inRoute() < waiting*7/8 {
		for range 8 {
			last++
			ring.Push(&fanout.Event{Op: fanout.Put, Key: "k", Revision: last, PrevRevision: last - 1, Value: make([]byte, 64<<10), Time: time.Unix(0, 1)})
		}
		ring.Flush()
		if err := p.WaitConfirmed(bounded(t), last); err != nil {
			t.Fatal(err)
		}
	}
	held := inRoute()
	linkBetween.hold(false, false)
	came := 0
	heard.until("a beacon says that all is published", func(s *stream) bool {
		came = len(s.events)
		return len(s.beacons) > 0 && s.beacons[len(s.beacons)-1].Published >= last
	})
	if came != int(last) {
		t.Errorf("of %d events, for which %d bytes waited at the route, %d have come; the client has connected again %d times", last, held, came, conn.Stats().Reconnects)
	}
	heard.noResets()
}
