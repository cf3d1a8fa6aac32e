package storage_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// TestLateSnapshot: a snapshot arrives late, when the node has newer entries. It changes nothing: the
// node keeps what it has acknowledged since, and has it when it becomes leader.
func TestLateSnapshot(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "then")
	if err := clustertest.Inside(leader).Consensus.Compact(consensus.MinTrailing); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, others[1]) // only the other follower stores the next entries
	node := others[0]
	wait.Eventually(t, "it has applied that", func() bool { return node.Status().Keys == 1 })
	w := clustertest.Watch(t, node, ">")
	last := clustertest.Put(t, leader, "k", "now")
	wait.Eventually(t, "it has committed that", func() bool { return clustertest.Inside(node).Consensus.Raft.CommitIndex() >= last })
	sendSnapshot(t, leader, node)
	if e := clustertest.Next(t, w); e.Revision != last {
		t.Errorf("a watcher received %+v; want revision %d", e, last)
	}
	clustertest.WantEntry(t, node, "k", "now")
	if err := clustertest.Inside(leader).Consensus.TransferLeadership(wait.Bounded(t), ""); err != nil {
		t.Fatal(err)
	}
	clustertest.WaitReady(t, node)
	clustertest.WantValue(t, node, "k", "now", last)
	after := clustertest.Put(t, node, "k", "after")
	if e := clustertest.Next(t, w); e.Revision != after {
		t.Errorf("then it received %+v; want revision %d", e, after)
	}
}

// sendSnapshot sends the leader's newest snapshot to another node, as Raft does.
func sendSnapshot(t *testing.T, leader, to *node.Node) {
	t.Helper()
	meta, data := clustertest.NewestSnapshot(t, leader)
	if answer, err := clustertest.Impersonate(t, leader).Install(to, clustertest.Inside(leader).Consensus.Raft.CurrentTerm(), meta, data); err != nil || !answer.Success {
		t.Fatalf("%+v, %v", answer, err)
	}
}

// TestSnapshotSentTwice: if the response to a snapshot is lost, the leader sends it again. That changes
// nothing, and watchers receive only one Reset.
func TestSnapshotSentTwice(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	node := others[0]
	links[node.ID()].Refuse()
	clustertest.Put(t, leader, "k", "what it is behind")
	if err := clustertest.Inside(leader).Consensus.Compact(consensus.MinTrailing); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, leader)
	clustertest.Stop(t, others[1])
	links[node.ID()].Allow()
	term := clustertest.Inside(node).Consensus.Raft.CurrentTerm() + 1
	w := clustertest.Watch(t, node, ">")
	send := func() {
		t.Helper()
		snapshot, data := clustertest.NewestSnapshot(t, leader)
		if answer, err := clustertest.Impersonate(t, leader).Install(node, term, snapshot, data); err != nil || !answer.Success {
			t.Fatalf("%+v, %v", answer, err)
		}
	}
	send()
	told := clustertest.Next(t, w).Revision
	send()
	if again := clustertest.Inside(node).Ring.Revision(); again != told {
		t.Errorf("its watchers were told to read again up to revision %d, and then up to %d", told, again)
	}
}

// TestLeaderGoesWithinSnapshot: a leader stalls while it sends a snapshot. The node that receives it
// does not wait, and takes part in the next election.
func TestLeaderGoesWithinSnapshot(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.ShortElectionTimeout, func(c *node.Config) { clustertest.Tuning(c).SnapshotStall = time.Second })
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	const size = 1 << 20
	rest, silent := io.Pipe()
	sent := make(chan error, 1)
	meta := &raft.SnapshotMeta{Version: 1, Index: clustertest.Inside(leader).Consensus.Raft.LastIndex() + 1000, Term: 1, Size: size}
	go func() {
		_, err := clustertest.Impersonate(t, leader).Install(others[0], clustertest.Inside(leader).Consensus.Raft.CurrentTerm(), meta, io.MultiReader(bytes.NewReader(make([]byte, size/2)), rest))
		sent <- err
	}()
	wait.Eventually(t, "it is sent the first half", func() bool {
		written, err := datadir.Named(clustertest.Inside(others[0]).Dir.Snapshots(), "", raftstore.UnfinishedSuffix)
		return err == nil && len(written) > 0
	})
	clustertest.Stop(t, leader)
	clustertest.Put(t, clustertest.AwaitLeader(t, others), "k", "w")
	silent.Close()
	if err := wait.Within(t, "the snapshot", func() error { return <-sent }); err == nil {
		t.Error("half a snapshot was taken")
	}
}

// TestNoVoteBelowSnapshot: a node has received a snapshot that is older than the end of its log, and no
// entries after it yet. It grants no vote to a node with the same log that lacks what the snapshot
// contains. After the next entry it votes again.
func TestNoVoteBelowSnapshot(t *testing.T) {
	t.Parallel()
	clustertest.OnDiskAndInMemory(t, func(t *testing.T, adjust func(*node.Config)) {
		nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader, adjust)
		leader, others := clustertest.Split(t, nodes)
		n, other := others[0], others[1]
		clustertest.Put(t, leader, "k", "v")
		if err := clustertest.Inside(leader).Consensus.Compact(consensus.MinTrailing); err != nil {
			t.Fatal(err)
		}
		snapshot, data := clustertest.NewestSnapshot(t, leader)
		end := clustertest.Inside(leader).Consensus.Raft.LastIndex()
		wait.Eventually(t, "it has all", func() bool { return clustertest.Inside(n).Consensus.Raft.AppliedIndex() >= end })
		clustertest.Stop(t, leader)
		clustertest.Stop(t, other)
		from, candidate, last, term := clustertest.Impersonate(t, leader), clustertest.Impersonate(t, other), clustertest.LastEntry(t, n), clustertest.Inside(n).Consensus.Raft.CurrentTerm()

		// An old leader sent it entries that are never committed. The next leader continues from a
		// snapshot before them.
		from.Append(n, term+1, last, 40)
		older := raft.Log{Index: last.Index + 40, Term: term + 1}
		snapshot.Index, snapshot.Term = last.Index+10, term+2
		if answer, err := from.Install(n, term+2, snapshot, data); err != nil || !answer.Success {
			t.Fatalf("the snapshot: %+v, %v", answer, err)
		}
		if candidate.Votes(n, term+3, older) {
			t.Error("it votes for a log without what the snapshot has committed")
		}
		from.Append(n, term+4, raft.Log{Index: snapshot.Index, Term: snapshot.Term}, 1)
		if candidate.Votes(n, term+5, older) {
			t.Error("it votes for a log that is older than its own")
		}
		if !candidate.Votes(n, term+6, raft.Log{Index: snapshot.Index + 1, Term: term + 4}) {
			t.Error("it does not vote for a log like its own")
		}
	})
}
