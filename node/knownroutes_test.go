package node

import (
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestBrokersMeetAgain: all nodes stop, and none of the brokers that their configuration names exists any more.
// The nodes know where the others' brokers listen.
func TestBrokersMeetAgain(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	for _, n := range nodes {
		eventually(t, n.ID()+" knows the other brokers", func() bool { return len(n.dir.Routes()) == 2 })
	}
	for _, n := range nodes {
		stop(t, n)
	}
	for i, n := range nodes {
		config := n.config
		config.JoinRoutes = []string{freeport.Address(t)}
		nodes[i] = start(t, config)
	}
	leaderAmong(t, nodes)
	meet(t, nodes, nil, nil)
}
