package members_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestSleeperElectsANewVoter: while n3 is down, n4 joins or is promoted, and replaces n1. Then n2
// fails, and n3 returns. The two running voters elect a leader, although n3 does not know that n4
// is one.
func TestSleeperElectsANewVoter(t *testing.T) {
	t.Parallel()
	for name, promoted := range map[string]bool{"joined": false, "promoted": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			configs := grownConfigs(t, 4, withTLS(t), func(c *node.Config) { c.Nonvoter = promoted && c.ID == "n4" })
			var nodes []*node.Node
			if promoted {
				nodes = growWithKey(t, configs)
				powerOff(t, nodes[2])
				wait.Retry(t, func() error {
					return clustertest.AwaitLeader(t, nodes[:2]).Promote(wait.Bounded(t), "n4")
				})
			} else {
				nodes = growWithKey(t, configs[:3])
				powerOff(t, nodes[2])
				nodes = append(nodes, clustertest.Join(t, configs[3]))
			}
			replaceFirst(t, nodes[0], nodes[3])
			powerOff(t, nodes[1])
			wantServing(t, []*node.Node{nodes[3], clustertest.Start(t, configs[2])})
		})
	}
}

// replaceFirst waits until successor is a voter, and then removes first and stops it.
func replaceFirst(t *testing.T, first, successor *node.Node) {
	t.Helper()
	clustertest.AwaitMember(t, successor, successor.ID(), true)
	wait.Retry(t, func() error { return first.Leave(wait.Bounded(t)) })
	clustertest.AwaitGone(t, successor, first.ID())
	powerOff(t, first)
}

// TestRemovedNodeCannotWinThroughASleeper: while n3 is down, n4 joins, stops, and is removed. Its
// log is newer than the sleeper's and still lists it as a voter, but the other voters deny it a
// quorum.
func TestRemovedNodeCannotWinThroughASleeper(t *testing.T) {
	t.Parallel()
	configs := grownConfigs(t, 5)
	nodes := growWithKey(t, configs[:3])
	powerOff(t, nodes[2])
	removed, spare := clustertest.Join(t, configs[3]), clustertest.Join(t, configs[4])
	for _, id := range []string{"n4", "n5"} {
		clustertest.AwaitMember(t, removed, id, true)
	}
	powerOff(t, removed)
	running := []*node.Node{nodes[0], nodes[1], spare}
	removeMember(t, running, "n4")
	for _, n := range running {
		clustertest.AwaitGone(t, n, "n4")
	}
	powerOff(t, nodes[0])
	sleeper, removed := clustertest.Start(t, configs[2]), clustertest.Start(t, configs[3])
	wait.Eventually(t, "n4 learns of its removal", func() bool {
		if removed.Leader() == "n4" {
			t.Fatal("the removed node was elected")
		}
		return clustertest.Inside(removed).Members.Removed.Load()
	})
	wantServing(t, []*node.Node{nodes[1], spare, sleeper})
}

// TestSleeperDialsNewMembers: n2 is down while n3 replaces n1, so no NATS server knows both of the
// others' addresses. They connect without a restart, by name.
func TestSleeperDialsNewMembers(t *testing.T) {
	t.Parallel()
	configs := grownConfigs(t, 3, func(c *node.Config) {
		c.Nonvoter, c.ClusterSecret = c.ID == "n2", "not a secret"
		c.Routes = strings.Replace(freeport.Address(t), "127.0.0.1", "localhost", 1)
	})
	configs[1].JoinRoutes, configs[2].JoinRoutes = []string{configs[0].Routes}, []string{configs[0].Routes}
	nodes := growWithKey(t, configs[:2])
	powerOff(t, nodes[1])
	successor := clustertest.Join(t, configs[2])
	replaceFirst(t, nodes[0], successor)
	sleeper := clustertest.Start(t, configs[1])
	wait.Eventually(t, "the sleeper is ready", func() bool { return clustertest.Inside(sleeper).Unready() == "" })
	if _, err := clustertest.NewClient(t, sleeper.NATSURL()).Put(wait.Bounded(t), "later", nil); err != nil {
		t.Errorf("put through the sleeper's NATS server: %v", err)
	}
	dials := func(from *node.Node, address string) bool {
		z, err := clustertest.Inside(from).Broker.Server().Varz(nil)
		return err == nil && slices.Contains(z.Cluster.URLs, address)
	}
	if !dials(sleeper, configs[2].Routes) && !dials(successor, configs[1].Routes) {
		t.Error("neither NATS server dials the other by its name")
	}
}
