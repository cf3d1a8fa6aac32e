package members_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// wantRejected checks that a change fails with the right error, and changes nothing.
func wantRejected(t *testing.T, n *node.Node, change func() error, is error, mentions ...string) {
	t.Helper()
	before := clustertest.MemberNames(n)
	err := wait.Within(t, "the change", change)
	errstest.OneLine(t, err, is, mentions...)
	if after := clustertest.MemberNames(n); !slices.Equal(before, after) {
		t.Errorf("after the error %v, members = %v; want still %v", err, after, before)
	}
}

// TestInvalidChangesAreRejected: each invalid membership change gets its own one-line error, and
// changes nothing.
func TestInvalidChangesAreRejected(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	n2 := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n2"))
	clustertest.AwaitMember(t, leader, "n2", true)
	c := clustertest.JoinConfig(t, leader, "n3")
	c.Nonvoter = true
	n3 := clustertest.Join(t, c)
	clustertest.AwaitMember(t, leader, "n3", false)
	own, own2, own3 := clustertest.ConfigOf(leader).Raft, clustertest.ConfigOf(n2).Raft, clustertest.ConfigOf(n3).Raft

	stranger := clustertest.StartReady(t, func() node.Config {
		c := clustertest.SingleWithHTTP(t)
		c.ID, c.Raft = "n9", freeport.Address(t)
		return c
	}())
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never responds
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	other := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	gone := freeport.Address(t)
	ctx := wait.Bounded(t)
	add := func(id, address string) func() error {
		return func() error { return leader.AddNonvoter(ctx, id, address) }
	}
	for _, c := range []struct {
		name     string
		change   func() error
		is       error
		mentions []string
	}{
		{"id with a dot", add("a.b", gone), node.ErrBadMember, []string{`"a.b"`, "letters, digits"}},
		{"no id", add("", gone), node.ErrBadMember, []string{`""`}},
		{"address without a port", add("n4", "127.0.0.1"), node.ErrBadMember, []string{`"127.0.0.1"`, "host:port"}},
		{"address of every host", add("n4", "0.0.0.0:7000"), node.ErrBadMember, []string{`"0.0.0.0:7000"`}},
		{"address without a host", add("n4", ":7000"), node.ErrBadMember, []string{`":7000"`}},
		{"any port", add("n4", "127.0.0.1:0"), node.ErrBadMember, []string{`"127.0.0.1:0"`}},
		{"id of another address", add("n2", gone), node.ErrDuplicateMember, []string{"n2", own2, "another ID"}},
		{"address of another id", add("n4", own2), node.ErrDuplicateMember, []string{own2, "n2"}},
		{"address of the leader", add("n4", own), node.ErrDuplicateMember, []string{own, "n1"}},
		{"a voter", add("n2", own2), node.ErrDuplicateMember, []string{"n2", "voter", "remove it first"}},
		{"the leader", add("n1", own), node.ErrDuplicateMember, []string{"n1", "voter"}},
		{"no node there", add("n4", gone), node.ErrUnreachable, []string{"n4", gone, "refused", "is it running"}},
		{"a server that does not respond", add("n4", mute.Addr().String()), node.ErrUnreachable, []string{"n4", mute.Addr().String()}},
		{"another program", add("n4", other.Listener.Addr().String()), node.ErrUnreachable, []string{"n4", "404", "Watchcast node"}},
		{"another id at the address", add("n4", clustertest.ConfigOf(stranger).Raft), node.ErrUnreachable, []string{"n4", "n9"}},
		{"another cluster", add("n9", clustertest.ConfigOf(stranger).Raft), node.ErrOtherCluster,
			[]string{"n9", stranger.Status().Cluster, leader.Status().Cluster, "new data directory"}},
		{"voter with a bad address", func() error { return leader.AddVoter(ctx, "n4", gone) }, node.ErrUnreachable, []string{"n4"}},
		{"promote an unknown id", func() error { return leader.Promote(ctx, "n4") }, node.ErrUnknownMember, []string{`"n4"`, "n1, n2, n3"}},
		{"demote an unknown id", func() error { return leader.Demote(ctx, "n4") }, node.ErrUnknownMember, []string{`"n4"`}},
		{"remove an unknown id", func() error { return leader.Remove(ctx, "n4") }, node.ErrUnknownMember, []string{`"n4"`}},
		{"lead without a vote", func() error { return leader.Transfer(ctx, "n3") }, node.ErrBadMember, []string{"n3", "promote it first"}},
		{"an unknown id leads", func() error { return leader.Transfer(ctx, "n4") }, node.ErrUnknownMember, []string{`"n4"`}},
		{"on a follower", func() error { return n2.Remove(ctx, "n3") }, node.ErrNotLeader, []string{"n1"}},
		{"on a non-voter", func() error { return n3.AddNonvoter(ctx, "n4", gone) }, node.ErrNotLeader, []string{"n1"}},
		{"promote on a follower", func() error { return n2.Promote(ctx, "n3") }, node.ErrNotLeader, []string{"n1"}},
	} {
		t.Run(c.name, func(t *testing.T) { wantRejected(t, leader, c.change, c.is, c.mentions...) })
	}

	// Adding an existing member again succeeds and changes nothing.
	before := clustertest.MemberNames(leader)
	for name, change := range map[string]func() error{
		"non-voter": add("n3", own3),
		"voter":     func() error { return leader.AddVoter(ctx, "n2", own2) },
		"promote":   func() error { return leader.Promote(ctx, "n2") },
		"demote":    func() error { return leader.Demote(ctx, "n3") },
	} {
		if err := change(); err != nil {
			t.Errorf("%s again: %v", name, err)
		}
	}
	if after := clustertest.MemberNames(leader); strings.Join(before, " ") != strings.Join(after, " ") {
		t.Errorf("members = %v, want still %v", after, before)
	}

	// One voter stops, which leaves no quorum.
	clustertest.Stop(t, n2)
	wait.Eventually(t, "the leader steps down", func() bool { return !clustertest.Inside(leader).Leads() })
	short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	wantRejected(t, leader, func() error { return leader.Remove(short, "n3") }, node.ErrNoLeader)
}

