package members_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// wantSnapshot checks that a node has received a snapshot instead of the whole log.
func wantSnapshot(t *testing.T, n *node.Node) {
	t.Helper()
	if clustertest.Inside(n).Consensus.Raft.Stats()["last_snapshot_index"] == "0" {
		t.Errorf("%s was sent no snapshot", n.ID())
	}
}

// TestJoin: a node with an empty data directory joins through any node of a cluster, receives all data
// in a snapshot, and becomes a voter. When it is restarted with the same configuration it is still a
// voter, even if no node answers at Join.
func TestJoin(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.InMemory)
	leader, others := clustertest.Split(t, nodes)
	revisions := make([]uint64, 100)
	for i := range revisions {
		revisions[i] = clustertest.Put(t, leader, fmt.Sprintf("key.%d", i), fmt.Sprint(i))
	}
	clustertest.KeepNoLog(t, leader)
	clustertest.TakeSnapshot(t, leader)

	config := clustertest.JoinConfig(t, others[0], "n4") // a follower, which forwards the request to the leader
	n := clustertest.Join(t, config)
	for _, other := range append(nodes, n) {
		clustertest.AwaitMember(t, other, "n4", true)
	}
	clustertest.WaitReady(t, n)
	wantSnapshot(t, n)
	for i, revision := range revisions {
		e, err := n.Get(wait.Bounded(t), fmt.Sprintf("key.%d", i), node.Stale(revision))
		if err != nil || string(e.Value) != fmt.Sprint(i) || e.Revision != revision {
			t.Fatalf("key.%d is %q at %d, %v; want revision %d", i, e.Value, e.Revision, err, revision)
		}
	}
	wait.Eventually(t, "the join is over", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})

	// Now one of four voters stops. The other three are a majority only if the new node votes.
	clustertest.Stop(t, others[1])
	revision := clustertest.Put(t, leader, "k", "with n4")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)
	config.Join = "http://" + freeport.Address(t) // no node there
	n = clustertest.Start(t, config)
	clustertest.WaitReady(t, n)
	if revision := clustertest.Put(t, clustertest.AwaitLeader(t, []*node.Node{leader, others[0], n}), "k", "again"); revision == 0 {
		t.Fatal("no revision")
	}
}

// TestJoinAsNonvoter: a node with Nonvoter stays a non-voter, also after a restart. It has all data,
// and the cluster does not need it.
func TestJoinAsNonvoter(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	config := clustertest.JoinConfig(t, leader, "n2")
	config.Nonvoter = true
	n := clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", false)
	wait.Eventually(t, "the join is over", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
	revision := clustertest.Put(t, leader, "k", "v")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)
	clustertest.Put(t, leader, "k", "alone")
	n = clustertest.Start(t, config)
	clustertest.WaitReady(t, n)
	revision = clustertest.Put(t, leader, "k", "together")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	if err := leader.Promote(wait.Bounded(t), "n2"); err != nil {
		t.Fatal(err)
	}
	clustertest.AwaitMember(t, n, "n2", true)
}

