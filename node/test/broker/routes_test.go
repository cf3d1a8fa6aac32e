package broker_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestRequestsAtAnyServer: the leader replies to requests sent to any NATS server.
func TestRequestsAtAnyServer(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	clustertest.AwaitSubscriptions(t, nodes, nil, nil)
	var last uint64
	for range 3 {
		for _, n := range nodes {
			conn := clustertest.Connect(t, n.NATSURL())
			revision, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.k", []byte(n.ID())))
			if err != nil || revision <= last {
				t.Fatalf("put at %s: revision %d after %d, %v", n.ID(), revision, last, err)
			}
			last = revision
			for _, other := range nodes {
				reply := clustertest.Request(t, clustertest.Connect(t, other.NATSURL()), "kv.get.k", nil)
				if at, err := clustertest.RevisionOf(reply); err != nil || at != revision || string(reply.Data) != n.ID() {
					t.Fatalf("get at %s: %q at %d, %v; want %q at %d", other.ID(), reply.Data, at, err, n.ID(), revision)
				}
			}
		}
	}
}

// TestRoutesRecoverFromStaleConfig: all nodes stop, and none of the route addresses in their
// configuration exists any longer. The nodes remember where the other servers listen.
func TestRoutesRecoverFromStaleConfig(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	for _, n := range nodes {
		wait.Eventually(t, n.ID()+" knows the other brokers", func() bool { return len(clustertest.Inside(n).Dir.Routes()) == 2 })
	}
	for _, n := range nodes {
		clustertest.Stop(t, n)
	}
	for i, n := range nodes {
		config := clustertest.ConfigOf(n)
		config.JoinRoutes = []string{freeport.Address(t)}
		nodes[i] = clustertest.Start(t, config)
	}
	clustertest.AwaitLeader(t, nodes)
	clustertest.AwaitSubscriptions(t, nodes, nil, nil)
}

// TestWithoutRoutes: nodes whose NATS servers have no routes form a cluster that serves only the
// clients of the leader's server. Each node logs one line about what the other clients miss, and so
// does a client that gets no reply.
func TestWithoutRoutes(t *testing.T) {
	t.Parallel()
	peers := map[string]string{"n1": freeport.Address(t), "n2": freeport.Address(t)}
	logs := map[string]*clustertest.Log{}
	var nodes []*node.Node
	for id, address := range peers {
		c := clustertest.Single(t)
		logs[id] = new(clustertest.Log)
		c.ID, c.Raft, c.Peers, c.ElectionTimeout = id, address, peers, clustertest.ElectionTimeout
		c.Logger = slog.New(slog.NewTextHandler(logs[id], nil))
		nodes = append(nodes, clustertest.Start(t, c))
	}
	for _, n := range nodes {
		clustertest.WaitReady(t, n)
	}
	wait.Eventually(t, "both nodes agree on the leader", func() bool { return nodes[0].Leader() != "" && nodes[0].Leader() == nodes[1].Leader() })
	for id, log := range logs {
		wait.Eventually(t, id+" says that its broker is alone", func() bool { return len(log.Lines("server is not connected")) > 0 })
	}
	leader, others := clustertest.Split(t, nodes)
	client := func(n *node.Node) *nats.Client {
		c, err := nats.NewClient(nats.ClientOptions{Conn: clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		return c
	}
	if _, err := client(leader).Put(wait.Bounded(t), "k", []byte("v")); err != nil {
		t.Errorf("put through the leader's NATS server: %v", err)
	}
	alone := client(others[0])
	wait.Eventually(t, "a put through the other NATS server reports the missing route", func() bool {
		// If the timeout expires before the server responds, the error does not mention routes.
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := alone.Put(ctx, "k", []byte("v"))
		return err != nil && strings.Contains(err.Error(), "has a route to the nodes")
	})
	for id, log := range logs {
		if n := len(log.Lines("server is not connected")); n != 1 {
			t.Errorf("%s logged the missing route %d times, want once", id, n)
		}
	}
}

// TestLeaderReconnectsQuickly: the server closes the connection on which the leader receives
// requests, as after a process pause. The leader soon receives requests again.
func TestLeaderReconnectsQuickly(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	conn := clustertest.Connect(t, n.NATSURL())
	wait.Faster(t, "the reconnect", natsgo.DefaultReconnectWait/2, func() time.Duration {
		id, err := clustertest.Inside(n).Broker.Service.GetClientID()
		if err != nil {
			t.Fatal(err)
		}
		before := clustertest.Inside(n).Broker.Service.Stats().Reconnects
		if err := clustertest.Inside(n).Broker.Server().DisconnectClientByID(id); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		wait.Eventually(t, "a request is served on the next connection", func() bool {
			_, err := conn.Request("kv.get.k", nil, time.Second)
			return err == nil && clustertest.Inside(n).Broker.Service.Stats().Reconnects > before
		})
		return time.Since(began)
	})
}
