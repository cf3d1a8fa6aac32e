package node

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestFarRegion: in a region with a leaf node and a non-voter of its own, clients read, list, watch and
// verify there. The leader gets none of their requests, and neither does any other node. Only a get that takes longer
// than its first attempt, on a busy machine, is sent elsewhere, too. Then the test begins again.
func TestFarRegion(t *testing.T) {
	t.Parallel()
	run := natsServers(t)
	hub, leafs, edge := freeport.Address(t), freeport.Address(t), freeport.Address(t)
	run(sample(t, "hub.conf", "0.0.0.0:4222", hub, "0.0.0.0:7422", leafs), hub)
	run(sample(t, "leaf.conf", "127.0.0.1:4222", edge, "hub.example.com:7422", leafs), edge)
	at := func(broker, service, publisher string) func(*Config) {
		return func(c *Config) {
			c.NATS, c.Routes, c.JoinRoutes = "", "", nil
			c.NATSURL, c.NATSPublisherURL = "nats://service:"+service+"@"+broker, "nats://publisher:"+publisher+"@"+broker
		}
	}
	var voters []*Node
	eventually(t, "the cluster's ports are free", func() bool {
		voters = startCluster(t, 3, inMemory, at(hub, "change-this-2", "change-this-1"))
		return voters != nil
	})
	leader := leaderAmong(t, voters)
	c := single(t)
	c.ID, c.Raft, c.Join, c.Nonvoter = "far", freeport.Address(t), leader.config.Raft, true
	c.ElectionTimeout, c.ClusterSecret = electionTimeout, leader.config.ClusterSecret
	at(edge, "change-this-6", "change-this-7")(&c)
	admin := connect(t, "nats://admin:change-this-3@"+hub)
	acks, err := admin.SubscribeSync("_watch.ack")
	if err != nil {
		t.Fatal(err)
	}
	far := join(t, c)
	waitReady(t, far)
	within(t, "the start of answers in the region", func() struct{} { return <-far.reads.recovery.answers })

	// elsewhere returns how many requests other nodes than the region's have received, by operation.
	elsewhere := func() map[string]int {
		all := requestsByNode(t, admin, "watchcast", 1)[leader.ID()]
		for id, received := range requestsByNode(t, admin, "watchcast-replica", 4) {
			if id == far.ID() {
				continue
			}
			for operation, n := range received {
				all[operation] += n
			}
		}
		return all
	}
	eventually(t, "the region answers all requests of its clients", func() bool {
		before := elsewhere()
		took := useRegion(t, leader, "nats://app:change-this-5@"+edge)
		after := elsewhere()
		if maps.Equal(before, after) {
			return true
		}
		if took < 300*time.Millisecond {
			t.Fatalf("others have received %v, and before %v, though the get took only %v", after, before, took)
		}
		return false
	})
	for operation, n := range requestsByNode(t, admin, "watchcast-replica", 4)[far.ID()] {
		if n == 0 {
			t.Errorf("the region's node has received no requests: %s", operation)
		}
	}
	eventually(t, "the leader is told what the region has received", func() bool {
		m, err := acks.NextMsgWithContext(bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		k, err := protocol.DecodeAck(m)
		return err == nil && k.Node == far.ID() && k.Received > 0
	})
}

// useRegion reads, lists, watches and verifies with a new client of the region's broker. It returns how long the get took.
func useRegion(t *testing.T, leader *Node, url string) (took time.Duration) {
	t.Helper()
	put(t, leader, "app.color", "blue")
	reader := client(t, url, func(o *nats.ClientOptions) { o.Verify = time.Second })
	began := time.Now()
	e, err := reader.Get(bounded(t), "app.color", nats.AnyNode())
	if took = time.Since(began); err != nil || string(e.Value) != "blue" {
		t.Errorf("get: %q, %v", e.Value, err)
	}
	l, err := reader.List(bounded(t), "app.>", nats.AnyNode())
	if err != nil {
		t.Fatal(err)
	}
	var listed []string
	for e, err := range l.All() {
		if err != nil {
			t.Fatal(err)
		}
		listed = append(listed, string(e.Value))
	}
	if !slices.Equal(listed, []string{"blue"}) {
		t.Errorf("the list has %q", listed)
	}
	watches := []*mirror{mirrorOf(t, reader, "app.color", nats.WatchOptions{}), mirrorOf(t, reader, "app.>", nats.WatchOptions{})}
	for _, m := range watches {
		eventually(t, "the watch has begun", func() bool { return m.told(nats.Synced) == 1 })
		m.equals("at its start", map[string]string{"app.color": "blue"})
	}
	put(t, leader, "app.color", "green")
	for _, m := range watches {
		m.equals("after a change", map[string]string{"app.color": "green"})
		eventually(t, "the watch verifies what it has", func() bool { return m.w.Stats().CatchUps > 1 })
	}
	return took
}

// requestsByNode returns how many requests each node has received for a service, by operation. It asks again until all
// nodes have answered: a broker can learn later than its leaf node that a service there listens.
func requestsByNode(t *testing.T, conn *natsgo.Conn, service string, nodes int) map[string]map[string]int {
	t.Helper()
	replies, err := conn.SubscribeSync(conn.NewInbox())
	if err != nil {
		t.Fatal(err)
	}
	all := make(map[string]map[string]int)
	ask := func() {
		if err := conn.PublishRequest("$SRV.STATS."+service, replies.Subject, nil); err != nil {
			t.Fatal(err)
		}
	}
	ask()
	for end := bounded(t); len(all) < nodes; {
		m, err := replies.NextMsg(time.Second)
		if errors.Is(err, natsgo.ErrTimeout) && end.Err() == nil {
			ask()
			continue
		}
		if err != nil {
			t.Fatalf("statistics of %s: %v after %v", service, err, all)
		}
		var stats micro.Stats
		if err := json.Unmarshal(m.Data, &stats); err != nil {
			t.Fatal(err)
		}
		received := make(map[string]int)
		for _, e := range stats.Endpoints {
			received[strings.TrimSuffix(e.Name, "-within")] += e.NumRequests
		}
		all[stats.Metadata["node"]] = received
	}
	return all
}
