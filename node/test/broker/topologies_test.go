package broker_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestLeafNode: clients of a leaf node can watch, read and write like clients of the servers that
// it connects to. They have the restrictions of the leaf node's user.
func TestLeafNode(t *testing.T) {
	t.Parallel()
	run := clustertest.NATSServers(t)
	hub, leafs, edge := freeport.Address(t), freeport.Address(t), freeport.Address(t)
	run(clustertest.SampleConfig(t, "hub.conf", "0.0.0.0:4222", hub, "0.0.0.0:7422", leafs), hub)
	run(clustertest.SampleConfig(t, "leaf.conf", "127.0.0.1:4222", edge, "hub.example.com:7422", leafs), edge)

	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:change-this-2@"+hub, "nats://publisher:change-this-1@"+hub
	n := clustertest.StartReady(t, config)
	at := "nats://app:change-this-5@" + edge
	wantFarClient(t, n, clustertest.Connect(t, at))
	clustertest.WantClientRules(t, n, at)
}

// wantFarClient writes and reads over conn, and receives the event of the change.
func wantFarClient(t *testing.T, n *node.Node, conn *natsgo.Conn) {
	t.Helper()
	events := clustertest.Subscribe(t, conn, ">")
	wait.Eventually(t, "the subscription propagates", func() bool {
		revision := clustertest.Put(t, n, "known", "x")
		for range 10 {
			if conn.FlushWithContext(wait.Bounded(t)) == nil && events.Has(revision) {
				return true
			}
		}
		return false
	})
	revision, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.far", []byte("away")))
	if err != nil {
		t.Fatal(err)
	}
	events.Seen(revision)
	for _, subject := range []string{"kv.get.far", "kv.stale.get.far"} {
		if reply := clustertest.Request(t, conn, subject, nil); string(reply.Data) != "away" {
			t.Errorf("%s = %v %q, want away", subject, reply.Header, reply.Data)
		}
	}
}

// TestSuperCluster: the same over a gateway between two NATS clusters.
func TestSuperCluster(t *testing.T) {
	t.Parallel()
	run := clustertest.NATSServers(t)
	var clients, gates []string
	for range 2 {
		clients, gates = append(clients, freeport.Address(t)), append(gates, freeport.Address(t))
	}
	for i, name := range []string{"east", "west"} {
		run(clustertest.NATSConfigFile(t, fmt.Sprintf(`server_name: %s, listen: %q, gateway { name: %s, listen: %q, gateways: [
			{name: east, url: "nats://%s"}, {name: west, url: "nats://%s"} ] }`, name, clients[i], name, gates[i], gates[0], gates[1])), clients[i])
	}
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://"+clients[0]
	n := clustertest.StartReady(t, config)
	if strings.Contains(n.NATSURL(), clients[1]) {
		t.Fatal("the node is connected to both NATS servers")
	}
	wantFarClient(t, n, clustertest.Connect(t, "nats://"+clients[1]))
}

// TestAccounts: clients in another account, which imports the exports of the nodes' account, can
// watch, read and write, however large a reply is.
func TestAccounts(t *testing.T) {
	t.Parallel()
	broker := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.SampleConfig(t, "accounts.conf", "0.0.0.0:4222", broker, `users = [ {user: app,`, `users = [
		{user: listed, password: s, permissions: {publish: ["kv.list", "_R_.>"], subscribe: ["_INBOX.>"]}}
		{user: app,`), broker)
	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:change-this-2@"+broker, "nats://publisher:change-this-1@"+broker
	n := clustertest.StartReady(t, config)
	at := "nats://app:change-this-3@" + broker
	wantFarClient(t, n, clustertest.Connect(t, at))
	const keys = 3 * protocol.MaxOpenChunks // each value fills a chunk
	for i := range keys {
		clustertest.Put(t, n, fmt.Sprintf("long.%d", i), strings.Repeat("x", protocol.ChunkBytes))
	}
	for _, url := range []string{at, "nats://listed:s@" + broker} {
		l, err := clustertest.NewClient(t, url).List(wait.Bounded(t), "*.*")
		if err != nil {
			t.Fatal(err)
		}
		listed := 0
		for _, err := range l.All() {
			if err != nil {
				t.Fatalf("the list failed after %d entries: %v", listed, err)
			}
			listed++
		}
		if listed != keys {
			t.Errorf("%d entries were listed, want %d", listed, keys)
		}
	}
	// Within its own account, a client may have replies sent to any subject, but a reply never
	// becomes a request.
	reader := clustertest.Connect(t, "nats://listed:s@"+broker)
	for _, reply := range []string{"kv.delete.far", "kv.put.far"} {
		if err := reader.PublishRequest("kv.list", reply, []byte("known")); err != nil {
			t.Fatal(err)
		}
	}
	clustertest.Request(t, reader, "kv.list", []byte("known")) // this is served after the earlier requests
	if e, err := n.Get(wait.Bounded(t), "far"); err != nil || string(e.Value) != "away" {
		t.Errorf("a user that may only list changed a key: %q, %v", e.Value, err)
	}
	c := clustertest.NewClient(t, at)
	w, err := c.Watch(wait.Bounded(t), "long.*", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for u := range w.Updates() {
		if u.Kind == nats.Synced {
			return
		}
	}
	t.Errorf("the watch ended: %v", w.Err())
}

