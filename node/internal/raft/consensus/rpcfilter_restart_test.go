package consensus

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestRestartedFollowerKeepsItsLog: a real leader backs up by one entry whenever a follower fails
// to store a request, until it is below that follower's snapshot. The follower then restarts, which
// resets its commit index.
func TestRestartedFollowerKeepsItsLog(t *testing.T) {
	withMemberOnDisk(t, func(t *testing.T, follower *member) {
		var disk faultyStore
		disk.LogStore, follower.Store.Log.LogStore = follower.Store.Log.LogStore, &disk
		must(t, follower.receive(follower.snapshotOf(stateAt(t, 20, 0), 2, entryID{20, 2})).Error)

		leader := startMember(t, nil)
		leader.follow()
		must(t, leader.Compact(0))
		leader.receiveEntries(2, entryID{10, 2}, 20, 20)
		var reachable atomic.Pointer[member]
		reachable.Store(follower)
		leader.script(failRPC, "n0", "n3")
		leader.script(func(rpc raft.RPC) {
			to := reachable.Load()
			if to == nil {
				failRPC(rpc)
				return
			}
			request, ok := rpc.Command.(*raft.AppendEntriesRequest)
			_, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
			if isSnapshot || ok && request.PrevLogEntry == 20 && disk.full.Load() {
				reachable.Store(nil)
			}
			to.requests <- rpc
		}, "n2")
		term := leader.lead()
		must(t, <-leader.put())
		committed := leader.CommitIndex()

		disk.full.Store(true)
		leader.put()
		for reachable.Load() != nil {
			time.Sleep(time.Millisecond)
		}
		synctest.Wait()
		disk.full.Store(false)
		follower = follower.restart()
		reachable.Store(follower)
		time.Sleep(memberTimeout / 2)
		reachable.Store(nil)
		synctest.Wait()

		if sent := sentTo[*raft.InstallSnapshotRequest](leader, "n2"); len(sent) > 0 || follower.LastIndex() <= committed {
			t.Errorf("the leader sent %d snapshots, and the log ends at %d; want none and %d", len(sent), follower.LastIndex(), committed+1)
		}
		if follower.restart().votesFor("n3", term+1, entryID{20, 2}) {
			t.Errorf("the follower voted for a log that ends at 20, although it has helped to commit entry %d", committed)
		}
		time.Sleep(time.Minute) // Raft does not wait for its replication to end
	})
}

// TestWhichSnapshotsCountAsCommitted: the follower restarts in term 3, from a snapshot at entry 20
// of term 2. It gets one request that starts at entry 10, and then an older snapshot.
func TestWhichSnapshotsCountAsCommitted(t *testing.T) {
	for name, c := range map[string]struct {
		restoredAt     uint64
		term, last     uint64 // of the request and its entries
		accepted, kept bool
	}{
		"an ordinary snapshot":                 {0, 3, 10, true, true},
		"a backup":                             {19, 3, 10, false, false},
		"a deposed leader contradicts it":      {0, 1, 20, false, true},
		"the leader contradicts its end":       {0, 3, 20, false, false},
		"the leader contradicts earlier terms": {0, 3, 15, false, false},
	} {
		withMemberOnDisk(t, func(t *testing.T, m *member) {
			must(t, m.receive(m.snapshotOf(stateAt(t, 18, c.restoredAt), 3, entryID{20, 2})).Error)
			m = m.restart()
			accepted := m.receiveEntries(c.term, entryID{10, 2}, c.last, 0).Success
			m.receiveSnapshot(3, entryID{5, 2})
			if kept := m.AppliedIndex() == 20; accepted != c.accepted || kept != c.kept {
				t.Errorf("%s: the request is accepted: %v, and the snapshot kept: %v; want %v and %v", name, accepted, kept, c.accepted, c.kept)
			}
		})
	}
}
