package watch_test

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestWatchFromAFutureRevisionIsReset: an application has saved a revision of an earlier cluster.
func TestWatchFromAFutureRevisionIsReset(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	onEmptyStore := clustertest.Watch(t, n, "k", fanout.FromRevision(1000))
	last := clustertest.Put(t, n, "k", "1")
	wantOps(t, onEmptyStore, fanout.Reset, fanout.Put)
	for _, policy := range []fanout.Policy{fanout.Cancel, fanout.Conflate} {
		next := clustertest.Watch(t, n, "k", fanout.FromRevision(last+1), fanout.WithPolicy(policy))
		future := clustertest.Watch(t, n, "k", fanout.FromRevision(last+1000), fanout.WithPolicy(policy))
		last = clustertest.Put(t, n, "k", "2")
		wantOps(t, next, fanout.Put)
		wantOps(t, future, fanout.Reset, fanout.Put)
	}
}

// TestOnlyALeaderKnowsThatARevisionIsInTheFuture: a node without one may merely have missed it.
func TestOnlyALeaderKnowsThatARevisionIsInTheFuture(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, followers := clustertest.Split(t, nodes)
	n := followers[0]
	stored := clustertest.Put(t, leader, "k", "1")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(stored)); err != nil {
		t.Fatal(err)
	}
	live := clustertest.Watch(t, n, "k")
	clustertest.Stop(t, followers[1])
	clustertest.Stop(t, leader)
	wait.Eventually(t, "the node has no leader", func() bool { return live.Stale() != nil && n.Leader() == "" })
	future := clustertest.Watch(t, n, "k", fanout.FromRevision(stored+1000))
	if e, ok := future.TryNext(); ok {
		t.Fatalf("got %v before the node had a leader", e)
	}
	clustertest.Restart(t, leader)
	clustertest.Restart(t, followers[1])
	wantOps(t, future, fanout.Reset)
}
