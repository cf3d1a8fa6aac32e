package node

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/nats/protocol"
)

// TestGivenUpCluster: a majority is lost for good, and the node that is left founds a new cluster. When the lost nodes
// come back with their old data, they stop themselves, and take no write before that.
func TestGivenUpCluster(t *testing.T) {
	t.Parallel()
	old := clusterOf(t, 3, func(c *Config) { c.ElectionTimeout = 500 * time.Millisecond })
	leader, _ := split(t, old)
	put(t, leader, "k", "v")
	for _, n := range old {
		stop(t, n)
	}
	c := old[0].config
	c.DataDir, c.Peers = t.TempDir(), map[string]string{c.ID: c.Raft}
	replacement := lead(t, c)
	beacons, err := connect(t, replacement.NATSURL()).SubscribeSync(c.Subjects.Beacon())
	if err != nil {
		t.Fatal(err)
	}
	for _, back := range [][]*Node{old[1:2], old[1:]} { // one comes first
		var nodes []*Node
		for _, n := range back {
			n.config.tuning.Listen = 0 // the default
			nodes = append(nodes, start(t, n.config))
		}
		eventually(t, "the lost nodes stop themselves", func() bool {
			for _, n := range nodes {
				ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
				if _, err := n.Put(ctx, "k", nil); err == nil {
					t.Fatalf("%s has taken a write", n.ID())
				}
				cancel()
			}
			return !slices.ContainsFunc(nodes, func(n *Node) bool { return !errors.Is(n.Err(), ErrOtherCluster) })
		})
		for _, n := range nodes {
			stop(t, n)
		}
	}
	// Anybody may publish at a broker without users. A beacon that names no cluster stops nobody.
	if err := replacement.consensus.Auth.LeftFor(""); err != nil {
		t.Error(err)
	}
	put(t, replacement, "k", "v")
	for waiting := true; waiting; {
		m, err := beacons.NextMsgWithContext(bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		b, err := protocol.DecodeBeacon(m)
		if err != nil || b.Cluster != replacement.Status().Cluster {
			t.Fatalf("there was a beacon of %s: %+v, %v", b.Node, b, err)
		}
		waiting = b.Published < replacement.Revision()
	}
}
