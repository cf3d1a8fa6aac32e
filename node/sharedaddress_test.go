package node

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestOneNodeIsNoTwo: the addresses of two members lead to the same node, for example because it has
// two names. The node has one vote, and its copy of an entry counts once. So two nodes of five are no
// majority, and three are.
func TestOneNodeIsNoTwo(t *testing.T) {
	t.Parallel()
	peers := make(map[string]string)
	for _, id := range []string{"n1", "n2", "n4", "n5"} {
		peers[id] = freeport.Address(t)
	}
	_, port, err := net.SplitHostPort(peers["n2"])
	if err != nil {
		t.Fatal(err)
	}
	peers["n3"] = net.JoinHostPort("localhost", port)
	run := func(id string) *Node {
		c := single(t)
		c.ID, c.Raft, c.Peers, c.ElectionTimeout = id, peers[id], peers, 500*time.Millisecond
		bootstrapOld(t, c) // founding needs a separate address for each node; an address may change later
		return start(t, c)
	}
	n1, n2 := run("n1"), run("n2")
	ctx, cancel := context.WithTimeout(bounded(t), 5*time.Second) // long enough for an election
	defer cancel()
	if err := n1.WaitReady(ctx); !errors.Is(err, ErrNoLeader) {
		t.Fatalf("of two nodes of five, %q leads: %v; want %v", n1.Leader(), err, ErrNoLeader)
	}
	nodes := []*Node{n1, n2, run("n4")}
	eventually(t, "three of five accept a write", func() bool { // on a busy machine they may elect another leader meanwhile
		_, err := leaderAmong(t, nodes).Put(bounded(t), "k", nil)
		return err == nil
	})
}
