package failover_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestIsolatedNode: one node is partitioned from the others, but not from its clients. Within three
// seconds, a subscriber and a writer recover through another node. An HTTP watch ends, so that its
// client can also move.
func TestIsolatedNode(t *testing.T) { // not parallel with other tests, because it measures time
	for _, who := range []string{"leader", "follower"} {
		t.Run(who, func(t *testing.T) {
			t.Parallel()
			wait.Faster(t, "the clients' move to another node", 3*time.Second, func() (took time.Duration) {
				t.Run("attempt", func(t *testing.T) { took = isolate(t, who) }) // a subtest, so that its nodes stop
				return took
			})
		})
	}
}

// isolate partitions the leader or a follower of a new cluster, and returns how long that node's
// clients were out of service.
func isolate(t *testing.T, who string) (took time.Duration) {
	w := clustertest.StartTransparentNetwork(t, 3, clustertest.WithHTTP, clustertest.InMemory, func(c *node.Config) {
		c.ElectionTimeout = 500 * time.Millisecond
	})
	isolated := clustertest.AwaitLeader(t, w.Nodes)
	others := slices.DeleteFunc(slices.Clone(w.Nodes), func(n *node.Node) bool { return n == isolated })
	if who == "follower" {
		isolated, others[0] = others[0], isolated
	}
	urls := strings.Join([]string{isolated.NATSURL(), others[0].NATSURL(), others[1].NATSURL()}, ",")
	writer := clustertest.Connect(t, urls, natsgo.DontRandomize())
	events := clustertest.Subscribe(t, clustertest.Connect(t, urls, natsgo.DontRandomize()), ">")
	overHTTP := clustertest.WatchHTTP(t, isolated.HTTPURL()+"/v1/watch?match=a", "")
	program, err := clustertest.Inside(isolated).Broker.ClientConn()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(program.Close)
	// A subscriber misses events while it reconnects, so write until one arrives.
	write := func() {
		t.Helper()
		wait.Eventually(t, "a write succeeds, and its event reaches the subscriber", func() bool {
			reply, err := writer.Request("kv.put.k", nil, 300*time.Millisecond)
			if err != nil {
				return false
			}
			revision, err := clustertest.RevisionOf(reply)
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			return err == nil && events.Hears(ctx, revision)
		})
	}
	write()

	cut := w.Apart(isolated)
	for _, n := range others {
		cut = append(cut, w.RoutePath(isolated, n)...)
	}
	cut.Hold(true, true)
	began := time.Now()
	write()
	took = time.Since(began)
	for ended := false; !ended; {
		_, err, ok := overHTTP.Next()
		if err != nil {
			t.Fatalf("the HTTP watch did not end: %v", err)
		}
		ended = !ok
	}
	clustertest.WatchHTTP(t, isolated.HTTPURL()+"/v1/watch?match=a", "") // a client with no other node may reconnect
	if program.Stats().Reconnects > 0 || !program.IsConnected() {
		t.Error("the embedding application was disconnected, although it has no other NATS server")
	}
	cut.Heal()
	return took
}

// TestWatchOverHTTPWithoutLeader: a node loses its Raft connections but keeps its NATS routes. Its
// NATS clients stay connected. HTTP watches end, so that their clients can use another node.
// Watches that reconnect are marked stale until the node has a leader again.
func TestWatchOverHTTPWithoutLeader(t *testing.T) {
	t.Parallel()
	w := clustertest.StartNetwork(t, clustertest.WithHTTP, clustertest.ShortElectionTimeout)
	leader := clustertest.AwaitLeader(t, w.Nodes)
	deaf := w.Nodes[0]
	if deaf == leader {
		deaf = w.Nodes[1]
	}
	revision := clustertest.Put(t, leader, "other", "1")
	wait.Eventually(t, "the node catches up", func() bool { return deaf.Revision() >= revision })
	subscriber := clustertest.Connect(t, deaf.NATSURL())
	url := deaf.HTTPURL() + "/v1/watch?match=a&initial"
	before := clustertest.WatchHTTP(t, url, "")
	before.Wants("synced")
	cut := w.Apart(deaf)
	cut.Hold(true, true)
	if _, err := leader.Put(t.Context(), "a", []byte("1")); err != nil {
		t.Fatal(err)
	}
	for ended := false; !ended; {
		_, err, ok := before.Next()
		if err != nil {
			t.Fatalf("the watch did not end: %v", err)
		}
		ended = !ok
	}
	after := clustertest.WatchHTTP(t, url, "")
	after.Wants("stale", "synced")
	cut.Heal()
	after.Wants("put a 1", "fresh")
	if subscriber.Stats().Reconnects > 0 {
		t.Error("the subscriber was disconnected, although its NATS server has routes")
	}
}

// TestNodeWithoutRoutesIsNotReady: a node whose NATS server has no routes is not ready even if Raft
// is connected, because its clients would get no replies.
func TestNodeWithoutRoutesIsNotReady(t *testing.T) {
	t.Parallel()
	var nodes []*node.Node
	wait.Eventually(t, "the cluster's ports are free", func() bool {
		nodes = clustertest.TryStartCluster(t, 3, func(c *node.Config) {
			clustertest.Tuning(c).RoutesAdvertise = clustertest.Nowhere
			if c.ID == "n3" {
				c.Routes, c.JoinRoutes = "127.0.0.1:0", c.JoinRoutes[2:] // it dials no other server, and listens at an address that they do not know
			}
		})
		return nodes != nil
	})
	for _, n := range nodes {
		clustertest.WaitReady(t, n)
	}
	wait.Eventually(t, "the node reports that its NATS server has no route", func() bool { return strings.Contains(clustertest.Inside(nodes[2]).Unready(), "no route") })
	if leader := nodes[0].Leader(); leader == "n3" {
		if err := nodes[2].Transfer(wait.Bounded(t), "n1"); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes[:2] {
		wait.Eventually(t, n.ID()+" is ready", func() bool { return clustertest.Inside(n).Unready() == "" })
	}
}
