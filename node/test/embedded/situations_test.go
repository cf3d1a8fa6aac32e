package embedded_test

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	flagKey          = "app.flag"
	oldFlag, newFlag = "the-old-flag", "the-new-flag"
)

// situation is a node, and what its results must be.
type situation struct {
	*node.Node
	flag     string // the last acknowledged value of flagKey; empty if there is none
	had      string // an earlier value, if the node may have missed the last one
	revision uint64 // of flag
	backup   []byte // holds the same flag
	down     bool   // the node cannot reach a leader, so nothing that needs one may succeed
}

// flagged writes the flag at the leader, and returns the situation of n.
func flagged(t *testing.T, leader, n *node.Node) situation {
	t.Helper()
	s := situation{Node: n, flag: newFlag, revision: clustertest.Put(t, leader, flagKey, newFlag)}
	s.backup, _ = clustertest.BackupOf(t, leader)
	return s
}

func (s situation) restarted(t *testing.T) situation {
	t.Helper()
	s.Node = clustertest.Restart(t, s.Node)
	return s
}

// awaitDown waits until the node has noticed that it has no leader.
func (s situation) awaitDown(t *testing.T) situation {
	t.Helper()
	wait.Eventually(t, s.ID()+" is stale", func() bool { return clustertest.Inside(s.Node).Verdict().Stale && s.Leader() == "" })
	s.down = true
	return s
}

func awaitApplied(t *testing.T, n *node.Node, revision uint64) {
	t.Helper()
	if _, err := n.Get(wait.Bounded(t), flagKey, node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
}

// quicklyStale is for a node that never has a leader.
func quicklyStale(c *node.Config) { c.ElectionTimeout = 250 * time.Millisecond }

// hangDisk blocks the writes to a node's log until the test ends.
func hangDisk(t *testing.T, n *node.Node) {
	disk := clustertest.Inside(n).Consensus.Store.Writing()
	disk.Lock()
	wait.Release(t, disk.Unlock)
}

// trio is a cluster whose follower has applied the old flag.
type trio struct {
	*clustertest.Network
	leader, follower, other *node.Node
}

func startTrio(t *testing.T, adjust ...func(*node.Config)) trio {
	t.Helper()
	adjust = append(adjust, clustertest.ShortElectionTimeout, clustertest.NoWaitForRecord, clustertest.QuickClose)
	c := trio{Network: clustertest.StartTransparentNetwork(t, 3, adjust...)}
	leader, others := clustertest.Split(t, c.Nodes)
	c.leader, c.follower, c.other = leader, others[0], others[1]
	awaitApplied(t, c.follower, clustertest.Put(t, leader, flagKey, oldFlag))
	return c
}

// stopAtSnapshot stops the follower. It has no log to replay, so it can be read immediately after a
// restart.
func (c trio) stopAtSnapshot(t *testing.T) {
	t.Helper()
	clustertest.TakeSnapshot(t, c.follower)
	clustertest.Stop(t, c.follower)
}

// missed writes the flag, which the follower does not receive.
func (c trio) missed(t *testing.T) situation {
	t.Helper()
	s := flagged(t, c.leader, c.follower)
	s.had = oldFlag
	return s
}

// toFollower returns the link on which the leader replicates to the follower.
func (c trio) toFollower() *faultnet.Link { return c.Raft[c.leader.ID()+"-"+c.follower.ID()] }

// restartWithHungDisk restarts the follower, whose disk hangs before it can store any entry.
func (c trio) restartWithHungDisk(t *testing.T) *node.Node {
	t.Helper()
	c.toFollower().Refuse()
	n := clustertest.Restart(t, c.follower)
	hangDisk(t, n)
	c.toFollower().Allow()
	return n
}