// TestLastVoterCannotBeRemoved: the only voter cannot be removed or demoted, even if there are
// non-voters.
func TestLastVoterCannotBeRemoved(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	c := clustertest.JoinConfig(t, leader, "n2")
	c.Nonvoter = true
	clustertest.Join(t, c)
	clustertest.AwaitMember(t, leader, "n2", false)
	for name, change := range map[string]func() error{
		"remove": func() error { return leader.Remove(wait.Bounded(t), "n1") },
		"demote": func() error { return leader.Demote(wait.Bounded(t), "n1") },
		"leave":  func() error { return leader.Leave(wait.Bounded(t)) },
	} {
		t.Run(name, func(t *testing.T) {
			wantRejected(t, leader, change, node.ErrLastVoter, "n1", "promote another node first")
		})
	}
	clustertest.Put(t, leader, "k", "goes on")
}

// TestChangeThatLosesQuorumIsRejected: with one of three voters stopped, a running voter cannot be
// removed, but the stopped one can.
func TestChangeThatLosesQuorumIsRejected(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.ShortElectionTimeout)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Stop(t, others[0])
	// Backdate the stopped node's last heartbeat. Otherwise the leader would need an election
	// timeout to notice that it is unresponsive.
	clustertest.Inside(leader).Consensus.Heartbeats.Note(clustertest.RaftID(others[0]),
		consensus.Heartbeat{Term: clustertest.Inside(leader).Consensus.Raft.CurrentTerm(), Begun: 1 << 40})
	// The leader waits for responses until an election timeout passes or the context ends. Removing
	// the other node tests the former, and all other changes test the latter.
	brief := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}
	for name, change := range map[string]func() error{
		"remove":           func() error { return leader.Remove(wait.Bounded(t), others[1].ID()) },
		"demote":           func() error { return leader.Demote(brief(), others[1].ID()) },
		"the leader":       func() error { return leader.Remove(brief(), leader.ID()) },
		"the leader, asks": func() error { return leader.Leave(brief()) },
	} {
		t.Run(name, func(t *testing.T) { wantRejected(t, leader, change, node.ErrNoQuorum, "first restart one") })
	}
	if err := leader.Remove(wait.Bounded(t), others[0].ID()); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, leader, "k", "v")
}

