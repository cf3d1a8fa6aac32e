package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestRestoreReachesLaggingNode: a node is partitioned during a restore. When it reconnects it
// receives the restored state, and its watchers are notified.
func TestRestoreReachesLaggingNode(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	kept := clustertest.Put(t, leader, "kept", "then")
	backup, _ := clustertest.BackupOf(t, leader)
	seen := clustertest.Put(t, leader, "kept", "now")
	behind := others[0]
	if _, err := behind.Get(wait.Bounded(t), "kept", node.Stale(seen)); err != nil {
		t.Fatal(err)
	}
	w := clustertest.Watch(t, behind, ">")
	links[behind.ID()].Refuse()
	r := clustertest.RestoreInto(t, leader, backup)
	after := clustertest.Put(t, leader, "after", "v")
	if e, ok := w.TryNext(); ok || behind.Revision() != seen {
		t.Fatalf("the disconnected node is at revision %d and received %+v; want no change", behind.Revision(), e)
	}
	links[behind.ID()].Allow()
	wantReset(t, w, r.Revision)
	if e := clustertest.Next(t, w); e.Revision != after {
		t.Errorf("the next event is %+v; want revision %d", e, after)
	}
	if e, err := behind.Get(wait.Bounded(t), "kept", node.Stale(after)); err != nil || string(e.Value) != "then" || e.Revision != kept {
		t.Errorf("get = %+v, %v; want the backup's value and revision", e, err)
	}
	sameState(t, nodes)
}

// TestRestoreReachesNodeThatWasDown: the same for a node that was stopped. A watch that resumes
// from an old revision receives a Reset or is rejected.
func TestRestoreReachesNodeThatWasDown(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "kept", "then")
	backup, _ := clustertest.BackupOf(t, leader)
	seen := clustertest.Put(t, leader, "kept", "now")
	down := others[0]
	clustertest.Stop(t, down)
	r := clustertest.RestoreInto(t, leader, backup)
	after := clustertest.Put(t, leader, "after", "v")

	back := clustertest.Start(t, clustertest.ConfigOf(down))
	w, err := back.Watch(t.Context(), ">", fanout.FromRevision(seen+1))
	switch compacted := (*fanout.CompactedError)(nil); {
	case err == nil:
		wantReset(t, w, r.Revision)
		if e := clustertest.Next(t, w); e.Revision != after {
			t.Errorf("the next event is %+v; want revision %d", e, after)
		}
	case !errors.As(err, &compacted) || compacted.Oldest <= r.Revision:
		t.Errorf("watch from %d: %v; want an error that everything up to %d is gone", seen+1, err, r.Revision)
	}
	if e, err := back.Get(wait.Bounded(t), "kept", node.Stale(after)); err != nil || string(e.Value) != "then" {
		t.Errorf("get = %+v, %v; want the backup's value", e, err)
	}
	sameState(t, []*node.Node{leader, others[1], back})
}

// TestRestoreNeedsQuorum: a leader without a quorum does not start a restore.
func TestRestoreNeedsQuorum(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "then")
	backup, _ := clustertest.BackupOf(t, leader)
	last := clustertest.Put(t, leader, "k", "now")
	for _, n := range others {
		links[n.ID()].Refuse()
	}
	if _, err := leader.Restore(wait.Bounded(t), bytes.NewReader(backup)); !errors.Is(err, node.ErrNotLeader) {
		t.Errorf("restore without quorum: %v; want %v", err, node.ErrNotLeader)
	}
	if leader.Revision() != last {
		t.Errorf("the node is at revision %d; want %d", leader.Revision(), last)
	}
}

// dropConnections makes nodes close their Raft connections. Otherwise a node could request a vote
// on a connection that a link has cut, and then wait a whole election timeout before it retries.
func dropConnections(nodes []*node.Node) {
	for _, n := range nodes {
		clustertest.Inside(n).Consensus.Transport.(consensus.Transport).CloseStreams()
	}
}

// TestRestoreInterrupted: a leader loses all other nodes after it has loaded the backup, and
// reports an unknown outcome. A second restore makes all nodes converge, whichever one is the
// leader by then.
func TestRestoreInterrupted(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3, clustertest.KeepDeadLeader)
	leader, others := clustertest.Split(t, nodes)
	kept := clustertest.Put(t, leader, "kept", "then")
	backup, _ := clustertest.BackupOf(t, leader)
	last := clustertest.Put(t, leader, "kept", "now")
	for _, n := range others {
		links[n.ID()].Refuse()
	}
	// Skips the barrier, which would notice that the others are gone.
	b, err := fsm.ReadBackup(bytes.NewReader(backup))
	if err != nil {
		t.Fatal(err)
	}
	cluster, _ := clustertest.Inside(leader).Machine.Cluster()
	if err := b.MoveTo(cluster, last+1); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- clustertest.Inside(leader).Install(b, last+1, 0) }()
	clustertest.Impersonate(t, others[0]).Depose(leader, last+3) // the entry after the restored snapshot
	err = wait.Within(t, "restore", func() error { return <-done })
	errstest.OneLine(t, err, node.ErrUnknownOutcome, "restore it again")
	if loaded := clustertest.LoadedRevision(leader); loaded != last+1 || leader.Revision() != last {
		t.Fatalf("the leader has loaded revision %d, and serves %d; want %d and %d", loaded, leader.Revision(), last+1, last)
	}
	for _, n := range others {
		links[n.ID()].Allow()
	}
	dropConnections(nodes)
	clustertest.AwaitLeader(t, nodes)
	var r node.Restored
	wait.Eventually(t, "the backup is restored again", func() bool {
		for _, n := range nodes {
			if r, err = n.Restore(wait.Bounded(t), bytes.NewReader(backup)); err == nil {
				return true
			}
		}
		return false
	})
	sameState(t, nodes)
	for _, n := range nodes {
		if e, err := n.Get(wait.Bounded(t), "kept", node.Stale(r.Revision)); err != nil || e.Revision != kept {
			t.Errorf("%s returns %+v, %v; want the backup's revision", n.ID(), e, err)
		}
	}
}

