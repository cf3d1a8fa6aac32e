package members_test

import (
	"errors"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// staleGet returns the value of k from whichever node replies. A request is lost if that node stops
// serving just then.
func staleGet(conn *natsgo.Conn) (string, error) {
	reply, err := conn.Request("kv.stale.get.k", nil, natsgo.DefaultTimeout)
	if err != nil {
		return "", err
	}
	return string(reply.Data), nil
}

func awaitStaleValue(t *testing.T, conn *natsgo.Conn, want string) {
	t.Helper()
	wait.Eventually(t, "a stale read returns "+want, func() bool { value, _ := staleGet(conn); return value == want })
}

// awaitOnlyValue waits until so many stale reads in a row return want that no node with another
// reply can be among those serving.
func awaitOnlyValue(t *testing.T, conn *natsgo.Conn, want string) {
	t.Helper()
	wait.Eventually(t, "all stale reads return "+want, func() bool {
		for range 100 {
			if value, _ := staleGet(conn); value != want {
				return false
			}
		}
		return true
	})
}

// TestRemovedNodeServesNoStaleReadsOverNATS: it still serves them over HTTP, since it may be the
// last copy, and resumes over NATS once it is added again. Its NATS server has no routes, so no
// other node can reply.
func TestRemovedNodeServesNoStaleReadsOverNATS(t *testing.T) {
	t.Parallel()
	configs := grownConfigs(t, 2, nonvoters)
	nodes := growWithKey(t, configs)
	leader, n := nodes[0], nodes[1]
	conn, err := clustertest.Inside(n).Broker.ClientConn() // a removed node has no other clients
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	awaitStaleValue(t, conn, "stored")
	removeMember(t, nodes, n.ID())
	wait.Eventually(t, "the removed node stops replying", func() bool {
		_, err := staleGet(conn)
		return errors.Is(err, natsgo.ErrNoResponders)
	})
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/v1/kv/k?stale=true"); body != "stored" {
		t.Errorf("stale read over HTTP: %s %q; want the stored value", resp.Status, body)
	}

	clustertest.Put(t, leader, "k", "later")
	wait.Retry(t, func() error { return leader.AddNonvoter(wait.Bounded(t), n.ID(), configs[1].Raft) })
	members := clustertest.Inside(n).Members
	wait.Eventually(t, "the node is back, or needs a restart", func() bool { return members.HasLeft() || !members.Removed.Load() })
	if members.HasLeft() { // on a busy host, it has learned of its removal from the leader instead of its log
		clustertest.Stop(t, n)
		conn = clustertest.Connect(t, clustertest.Restart(t, n).NATSURL())
	}
	awaitStaleValue(t, conn, "later")
}

// TestLeaderlessNodeLeavesStaleReadsToOthers: a node that has lost the leader, but receives its
// beacons, stops serving once it has missed a write. When the others are gone too, it serves what
// it has.
func TestLeaderlessNodeLeavesStaleReadsToOthers(t *testing.T) {
	t.Parallel()
	w := clustertest.StartTransparentNetwork(t, 3)
	revision := clustertest.PutAtLeader(t, w.Nodes, "k", "old")
	leader, others := clustertest.Split(t, w.Nodes)
	apart, rest := others[0], []*node.Node{leader, others[1]}
	wait.Eventually(t, "the follower has the key", func() bool { return apart.Revision() >= revision })
	for _, n := range rest {
		w.RaftPath(apart, n).Hold(true, true)
	}
	clustertest.PutAtLeader(t, rest, "k", "new")
	conn := clustertest.Connect(t, apart.NATSURL())
	awaitOnlyValue(t, conn, "new")
	powerOff(t, rest...)
	awaitStaleValue(t, conn, "old")
}

// TestUnrecoveredNodeLeavesStaleReadsToOthers: a node that finds no leader after a restart could
// only reply with errors.
func TestUnrecoveredNodeLeavesStaleReadsToOthers(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	configs := grownConfigs(t, 2, nonvoters, func(c *node.Config) { c.NATS, c.NATSURL = "", conn.ConnectedUrl() })
	powerOff(t, growWithKey(t, configs)[1])
	c := configs[1]
	c.Raft, c.ElectionTimeout = freeport.Address(t), 0
	clustertest.Tuning(&c).Via = map[string]string{configs[0].Raft: clustertest.Nowhere}
	n := clustertest.Start(t, c)
	wait.Eventually(t, "the node is leaderless", func() bool { return clustertest.Inside(n).Verdict().Leaderless })
	awaitOnlyValue(t, conn, "stored")
}
