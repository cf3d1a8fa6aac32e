package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/nats"
)

// TestWithoutRoutes: nodes whose brokers have no routes form a cluster that serves only the clients of
// the leader's broker. Each node logs in one line what the other clients miss. A client that gets no
// reply reports that, too.
func TestWithoutRoutes(t *testing.T) {
	t.Parallel()
	peers := map[string]string{"n1": freeport.Address(t), "n2": freeport.Address(t)}
	logs := map[string]*logged{}
	var nodes []*Node
	for id, address := range peers {
		c := single(t)
		logs[id] = new(logged)
		c.ID, c.Raft, c.Peers, c.ElectionTimeout = id, address, peers, electionTimeout
		c.Logger = slog.New(slog.NewTextHandler(logs[id], nil))
		nodes = append(nodes, start(t, c))
	}
	for _, n := range nodes {
		waitReady(t, n)
	}
	eventually(t, "both know the leader", func() bool { return nodes[0].Leader() != "" && nodes[0].Leader() == nodes[1].Leader() })
	for id, log := range logs {
		eventually(t, id+" says that its broker is alone", func() bool { return len(log.lines("broker is not connected")) > 0 })
	}
	leader, others := split(t, nodes)
	client := func(n *Node) *nats.Client {
		c, err := nats.NewClient(nats.ClientOptions{Conn: connect(t, n.NATSURL(), nats.ClientConn()...)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		return c
	}
	if _, err := client(leader).Put(bounded(t), "k", []byte("v")); err != nil {
		t.Errorf("a put at the leader's broker: %v", err)
	}
	alone := client(others[0])
	eventually(t, "a put at the other broker says what is missing", func() bool {
		// If the timeout ends before the broker's response, the error does not mention routes.
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := alone.Put(ctx, "k", []byte("v"))
		return err != nil && strings.Contains(err.Error(), "has a route to them")
	})
	for id, log := range logs {
		if n := len(log.lines("broker is not connected")); n != 1 {
			t.Errorf("%s says it %d times", id, n)
		}
	}
}
