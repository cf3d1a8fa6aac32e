package storage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"sync"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestFormerLeaderRejoinsInFewRequests: the leader finds the end of the common log with a
// logarithmic number of requests, and the former leader ends with exactly the cluster's keys.
func TestFormerLeaderRejoinsInFewRequests(t *testing.T) {
	t.Parallel()
	const uncommitted = 300
	want := map[string]string{"common": "", "later": "", "last": "again"}
	for name, c := range map[string]struct {
		former, leader bool // has compacted its log
		restored       bool // the former leader has restored a backup without a quorum
	}{
		"whole logs":                    {},
		"snapshot at the former leader": {former: true},
		"snapshot at the leader":        {leader: true},
		"restore without a quorum":      {restored: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes, links := clustertest.StartLinked(t, 3, clustertest.KeepDeadLeader, clustertest.NoWaitForRecord, clustertest.QuickClose)
			former, others := clustertest.Split(t, nodes)
			putMany(t, former, "common", 200)
			if c.former {
				compactTo(t, former, 1)
			}
			common := clustertest.Inside(former).Consensus.LastIndex()
			for _, n := range others {
				wait.Eventually(t, n.ID()+" applies all entries", func() bool { return clustertest.Inside(n).Consensus.AppliedIndex() >= common })
				clustertest.Shutdown(t, n)
			}
			if from := clustertest.Impersonate(t, others[0]); c.restored {
				clustertest.RestoreAlone(t, former, from)
			} else {
				ctx, cancel := context.WithCancel(t.Context())
				var puts sync.WaitGroup
				for range uncommitted {
					puts.Go(func() { former.Put(ctx, "uncommitted", nil) })
				}
				from.Depose(former, common+uncommitted)
				cancel()
				puts.Wait()
			}
			clustertest.Shutdown(t, former)

			for i, n := range others {
				others[i] = clustertest.Restart(t, n, clustertest.ShortElectionTimeout)
			}
			leader := clustertest.AwaitLeader(t, others)
			putMany(t, leader, "later", uncommitted)
			// Only a leader that is elected after these entries has to search.
			if err := clustertest.Inside(leader).Consensus.TransferLeadership(wait.Bounded(t), ""); err != nil {
				t.Fatal(err)
			}
			clustertest.PutAtLeader(t, others, "last", "v")
			if leader = clustertest.AwaitLeader(t, others); c.leader { // the search overshoots the start of its log
				compactTo(t, leader, clustertest.Inside(leader).Consensus.LastIndex()-common+10)
			}

			link := links[former.ID()]
			requests := func() int { return link.Count("PrevLogEntry") - link.Count("PrevLogEntry\x00") } // without heartbeats
			before := requests()
			former = clustertest.Restart(t, former)
			wait.Eventually(t, "the former leader has the three committed keys", func() bool { return former.Status().Keys == 3 })
			if sent := requests() - before; sent == 0 || sent > uncommitted/3 {
				t.Errorf("the leader sent %d requests, want 1 to %d", sent, uncommitted/3)
			}
			last := clustertest.PutAtLeader(t, others, "last", "again")
			listing, err := former.List(wait.Bounded(t), ">", node.Stale(last))
			if err != nil {
				t.Fatal(err)
			}
			keys := make(map[string]string)
			for e := range listing.Entries() {
				keys[e.Key] = string(e.Value)
			}
			if !maps.Equal(keys, want) {
				t.Errorf("the former leader has %v, want %v", keys, want)
			}
		})
	}
}

func putMany(t *testing.T, n *node.Node, key string, count int) {
	var puts sync.WaitGroup
	for range count {
		puts.Go(func() {
			if _, err := n.Put(wait.Bounded(t), key, nil); err != nil {
				t.Error(err)
			}
		})
	}
	puts.Wait()
}

func compactTo(t *testing.T, n *node.Node, trailing uint64) {
	t.Helper()
	if err := clustertest.Inside(n).Consensus.Compact(trailing); err != nil {
		t.Fatal(err)
	}
}