// TestRemoteRegionServesReads: in a region with its own leaf node and non-voter, clients read,
// list, watch and verify locally, and no other node receives their requests. The exception is a get
// that outlasts its first attempt on a busy host and is also sent elsewhere, in which case the test
// starts over.
func TestRemoteRegionServesReads(t *testing.T) {
	t.Parallel()
	run := clustertest.NATSServers(t)
	hub, leafs, edge := freeport.Address(t), freeport.Address(t), freeport.Address(t)
	run(clustertest.SampleConfig(t, "hub.conf", "0.0.0.0:4222", hub, "0.0.0.0:7422", leafs), hub)
	run(clustertest.SampleConfig(t, "leaf.conf", "127.0.0.1:4222", edge, "hub.example.com:7422", leafs), edge)
	at := func(broker, service, publisher string) func(*node.Config) {
		return func(c *node.Config) {
			c.NATS, c.Routes, c.JoinRoutes = "", "", nil
			c.NATSURL, c.NATSPublisherURL = "nats://service:"+service+"@"+broker, "nats://publisher:"+publisher+"@"+broker
		}
	}
	var voters []*node.Node
	wait.Eventually(t, "the cluster's ports are free", func() bool {
		voters = clustertest.TryStartCluster(t, 3, clustertest.InMemory, at(hub, "change-this-2", "change-this-1"))
		return voters != nil
	})
	leader := clustertest.AwaitLeader(t, voters)
	c := clustertest.Single(t)
	c.ID, c.Raft, c.Join, c.Nonvoter = "far", freeport.Address(t), clustertest.ConfigOf(leader).Raft, true
	c.ElectionTimeout, c.ClusterSecret = clustertest.ElectionTimeout, clustertest.ConfigOf(leader).ClusterSecret
	at(edge, "change-this-6", "change-this-7")(&c)
	admin := clustertest.Connect(t, "nats://admin:change-this-3@"+hub)
	acks, err := admin.SubscribeSync("_watch.ack")
	if err != nil {
		t.Fatal(err)
	}
	far := clustertest.Join(t, c)
	clustertest.WaitReady(t, far)
	wait.Within(t, "the region starts to serve requests", func() struct{} { return <-clustertest.Inside(far).ServesStale })

	// elsewhere returns how many requests the nodes outside the region have received, by operation.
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
	wait.Eventually(t, "the region serves all requests of its clients", func() bool {
		before := elsewhere()
		took := useRegion(t, leader, "nats://app:change-this-5@"+edge)
		after := elsewhere()
		if maps.Equal(before, after) {
			return true
		}
		if took < 300*time.Millisecond {
			t.Fatalf("requests to other regions rose to %v from %v, although the get took only %v", after, before, took)
		}
		return false
	})
	for operation, n := range requestsByNode(t, admin, "watchcast-replica", 4)[far.ID()] {
		if n == 0 {
			t.Errorf("the region's node received no %s requests", operation)
		}
	}
	wait.Eventually(t, "the region's acknowledgement reaches the leader", func() bool {
		m, err := acks.NextMsgWithContext(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		k, err := protocol.DecodeAck(m)
		return err == nil && k.Node == far.ID() && k.Received > 0
	})
}

// useRegion reads, lists, watches and verifies with a new client of the region's server. It returns
// how long the get took.
func useRegion(t *testing.T, leader *node.Node, url string) (took time.Duration) {
	t.Helper()
	clustertest.Put(t, leader, "app.color", "blue")
	reader := clustertest.NewClient(t, url, func(o *nats.ClientOptions) { o.Verify = time.Second })
	began := time.Now()
	e, err := reader.Get(wait.Bounded(t), "app.color", nats.AnyNode())
	took = time.Since(began)
	if err != nil || string(e.Value) != "blue" {
		t.Errorf("get = %q, %v; want blue", e.Value, err)
	}
	l, err := reader.List(wait.Bounded(t), "app.>", nats.AnyNode())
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
		t.Errorf("listed %q, want blue", listed)
	}
	watches := []*clustertest.Mirror{clustertest.MirrorOf(t, reader, "app.color", nats.WatchOptions{}), clustertest.MirrorOf(t, reader, "app.>", nats.WatchOptions{})}
	for _, m := range watches {
		wait.Eventually(t, "the watch is synced", func() bool { return m.Told(nats.Synced) == 1 })
		m.Equals("at its start", map[string]string{"app.color": "blue"})
	}
	sibling := clustertest.MirrorOf(t, reader, "app.*.size", nats.WatchOptions{}) // beacons cannot rule out that its keys change
	wait.Eventually(t, "the watch is synced", func() bool { return sibling.Told(nats.Synced) == 1 })
	clustertest.Put(t, leader, "app.color", "green")
	for _, m := range watches {
		m.Equals("after a change", map[string]string{"app.color": "green"})
	}
	wait.Eventually(t, "the watch runs a verification", func() bool { return sibling.Watch.Stats().CatchUps > 1 })
	return took
}

// requestsByNode returns how many requests each node has received for a service, by operation. It
// retries until all nodes have replied, because a server may learn of a service later than the leaf
// node that hosts it.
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
	for end := wait.Bounded(t); len(all) < nodes; {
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