// TestDemotedStaysDemoted: a demoted voter does not become a voter again when it restarts with the
// configuration with which it joined.
func TestDemotedStaysDemoted(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	config := clustertest.JoinConfig(t, leader, "n2")
	n := clustertest.Join(t, config)
	wait.Eventually(t, "the join is over", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
	leader = clustertest.AwaitLeader(t, []*node.Node{leader, n})
	if leader == n {
		t.Fatal("the new node leads, although no node has stopped")
	}
	if err := leader.Demote(wait.Bounded(t), "n2"); err != nil {
		t.Fatal(err)
	}
	clustertest.AwaitMember(t, n, "n2", false)
	clustertest.Stop(t, n)
	n = clustertest.Start(t, config)
	clustertest.WaitReady(t, n)
	revision := clustertest.Put(t, leader, "k", "v")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	if clustertest.Inside(n).Members.Joining.Load() || clustertest.Inside(n).Members.IsVoter("n2") {
		t.Errorf("n2 joins again: %v", clustertest.MemberNames(leader))
	}
}

// takenIn returns a cluster of one, and a node that has become a member and was stopped before it asked
// for its vote.
func takenIn(t *testing.T) (leader, n *node.Node, config node.Config) {
	t.Helper()
	leader = clustertest.StartSeed(t)
	config = clustertest.JoinConfig(t, leader, "n2")
	config.Nonvoter = true // keeps the node from asking for its vote
	n = clustertest.Join(t, config)
	revision := clustertest.Put(t, leader, "k", "v")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the join is over", func() bool { return !clustertest.Inside(n).Members.Joining.Load() })
	clustertest.Stop(t, n)
	return leader, n, config
}

// TestJoinAfterCrash: a node is killed after it became a member and before it was promoted. It finishes
// the join at the next start.
func TestJoinAfterCrash(t *testing.T) {
	t.Parallel()
	leader, n, config := takenIn(t)
	config.Nonvoter = false
	if err := clustertest.Inside(n).Dir.BeginJoin(); err != nil {
		t.Fatal(err)
	}
	n = clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", true)
	wait.Eventually(t, "the join is over", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
}

// TestJoinAfterCrashWithVote: a node is killed after it was promoted and before it recorded the end of
// the join. At the next start it is a voter.
func TestJoinAfterCrashWithVote(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	config := clustertest.JoinConfig(t, leader, "n2")
	config.HTTP = "127.0.0.1:0"
	n3 := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n3")) // gives the leader a majority without n2
	clustertest.AwaitMember(t, leader, "n3", true)
	n := clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", true)
	wait.Eventually(t, "the join is over", func() bool { return !clustertest.Inside(n).Members.Joining.Load() })
	clustertest.Stop(t, n)
	clustertest.AwaitLeader(t, []*node.Node{leader, n3})
	if err := clustertest.Inside(n).Dir.RecordAdmitted(); err != nil {
		t.Fatal(err)
	}
	n = clustertest.Join(t, config)
	wait.Eventually(t, "the join is over", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
	clustertest.AwaitMember(t, n, "n2", true)
}

// TestRemovedWhileJoining: a node is stopped before it has recorded the end of its join, and is removed
// meanwhile. It notices that, and does not join again by itself.
func TestRemovedWhileJoining(t *testing.T) {
	t.Parallel()
	leader, n, config := takenIn(t)
	if err := leader.Remove(wait.Bounded(t), "n2"); err != nil {
		t.Fatal(err)
	}
	if err := clustertest.Inside(n).Dir.RecordAdmitted(); err != nil {
		t.Fatal(err)
	}
	config.Nonvoter, config.ElectionTimeout = false, 250*time.Millisecond
	for range 2 {
		n = clustertest.Start(t, config)
		wantRemoved(t, n, "k")
		wait.Eventually(t, "the join is over", func() bool {
			return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
		})
		if _, ok := clustertest.Inside(leader).Members.Member("n2"); ok {
			t.Errorf("n2 has joined again: %v", clustertest.MemberNames(leader))
		}
		clustertest.Stop(t, n)
	}
}

// TestJoinWaitsForALeader: a node keeps asking to join while no node answers, as when all nodes start
// at the same time.
func TestJoinWaitsForALeader(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID, c.Raft, c.HTTP = "n1", freeport.Address(t), freeport.Address(t)
	joins := clustertest.SingleWithHTTP(t)
	joins.ID, joins.Raft, joins.Join = "n2", freeport.Address(t), "http://"+c.HTTP
	c.ElectionTimeout, joins.ElectionTimeout = clustertest.ElectionTimeout, clustertest.ElectionTimeout
	type result struct {
		n   *node.Node
		err error
	}
	done := make(chan result, 1)
	go func() {
		n, err := node.Start(wait.Bounded(t), joins)
		done <- result{n, err}
	}()
	wait.Eventually(t, "the node that joins listens", func() bool {
		var who membership.Introduction
		return transport.NewClient(nil).Get(wait.Bounded(t), joins.Raft, membership.IdentityPath, &who) == nil && who.ID == "n2"
	})
	select {
	case r := <-done:
		t.Fatalf("it has joined without a cluster: %v", r.err)
	default:
	}
	leader := clustertest.Start(t, c)
	r := wait.Within(t, "the join", func() result { return <-done })
	if r.err != nil {
		t.Fatal(r.err)
	}
	t.Cleanup(func() { clustertest.Stop(t, r.n) })
	clustertest.AwaitMember(t, leader, "n2", true)
}

// TestGrowFromOne: a single node without a Raft address becomes part of a cluster of three, which
// survives its loss. Its address in Raft's configuration is corrected.
func TestGrowFromOne(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID = "n1"
	n1 := clustertest.StartReady(t, c)
	revision := clustertest.Put(t, n1, "k", "v")
	clustertest.Stop(t, n1)
	c.Raft, c.ElectionTimeout = freeport.Address(t), 2*time.Second
	n1 = clustertest.StartReady(t, c)
	second := clustertest.JoinConfig(t, n1, "n2")
	second.Join = c.Raft // where the leader's configuration still has no address for it
	n2 := clustertest.Join(t, second)
	clustertest.AwaitMember(t, n1, "n2", true)
	n3 := clustertest.Join(t, clustertest.JoinConfig(t, n1, "n3"))
	clustertest.AwaitMember(t, n1, "n3", true)
	for _, m := range n1.Members() {
		if m.ID == "n1" && m.Raft != c.Raft {
			t.Errorf("n1 is at %q; want %q", m.Raft, c.Raft)
		}
	}
	clustertest.Stop(t, n1)
	rest := clustertest.AwaitLeader(t, []*node.Node{n2, n3})
	e, err := rest.Get(wait.Bounded(t), "k")
	if err != nil || e.Revision != revision {
		t.Errorf("k is at %d, %v; want %d", e.Revision, err, revision)
	}
	n1 = clustertest.Start(t, c)
	clustertest.WaitReady(t, n1)
}

// TestJoinThroughSilence: the connection on which a joining node has asked for its vote fails silently.
// The node asks again.
func TestJoinThroughSilence(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID, c.Raft = "n1", freeport.Address(t)
	between, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { between.Close() })
	c.RaftAdvertise = between.Addr().String()
	dead := make(chan net.Conn, 1)
	go func() {
		for {
			conn, err := between.Accept()
			if err != nil {
				return
			}
			select {
			case dead <- conn: // the first connection
				continue
			default:
			}
			go func() {
				defer conn.Close()
				to, err := net.Dial("tcp", c.Raft)
				if err != nil {
					return
				}
				defer to.Close()
				go io.Copy(to, conn)
				io.Copy(conn, to)
			}()
		}
	}()
	leader := clustertest.StartReady(t, c)
	joining := clustertest.JoinConfig(t, leader, "n2")
	clustertest.Tuning(&joining).ChangeTimeout = time.Second
	clustertest.Join(t, joining)
	clustertest.AwaitMember(t, leader, "n2", true)
	(<-dead).Close()
}

// TestJoinTogether: nodes that join at the same moment get their votes, and none takes itself for a removed one before its
// log has its own membership.
func TestJoinTogether(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	first := clustertest.AwaitLeader(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	for i := range 300 { // the log is long enough to be behind for a moment
		clustertest.Put(t, first, "k", strings.Repeat("v", 100*i))
	}
	var all sync.WaitGroup
	for _, id := range []string{"n4", "n5", "n6"} {
		c := clustertest.JoinConfig(t, first, id)
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
		all.Go(func() { clustertest.AwaitMember(t, first, clustertest.Join(t, c).ID(), true) })
	}
	all.Wait()
	if said := log.Lines("was removed from its cluster"); len(said) > 0 {
		t.Errorf("a node says %s", said[0])
	}
}

// TestJoiningNodeTellsWhy: while nobody answers at the address to join, the node says so to those who ask whether it is
// ready.
func TestJoiningNodeTellsWhy(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID, c.HTTP, c.Raft, c.Join = "n2", freeport.Address(t), freeport.Address(t), "http://"+freeport.Address(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if n, err := node.Start(ctx, c); err == nil {
			t.Error("it has joined")
			n.Close()
		}
	}()
	defer func() { cancel(); <-ended }()
	wait.Eventually(t, "it tells that the connection is refused", func() bool {
		resp, err := http.Get("http://" + c.HTTP + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return err == nil && strings.Contains(string(text), "not a member yet: ") && strings.Contains(string(text), "connection refused")
	})
}