// TestRestoreOutlivesLossOfLeadership: the same, but a node rejoins in time, so no second restore
// is needed.
func TestRestoreOutlivesLossOfLeadership(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3, clustertest.KeepDeadLeader)
	leader, others := clustertest.Split(t, nodes)
	kept := clustertest.Put(t, leader, "kept", "then")
	b := clustertest.Inside(leader).Machine.Backup()
	last := clustertest.Put(t, leader, "kept", "now")
	behind := others[0]
	clustertest.Stop(t, others[1]) // so that no node can be elected without the restored state
	links[behind.ID()].Refuse()
	cluster, _ := clustertest.Inside(leader).Machine.Cluster()
	if err := b.MoveTo(cluster, last+10); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- clustertest.Inside(leader).Install(b, last+10, wait.Timeout) }()
	clustertest.Impersonate(t, behind).Depose(leader, last+12) // the entry after the restored snapshot
	wait.Eventually(t, "the leader restores the backup and loses leadership", func() bool {
		return clustertest.LoadedRevision(leader) == last+10 && leader.Leader() == ""
	})
	links[behind.ID()].Allow()
	dropConnections([]*node.Node{leader, behind})
	clustertest.AwaitLeader(t, []*node.Node{leader, behind})
	if err := wait.Within(t, "the restore", func() error { return <-done }); err != nil {
		t.Fatalf("the restore: %v", err)
	}
	sameState(t, []*node.Node{leader, behind})
	for _, n := range []*node.Node{leader, behind} {
		if e, err := n.Get(wait.Bounded(t), "kept", node.Stale(last+10)); err != nil || e.Revision != kept {
			t.Errorf("%s returns %+v, %v; want the backup's revision", n.ID(), e, err)
		}
	}
}

// TestCrashDuringRestore: a node crashes after storing a restore's snapshot, but before removing
// the old log. It starts with the restored state, and accepts writes.
func TestCrashDuringRestore(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	kept := clustertest.Put(t, n, "kept", "then")
	b := clustertest.Inside(n).Machine.Backup()
	clustertest.Put(t, n, "kept", "now")
	last, term := clustertest.Inside(n).Consensus.Raft.LastIndex(), clustertest.Inside(n).Consensus.Raft.CurrentTerm()
	membership := clustertest.Inside(n).Consensus.Raft.GetConfiguration()
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	clustertest.Stop(t, n)

	clustertest.StoreSnapshot(t, config, b, cluster, last+10, term, membership)
	n = clustertest.StartReady(t, config)
	clustertest.WantValue(t, n, "kept", "then", kept)
	revision := clustertest.Put(t, n, "kept", "after")
	if revision <= last+10 {
		t.Errorf("the next write is at revision %d, want it above the restored state at %d", revision, last+10)
	}
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	clustertest.WantValue(t, n, "kept", "after", revision)
}

// TestBadSnapshotDropsNothing: a snapshot that cannot be read does not replace the existing log.
func TestBadSnapshotDropsNothing(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	revision := clustertest.Put(t, n, "k", "v")
	b := clustertest.Inside(n).Machine.Backup()
	last, term := clustertest.Inside(n).Consensus.Raft.LastIndex(), clustertest.Inside(n).Consensus.Raft.CurrentTerm()
	membership := clustertest.Inside(n).Consensus.Raft.GetConfiguration()
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	clustertest.Stop(t, n)

	clustertest.StoreSnapshot(t, config, b, cluster, last+10, term, membership)
	states, err := filepath.Glob(filepath.Join(config.DataDir, "snapshots", "*", "state.bin"))
	if err != nil || len(states) != 1 {
		t.Fatalf("snapshots = %v, %v; want one", states, err)
	}
	whole, err := os.ReadFile(states[0])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(states[0], whole[:len(whole)-1], 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrCorrupt, "snapshot")
	if err := os.RemoveAll(filepath.Dir(states[0])); err != nil { // an operator removes the corrupt snapshot
		t.Fatal(err)
	}
	clustertest.WantValue(t, clustertest.StartReady(t, config), "k", "v", revision)
}
