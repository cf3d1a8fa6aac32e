package members_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// abandonRemoval removes a member on a leader that cannot commit, and gives up once the removal is in the leader's log.
func abandonRemoval(t *testing.T, leader *node.Node, id string) {
	t.Helper()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	result := make(chan error, 1)
	go func() { result <- leader.Remove(ctx, id) }()
	clustertest.AwaitGone(t, leader, id)
	giveUp()
	if err := wait.Within(t, "Remove", func() error { return <-result }); !errors.Is(err, node.ErrUnknownOutcome) {
		t.Fatalf("remove without a quorum: %v; want %v", err, node.ErrUnknownOutcome)
	}
}

// TestUncommittedRemoval: the disk of the only other voter hangs, so the removal of a node is in the leader's log and not
// committed. The node hears nothing more from the leader, and asks it. It must not learn of the removal yet, and end its
// Raft: the next leader may not have the removal, and need this node for a majority.
func TestUncommittedRemoval(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.QuickClose))
	n, hung := others[0], others[1]
	disk := clustertest.Inside(hung).Consensus.Store.Writing() // each write to the disk takes this lock
	disk.Lock()
	works := sync.OnceFunc(disk.Unlock)
	t.Cleanup(works) // cleanups run in reverse order, so this comes before the nodes close
	abandonRemoval(t, leader, n.ID())
	asking, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if clustertest.Inside(n).Members.LeaderDeniesMembership(asking) {
		t.Error("the leader tells of a removal that no majority has stored")
	}
	works()
	wait.Eventually(t, "the leader tells of the removal", func() bool { return clustertest.Inside(n).Members.LeaderDeniesMembership(wait.Bounded(t)) })
}

// TestUnfinishedChange: the disks of the other voters hang, so a change of the members is in the leader's log and not
// committed. A caller who repeats it is not told that it was made: the next leader may not have it.
func TestUnfinishedChange(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.QuickClose))
	id := others[0].ID()
	var move []func()
	for _, n := range others {
		disk := clustertest.Inside(n).Consensus.Store.Writing() // each write to the disk takes this lock
		disk.Lock()
		moves := sync.OnceFunc(disk.Unlock)
		t.Cleanup(moves) // cleanups run in reverse order, so this comes before the nodes close
		move = append(move, moves)
	}
	ctx, giveUp := context.WithCancel(t.Context())
	answer := make(chan error, 1)
	go func() { answer <- leader.Demote(ctx, id) }()
	clustertest.AwaitMember(t, leader, id, false)
	giveUp()
	if err := wait.Within(t, "the first attempt", func() error { return <-answer }); !errors.Is(err, node.ErrUnknownOutcome) {
		t.Errorf("the first attempt: %v; want %v", err, node.ErrUnknownOutcome)
	}
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := leader.Demote(soon, id); !errors.Is(err, node.ErrBusy) {
		t.Errorf("the second attempt: %v; want %v", err, node.ErrBusy)
	}
	for _, moves := range move {
		moves()
	}
	if err := leader.Demote(wait.Bounded(t), id); err != nil {
		t.Errorf("when the disks work again: %v", err)
	}
	clustertest.AwaitMember(t, others[1], id, false)
}

// TestUncommittedRemovalWhileJoining: a joining node asks for its vote when the leader has started to
// remove it. The leader fails before the removal is committed. The node stays a member, and the next
// leader promotes it.
func TestUncommittedRemovalWhileJoining(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	asked := links[leader.ID()]
	asked.Hold(true, false)
	n := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n4"))
	wait.Eventually(t, "it asks for its vote", func() bool {
		return asked.Held(faultnet.ToServer) > 0
	})
	for _, other := range others {
		links[other.ID()].Refuse()
	}
	abandonRemoval(t, leader, "n4")
	asked.Heal()
	wait.Eventually(t, "the leader is lost", func() bool { return !clustertest.Inside(leader).Leads() })
	clustertest.Stop(t, leader)
	for _, other := range others {
		links[other.ID()].Heal()
	}
	clustertest.AwaitMember(t, clustertest.AwaitLeader(t, others), "n4", true)
	if clustertest.Inside(n).Members.Removed.Load() {
		t.Error("it says that it was removed")
	}
}
