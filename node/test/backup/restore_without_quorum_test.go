package backup_test

import (
	"bytes"
	"context"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestRestoreBelowOldLeader: a leader that has lost its quorum gets ahead of the others, which
// restore a backup in the meantime. When it reconnects it follows the new leader, even though the
// restored snapshot is below the end of its log.
func TestRestoreBelowOldLeader(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, alone := range map[string]func(t *testing.T, old *node.Node){
		"with uncommitted entries": func(t *testing.T, old *node.Node) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			last := clustertest.Inside(old).Consensus.Raft.LastIndex()
			for range 50 { // only this node has these
				go old.Put(ctx, "uncommitted", nil)
			}
			wait.Eventually(t, "the old leader's log grows", func() bool { return clustertest.Inside(old).Consensus.Raft.LastIndex() >= last+50 })
		},
		"with a restore of its own": func(t *testing.T, old *node.Node) { clustertest.RestoreAlone(t, old) },
	} {
		cases.Run(t, name, func(t *testing.T) {
			clustertest.OnDiskAndInMemory(t, func(t *testing.T, adjust func(*node.Config)) { restoreBelow(t, adjust, alone) })
		})
	}
}

// restoreBelow partitions a leader, and calls alone to put it ahead of the others, which then
// restore a backup. It reconnects the old leader, and checks that it follows.
func restoreBelow(t *testing.T, adjust func(*node.Config), alone func(t *testing.T, old *node.Node)) {
	w := clustertest.StartNetwork(t, adjust)
	old, others := clustertest.Split(t, w.Nodes)
	clustertest.Put(t, old, "k", "then")
	backup, _ := clustertest.BackupOf(t, old)
	clustertest.Put(t, old, "k", "now")
	watcher := clustertest.Watch(t, old, "after")
	w.Apart(old).Each((*faultnet.Link).Refuse)
	alone(t, old)
	next := clustertest.AwaitLeader(t, others)
	r, err := next.Restore(wait.Bounded(t), bytes.NewReader(backup))
	if err != nil {
		t.Fatal(err)
	}
	if end := clustertest.Inside(old).Consensus.Raft.LastIndex(); end <= r.Revision+1 {
		t.Fatalf("the old leader's log ends at %d, but the test needs it to extend beyond the restore at %d", end, r.Revision)
	}
	w.Apart(old).Heal()
	clustertest.PutAtLeader(t, w.Nodes, "after", "v")
	sameState(t, w.Nodes)
	clustertest.WantEntry(t, old, "k", "then")
	told(t, old, watcher, "after", "v")
	watcher = clustertest.Watch(t, old, "again")
	clustertest.PutAtLeader(t, w.Nodes, "again", "v")
	told(t, old, watcher, "again", "v")
}

// TestRejoinAfterRestoreWithoutQuorum: a leader lost its quorum during a restore. The next leader
// has the whole log, but the old one cannot append it to its restored state, so the new leader
// takes a snapshot and sends that.
func TestRejoinAfterRestoreWithoutQuorum(t *testing.T) {
	t.Parallel()
	clustertest.OnDiskAndInMemory(t, func(t *testing.T, adjust func(*node.Config)) {
		w := clustertest.StartNetwork(t, adjust)
		old, others := clustertest.Split(t, w.Nodes)
		clustertest.Put(t, old, "k", "v")
		watcher := clustertest.Watch(t, old, "after")
		w.Apart(old).Each((*faultnet.Link).Refuse)
		clustertest.RestoreAlone(t, old)
		clustertest.PutAtLeader(t, others, "next", "v")
		w.Apart(old).Heal()
		sameState(t, w.Nodes)
		next, spare := others[0], others[1]
		if clustertest.AwaitLeader(t, w.Nodes) == spare {
			next, spare = spare, next
		}
		clustertest.Stop(t, spare)
		last := clustertest.PutAtLeader(t, []*node.Node{old, next}, "after", "v") // a quorum needs the node that was behind
		if e, err := old.Get(wait.Bounded(t), "after", node.Stale(last)); err != nil || string(e.Value) != "v" {
			t.Errorf("get on the old leader = %+v, %v; want v", e, err)
		}
		told(t, old, watcher, "after", "v")
		if trailing := clustertest.Inside(next).Consensus.Raft.ReloadableConfig().TrailingLogs; trailing < consensus.MinTrailing {
			t.Errorf("the leader now keeps only %d entries for lagging nodes, want at least MinTrailing", trailing)
		}
	})
}

// TestRestartedLeaderReplacesAnAbandonedRestore: the third node is gone, so the next leader can
// commit nothing until the former one has its snapshot. After a restart, Raft takes no snapshot
// before the first commit.
func TestRestartedLeaderReplacesAnAbandonedRestore(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, prepare := range map[string]func(*testing.T, *node.Node){
		"without a snapshot":                func(*testing.T, *node.Node) {},
		"with a snapshot and its whole log": clustertest.TakeSnapshot,
	} {
		cases.Run(t, name, func(t *testing.T) {
			w := clustertest.StartNetwork(t, clustertest.NoWaitForRecord, clustertest.QuickClose)
			old, others := clustertest.Split(t, w.Nodes)
			first := clustertest.Put(t, old, "k", "v")
			for _, n := range w.Nodes {
				if err := clustertest.Inside(n).Await(wait.Bounded(t), first); err != nil {
					t.Fatal(err)
				}
			}
			watcher := clustertest.Watch(t, old, ">", fanout.FromRevision(first+1))
			prepare(t, others[0])
			w.Apart(old).Each((*faultnet.Link).Refuse)
			clustertest.RestoreAlone(t, old)
			written := clustertest.PutAtLeader(t, others, "next", "v")
			for _, n := range others {
				clustertest.Shutdown(t, n)
			}
			next := clustertest.Restart(t, others[0])
			w.Apart(old).Heal()
			clustertest.PutAtLeader(t, []*node.Node{old, next}, "after", "v")
			if e := clustertest.Next(t, watcher); e.Op != fanout.Put || e.Key != "next" || e.Revision > written {
				t.Errorf("the watcher received %v of %q at revision %d; want the put at %d", e.Op, e.Key, e.Revision, written)
			}

			clustertest.Shutdown(t, old) // both now start from that snapshot
			clustertest.Shutdown(t, next)
			nodes := []*node.Node{clustertest.Restart(t, old), clustertest.Restart(t, next), clustertest.Restart(t, others[1])}
			clustertest.PutAtLeader(t, nodes, "last", "v")
			sameState(t, nodes)
			for _, key := range []string{"k", "next", "after"} {
				clustertest.WantEntry(t, nodes[0], key, "v")
			}
		})
	}
}

// told waits until a watcher receives the last value of a key, or a Reset after which the store has
// that value.
func told(t *testing.T, n *node.Node, w *fanout.Watcher, key, value string) {
	t.Helper()
	for {
		e := clustertest.Next(t, w)
		now, err := clustertest.Inside(n).Machine.Get(key)
		if e.Op == fanout.Put && string(e.Value) == value || e.Op == fanout.Reset && err == nil && string(now.Value) == value {
			return
		}
	}
}