// TestLaggingNonvoterIsNotPromoted: a non-voter that is unresponsive or too far behind is not
// promoted.
func TestLaggingNonvoterIsNotPromoted(t *testing.T) {
	t.Parallel()
	// The leader trusts a response for one election timeout. It is the only voter, so it remains
	// the leader.
	leader := clustertest.StartSeed(t, func(c *node.Config) { c.ElectionTimeout = 500 * time.Millisecond })
	c := clustertest.JoinConfig(t, leader, "n2")
	c.Nonvoter = true
	n := clustertest.Join(t, c)
	clustertest.Put(t, leader, "k", "v")
	wait.Eventually(t, "n2 becomes a follower", func() bool { return n.Revision() == leader.Revision() })
	term := clustertest.Inside(leader).Consensus.Raft.CurrentTerm()
	clustertest.Stop(t, n)
	wait.Eventually(t, "the leader notices that n2 is unresponsive", func() bool { return !clustertest.Inside(leader).Consensus.IsResponsive("n2", term) })
	promote := func() error { return leader.Promote(wait.Bounded(t), "n2") }
	wantRejected(t, leader, promote, node.ErrNotCaughtUp, "n2", c.Raft, "is it running")

	// A node that responds but is behind. The test fakes its heartbeat, because a local node
	// catches up immediately.
	behind := consensus.Heartbeat{Term: term, Begun: 1 << 40, Heard: time.Now().Add(wait.Timeout), LastIndex: 1}
	clustertest.Inside(leader).Consensus.Heartbeats.Note("n2", behind)
	writers := make(chan error, membership.PromoteLag)
	for range membership.PromoteLag {
		go func() {
			_, err := leader.Put(wait.Bounded(t), "k", []byte("x"))
			writers <- err
		}()
	}
	for range membership.PromoteLag {
		if err := wait.Receive(t, "a put returns", writers); err != nil {
			t.Fatal(err)
		}
	}
	wantRejected(t, leader, promote, node.ErrNotCaughtUp, "n2", "up to 1 of")
}

// abandonRemoval removes a member on a leader that cannot commit, and gives up once the removal is
// in the leader's log.
func abandonRemoval(t *testing.T, leader *node.Node, id string) {
	t.Helper()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	result := make(chan error, 1)
	go func() { result <- leader.Remove(ctx, id) }()
	clustertest.AwaitGone(t, leader, id)
	giveUp()
	if err := wait.Within(t, "Remove", func() error { return <-result }); !errors.Is(err, node.ErrUnknownOutcome) || !strings.Contains(err.Error(), "watchcast members") {
		t.Fatalf("remove without a quorum: %v; want an unknown outcome, with the advice to list the members", err)
	}
}

// TestUncommittedRemovalIsNotReported: the only other voter's disk hangs, so a node's removal is in
// the leader's log but not committed. The node stops hearing from the leader and queries it. It
// must not learn of the removal and shut Raft down yet, because the next leader may lack the
// removal and need this node for a quorum.
func TestUncommittedRemovalIsNotReported(t *testing.T) {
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
		t.Error("the leader reports a removal that no quorum has stored")
	}
	works()
	wait.Eventually(t, "the leader reports the removal", func() bool { return clustertest.Inside(n).Members.LeaderDeniesMembership(wait.Bounded(t)) })
}

// TestRetryOfUncommittedChangeIsBusy: the other voters' disks hang, so a membership change is in
// the leader's log but not committed. A retry must not report success, because the next leader may
// lack the change.
func TestRetryOfUncommittedChangeIsBusy(t *testing.T) {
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
		t.Errorf("Demote after the disks recovered: %v", err)
	}
	clustertest.AwaitMember(t, others[1], id, false)
}

// TestUncommittedRemovalWhileJoining: a joining node asks for its vote when the leader has started
// to remove it. The leader fails before the removal is committed. The node stays a member, and the
// next leader promotes it.
func TestUncommittedRemovalWhileJoining(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	asked := links[leader.ID()]
	asked.Hold(true, false)
	n := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n4"))
	wait.Eventually(t, "the vote request is sent", func() bool {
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
		t.Error("the node considers itself removed")
	}
}
