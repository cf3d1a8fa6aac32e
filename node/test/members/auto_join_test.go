package members_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// autoJoinConfigs returns the configurations of the initial members n1 to n3, and of an additional
// node n4.
func autoJoinConfigs(t *testing.T) []node.Config {
	t.Helper()
	configs := clustertest.BootstrapConfigs(t, 4)
	peers := maps.Clone(configs[0].Peers)
	delete(peers, "n4")
	for i := range configs {
		configs[i].Peers, configs[i].AutoJoin = peers, slices.Collect(maps.Values(peers))
	}
	return configs
}

func startAll(t *testing.T, configs []node.Config) (nodes []*node.Node) {
	t.Helper()
	for _, c := range configs {
		nodes = append(nodes, clustertest.Start(t, c))
	}
	return nodes
}

// awaitOutside waits until n reports reason for not being ready, and checks that it belongs to no
// cluster.
func awaitOutside(t *testing.T, n *node.Node, reason string) {
	t.Helper()
	wait.Eventually(t, n.ID()+" reports: "+reason, func() bool {
		if acceptsRaft(n) || len(n.Members()) > 0 {
			t.Fatalf("%s already participates in a cluster of %v", n.ID(), n.Members())
		}
		return strings.Contains(clustertest.Inside(n).Unready(), reason)
	})
}

// awaitJoined waits until n is ready, and is a voter that has finished its join.
func awaitJoined(t *testing.T, n *node.Node) {
	t.Helper()
	wait.Eventually(t, n.ID()+" has joined", func() bool {
		return clustertest.Inside(n).Members.Accepted() && !clustertest.Inside(n).Dir.Joining()
	})
	clustertest.AwaitMember(t, n, n.ID(), true)
	clustertest.WaitReady(t, n)
}

func removeMember(t *testing.T, nodes []*node.Node, id string) {
	t.Helper()
	wait.Retry(t, func() error { return clustertest.AwaitLeader(t, nodes).Remove(wait.Bounded(t), id) })
}

// TestAutoJoinAdditionalNode: a node that is not in Peers never bootstraps, even if it starts
// first. It joins once the cluster exists, and after its removal a restart does not bring it back.
func TestAutoJoinAdditionalNode(t *testing.T) {
	t.Parallel()
	configs := autoJoinConfigs(t)
	fourth := clustertest.Start(t, configs[3])
	awaitOutside(t, fourth, "is in a cluster yet")
	nodes := startAll(t, configs[:3])
	awaitJoined(t, fourth)
	if got, want := clustertest.Inside(fourth).Members.ClusterID(), clustertest.Inside(nodes[0]).Members.ClusterID(); got != want {
		t.Errorf("n4 is in cluster %q; want %q", got, want)
	}

	clustertest.Stop(t, fourth)
	removeMember(t, nodes, "n4")
	fourth = clustertest.Start(t, configs[3])
	wait.Eventually(t, "n4 learns of its removal", clustertest.Inside(fourth).Members.Removed.Load)
	if members := clustertest.AwaitLeader(t, nodes).Members(); len(members) != 3 {
		t.Errorf("the members are %v; want the initial three", members)
	}
}

// TestAutoJoinAfterLostDisk: an initial member that lost its disk stays out until it is removed,
// and then rejoins without a restart.
func TestAutoJoinAfterLostDisk(t *testing.T) {
	t.Parallel()
	configs := autoJoinConfigs(t)
	nodes := startAll(t, configs[:3])
	clustertest.Put(t, clustertest.AwaitLeader(t, nodes), "k", "v")
	for _, n := range nodes {
		clustertest.WaitReady(t, n)
	}
	clustertest.Stop(t, nodes[1])
	configs[1].DataDir = t.TempDir()
	emptied := clustertest.Start(t, configs[1])
	awaitOutside(t, emptied, "run watchcast remove n2")

	removeMember(t, []*node.Node{nodes[0], nodes[2]}, "n2")
	awaitJoined(t, emptied)
	clustertest.Stop(t, emptied)
	emptied = clustertest.StartReady(t, configs[1])
	if e, err := emptied.Get(wait.Bounded(t), "k", node.Stale(0)); err != nil || string(e.Value) != "v" {
		t.Errorf("after a restart, n2 has %q, %v; want v", e.Value, err)
	}
}

// TestAutoJoinBootstrapsNoSecondCluster: all initial members lose their disks, and only n4 still
// has data. It has no quorum, so no leader announces the cluster.
func TestAutoJoinBootstrapsNoSecondCluster(t *testing.T) {
	t.Parallel()
	configs := autoJoinConfigs(t)
	nodes := startAll(t, configs)
	awaitJoined(t, nodes[3])
	for _, n := range nodes {
		clustertest.Stop(t, n)
	}
	for i := range 3 {
		configs[i].DataDir, configs[i].AutoJoin = t.TempDir(), []string{configs[3].Raft}
	}

	emptied := startAll(t, configs[:3])
	for _, n := range emptied {
		awaitOutside(t, n, "until every node in --auto-join responds")
	}
	fourth := clustertest.Start(t, configs[3])
	for _, n := range emptied {
		awaitOutside(t, n, "waiting to join the cluster of n4")
	}

	// Having seen the cluster, they do not bootstrap even when it has vanished from DNS.
	clustertest.Stop(t, fourth)
	for i, n := range emptied {
		clustertest.Stop(t, n)
		configs[i].AutoJoin = []string{configs[i].Raft}
	}
	for _, n := range startAll(t, configs[:3]) {
		awaitOutside(t, n, "is in a cluster yet")
	}
}

// TestAutoJoinRejectsTwoClusters: a node that finds two clusters joins neither.
func TestAutoJoinRejectsTwoClusters(t *testing.T) {
	t.Parallel()
	a, b := clustertest.StartSeed(t), clustertest.StartSeed(t)
	c := clustertest.Single(t)
	c.ID, c.Raft = "n2", freeport.Address(t)
	c.AutoJoin = []string{clustertest.ConfigOf(a).Raft, clustertest.ConfigOf(b).Raft}
	awaitOutside(t, clustertest.Start(t, c), "belong to different clusters")
}

// TestAutoJoinWithExtendedPeers: an operator may add a new node to Peers, so that no bootstrap can
// succeed without it.
func TestAutoJoinWithExtendedPeers(t *testing.T) {
	t.Parallel()
	configs := autoJoinConfigs(t)
	clustertest.AwaitLeader(t, startAll(t, configs[:3]))
	c := configs[3]
	c.Peers = maps.Clone(c.Peers)
	c.Peers[c.ID] = c.Raft
	awaitJoined(t, clustertest.Start(t, c))
}