// TestSnapshotWithinTheLog: a search that overshoots can make the leader send a snapshot whose
// entries the node has, without knowing that they are committed. The node keeps its log, because it
// may be part of the quorum for the later ones.
func TestSnapshotWithinTheLog(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader)
	leader, others := clustertest.Split(t, nodes)
	n := others[0]
	revision := clustertest.Put(t, leader, "k", "v")
	compactTo(t, leader, 1)
	snapshot, data := clustertest.NewestSnapshot(t, leader)
	wait.Eventually(t, "the node applies the write", func() bool { return n.Revision() >= revision })
	clustertest.Shutdown(t, others[1])
	clustertest.Shutdown(t, leader)
	from, last, term := clustertest.Impersonate(t, leader), clustertest.LastEntry(t, n), clustertest.Inside(n).Consensus.CurrentTerm()+1
	from.Append(n, term, last, 40)
	snapshot.Index, snapshot.Term = last.Index+10, term
	if answer, err := from.Install(n, term, snapshot, data); err != nil || !answer.Success {
		t.Fatalf("Install = %+v, %v; want success", answer, err)
	}
	if kept, err := clustertest.Inside(n).Consensus.Store.Log.LastIndex(); err != nil || kept != last.Index+40 {
		t.Errorf("the log ends at %d, %v; want %d", kept, err, last.Index+40)
	}
	from.Append(n, term, raft.Log{Index: snapshot.Index, Term: term}, 31)
}

// TestRejoinInAnIdleCluster: after a snapshot that ends before its own log, a former leader needs
// one more entry to be ready and to vote. It gets one although nobody writes.
func TestRejoinInAnIdleCluster(t *testing.T) {
	t.Parallel()
	const uncommitted = 300
	nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader, clustertest.NoWaitForRecord, clustertest.QuickClose)
	former, others := clustertest.Split(t, nodes)
	putMany(t, former, "common", 200)
	common := clustertest.Inside(former).Consensus.LastIndex()
	for _, n := range others {
		wait.Eventually(t, n.ID()+" applies all entries", func() bool { return clustertest.Inside(n).Consensus.AppliedIndex() >= common })
		clustertest.Shutdown(t, n)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var puts sync.WaitGroup
	for range uncommitted {
		puts.Go(func() { former.Put(ctx, "uncommitted", nil) })
	}
	clustertest.Impersonate(t, others[0]).Depose(former, common+uncommitted)
	cancel()
	puts.Wait()
	clustertest.Shutdown(t, former)

	for i, n := range others {
		others[i] = clustertest.Restart(t, n, clustertest.ShortElectionTimeout)
	}
	putMany(t, clustertest.AwaitLeader(t, others), "later", uncommitted/2)
	if err := clustertest.Inside(clustertest.AwaitLeader(t, others)).Consensus.TransferLeadership(wait.Bounded(t), ""); err != nil {
		t.Fatal(err)
	}
	clustertest.PutAtLeader(t, others, "last", "v")
	// The leader keeps the end of the common log, but the search overshoots it.
	leader := clustertest.AwaitLeader(t, others)
	compactTo(t, leader, clustertest.Inside(leader).Consensus.LastIndex()-common+10)

	former = clustertest.Restart(t, former)
	wait.Eventually(t, "the former leader is ready", func() bool { return clustertest.Inside(former).Unready() == "" })
	if keys := former.Status().Keys; keys != 3 {
		t.Errorf("the former leader has %d keys, want 3", keys)
	}
}

// TestUnloadedSnapshotIsNotAcknowledged: a node whose log a snapshot has replaced stores a second
// one, but cannot load it. It does not have that state, however often the leader sends it.
func TestUnloadedSnapshotIsNotAcknowledged(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader)
	leader, others := clustertest.Split(t, nodes)
	n := others[0]
	revision := clustertest.Put(t, leader, "k", "v")
	compactTo(t, leader, 1)
	snapshot, data := clustertest.NewestSnapshot(t, leader)
	wait.Eventually(t, "the node applies the write", func() bool { return n.Revision() >= revision })
	clustertest.Shutdown(t, others[1])
	clustertest.Shutdown(t, leader)
	from, last, term := clustertest.Impersonate(t, leader), clustertest.LastEntry(t, n), clustertest.Inside(n).Consensus.CurrentTerm()+2
	from.Append(n, term-1, last, 40)
	snapshot.Index, snapshot.Term = last.Index+10, term
	if answer, err := from.Install(n, term, snapshot, data); err != nil || !answer.Success {
		t.Fatalf("Install = %+v, %v; want success", answer, err)
	}

	unknown := []byte("a snapshot in an unknown format")
	unknown = binary.LittleEndian.AppendUint32(unknown, crc32.Checksum(unknown, crc32.MakeTable(crc32.Castagnoli)))
	snapshot.Index, snapshot.Size = last.Index+20, int64(len(unknown))
	for attempt := range 2 {
		if answer, _ := from.Install(n, term, snapshot, bytes.NewReader(unknown)); answer.Success {
			t.Fatalf("attempt %d: the node acknowledged a snapshot that it cannot load", attempt+1)
		}
	}
}
