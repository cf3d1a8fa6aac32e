package members_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// wantSnapshot checks that a node has received a snapshot instead of the whole log.
func wantSnapshot(t *testing.T, n *node.Node) {
	t.Helper()
	if clustertest.Inside(n).Consensus.Raft.Stats()["last_snapshot_index"] == "0" {
		t.Errorf("%s was sent no snapshot", n.ID())
	}
}

// TestJoin: a node with an empty data directory joins through any member, receives all data in a
// snapshot, and becomes a voter. After a restart with the same configuration it is still a voter,
// even if nothing responds at Join.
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
	wait.Eventually(t, "the join completes", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})

	// Now one of four voters stops. The other three are a quorum only if the new node votes.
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
		t.Fatal("the put returned revision 0")
	}
}

// TestJoinAsNonvoter: a node with Nonvoter stays a non-voter, also after a restart. It has all
// data, and the cluster does not need it.
func TestJoinAsNonvoter(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	config := clustertest.JoinConfig(t, leader, "n2")
	config.Nonvoter = true
	n := clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", false)
	wait.Eventually(t, "the join completes", func() bool {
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
	wait.Eventually(t, "the join completes", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
	leader = clustertest.AwaitLeader(t, []*node.Node{leader, n})
	if leader == n {
		t.Fatal("the new node became the leader, although no node stopped")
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
		t.Errorf("n2 is rejoining; members: %v", clustertest.MemberNames(leader))
	}
}

// stoppedNonvoter returns a single-voter cluster, and a node that joined it and was stopped before
// requesting promotion.
func stoppedNonvoter(t *testing.T) (leader, n *node.Node, config node.Config) {
	t.Helper()
	leader = clustertest.StartSeed(t)
	config = clustertest.JoinConfig(t, leader, "n2")
	config.Nonvoter = true // keeps the node from asking for its vote
	n = clustertest.Join(t, config)
	revision := clustertest.Put(t, leader, "k", "v")
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the join completes", func() bool { return !clustertest.Inside(n).Members.Joining.Load() })
	clustertest.Stop(t, n)
	return leader, n, config
}

// TestJoinAfterCrash: a node is killed after it became a member and before it was promoted. It
// finishes the join at the next start.
func TestJoinAfterCrash(t *testing.T) {
	t.Parallel()
	leader, n, config := stoppedNonvoter(t)
	config.Nonvoter = false
	if err := clustertest.Inside(n).Dir.BeginJoin(); err != nil {
		t.Fatal(err)
	}
	n = clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", true)
	wait.Eventually(t, "the join completes", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
}

// TestJoinAfterCrashWithVote: a node is killed after it was promoted and before it recorded the end
// of the join. At the next start it is a voter.
func TestJoinAfterCrashWithVote(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	config := clustertest.JoinConfig(t, leader, "n2")
	config.HTTP = "127.0.0.1:0"
	n3 := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n3")) // gives the leader a quorum without n2
	clustertest.AwaitMember(t, leader, "n3", true)
	n := clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, "n2", true)
	wait.Eventually(t, "the join completes", func() bool { return !clustertest.Inside(n).Members.Joining.Load() })
	clustertest.Stop(t, n)
	clustertest.AwaitLeader(t, []*node.Node{leader, n3})
	if err := clustertest.Inside(n).Dir.RecordAdmitted(); err != nil {
		t.Fatal(err)
	}
	n = clustertest.Join(t, config)
	wait.Eventually(t, "the join completes", func() bool {
		return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
	})
	clustertest.AwaitMember(t, n, "n2", true)
}

// TestRemovedWhileJoining: a node is stopped before it records the end of its join, and is then
// removed. It detects the removal and does not rejoin automatically.
func TestRemovedWhileJoining(t *testing.T) {
	t.Parallel()
	leader, n, config := stoppedNonvoter(t)
	if err := leader.Remove(wait.Bounded(t), "n2"); err != nil {
		t.Fatal(err)
	}
	if err := clustertest.Inside(n).Dir.RecordAdmitted(); err != nil {
		t.Fatal(err)
	}
	config.Nonvoter, config.ElectionTimeout = false, 250*time.Millisecond
	for range 2 {
		n = clustertest.Start(t, config)
		wantRemoved(t, n)
		wait.Eventually(t, "the join completes", func() bool {
			return !clustertest.Inside(n).Dir.Joining() && !clustertest.Inside(n).Members.Joining.Load()
		})
		if _, ok := clustertest.Inside(leader).Members.Member("n2"); ok {
			t.Errorf("n2 rejoined; members: %v", clustertest.MemberNames(leader))
		}
		clustertest.Stop(t, n)
	}
}

// TestJoinWaitsForALeader: a node keeps retrying its join while nothing responds, as when all nodes
// start simultaneously.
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
	wait.Eventually(t, "the joining node listens", func() bool {
		var who membership.Introduction
		return transport.NewClient(nil, nil, nil, nil, transport.Budget{}).Get(wait.Bounded(t), joins.Raft, membership.IdentityPath, &who) == nil && who.ID == "n2"
	})
	select {
	case r := <-done:
		t.Fatalf("the join returned although there is no cluster: %v", r.err)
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

// TestSingleNodeGrowsIntoCluster: a single node without a Raft address becomes part of a cluster of
// three, which survives its loss. Its address in Raft's configuration is corrected.
func TestSingleNodeGrowsIntoCluster(t *testing.T) {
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

// TestJoinRetriesAfterDeadConnection: the connection that carries a joining node's promotion
// request fails silently, and the node retries.
func TestJoinRetriesAfterDeadConnection(t *testing.T) {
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
	wait.Receive(t, "the dead connection is accepted", dead).Close()
}

// TestConcurrentJoins: nodes that join simultaneously all become voters, and none concludes that it
// was removed while its log does not list it yet.
func TestConcurrentJoins(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	first := clustertest.AwaitLeader(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	for i := range 300 { // a log long enough that new nodes lag briefly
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
		t.Errorf("a node logged a removal: %s", said[0])
	}
}

// TestJoiningNodeReportsWhyItIsNotReady: while nothing responds at the join address, /readyz
// reports that.
func TestJoiningNodeReportsWhyItIsNotReady(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.ID, c.HTTP, c.Raft, c.Join = "n2", freeport.Address(t), freeport.Address(t), "http://"+freeport.Address(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if n, err := node.Start(ctx, c); err == nil {
			t.Error("the node joined, want an error")
			n.Close()
		}
	}()
	defer func() { cancel(); wait.Receive(t, "the canceled Start returns", ended) }()
	wait.Eventually(t, "the node reports that the connection is refused", func() bool {
		resp, err := http.Get("http://" + c.HTTP + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return err == nil && strings.Contains(string(text), "not a member yet: ") && strings.Contains(string(text), "connection refused")
	})
}

// TestRejectedJoinChangesNothing: if a node cannot join, Start returns a one-line error and the
// cluster is unchanged. The same directory works once the configuration is corrected.
func TestRejectedJoinChangesNothing(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	n2 := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n2"))
	clustertest.AwaitMember(t, leader, "n2", true)
	other := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	clustertest.Put(t, leader, "k", "v")

	for _, c := range []struct {
		name     string
		set      func(*node.Config)
		is       error
		mentions []string
	}{
		{"id of another", func(c *node.Config) { c.ID = "n2" }, node.ErrDuplicateMember, []string{"rejected", "n2", clustertest.ConfigOf(n2).Raft}},
		{"address of another", func(c *node.Config) {
			c.RaftAdvertise = clustertest.ConfigOf(n2).Raft
		}, node.ErrDuplicateMember, []string{"rejected", clustertest.ConfigOf(n2).Raft, "n2"}},
		{"address without a node", func(c *node.Config) { c.RaftAdvertise = freeport.Address(t) }, node.ErrUnreachable, []string{"rejected", "n3", "is this its Raft address"}},
		{"broker with short messages", func(c *node.Config) { c.MaxPayload = 64 << 10 }, node.ErrSmallPayload, []string{"rejected", "65536", "1044480", "--max-payload 1048576"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.JoinConfig(t, leader, "n3")
			wrong := config
			c.set(&wrong)
			wantRejected(t, leader, func() error {
				n, err := node.Start(wait.Bounded(t), wrong)
				if err == nil {
					clustertest.Stop(t, n)
				}
				return err
			}, node.ErrJoin, append(c.mentions, leader.HTTPURL())...)
			n, err := node.Start(wait.Bounded(t), wrong)
			if !errors.Is(err, c.is) {
				t.Errorf("start: %v, %v; want %v", n, err, c.is)
			}
			if _, err := os.Stat(filepath.Join(config.DataDir, "joining")); err == nil {
				t.Error("the joining marker is still in the data directory")
			}
			n = clustertest.Join(t, config)
			clustertest.AwaitMember(t, leader, "n3", true)
			if err := leader.Remove(wait.Bounded(t), "n3"); err != nil {
				t.Fatal(err)
			}
			clustertest.Stop(t, n)
		})
	}

	// If the URL has no server, or one that is not a node, Start retries until its context ends and
	// then reports the cause.
	for url, mention := range map[string]string{
		"http://user:secret@" + freeport.Address(t): "refused",
		other.URL: "404",
	} {
		t.Run(mention, func(t *testing.T) {
			log := &clustertest.Log{}
			config := clustertest.JoinConfig(t, leader, "n4")
			config.Join, config.Logger = url, slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
			ctx, cancel := context.WithCancel(wait.Bounded(t))
			defer cancel()
			started := make(chan error, 1)
			go func() { _, err := node.Start(ctx, config); started <- err }()
			wait.Eventually(t, "the node tries to join twice", func() bool { return len(log.Lines("not admitted to the cluster yet")) >= 2 })
			cancel()
			err := wait.Within(t, "Start", func() error { return <-started })
			errstest.OneLine(t, err, node.ErrJoin, mention, "is this its address")
			if strings.Contains(err.Error(), "secret") {
				t.Errorf("the error %v contains the password", err)
			}
		})
	}
}

// TestJoinRejectsOtherClustersData: a directory that holds another cluster's data is rejected.
func TestJoinRejectsOtherClustersData(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	clustertest.Put(t, leader, "k", "v")

	config := clustertest.SingleWithHTTP(t)
	config.ID, config.Raft = "n2", freeport.Address(t)
	loner := clustertest.StartReady(t, config)
	cluster := loner.Status().Cluster
	clustertest.Put(t, loner, "k", "of another cluster")
	clustertest.Stop(t, loner)
	config.Join = leader.HTTPURL()
	wantRejected(t, leader, func() error { _, err := node.Start(wait.Bounded(t), config); return err },
		node.ErrOtherCluster, config.DataDir, cluster, leader.Status().Cluster, "new --data directory")
	config.Join = ""
	loner = clustertest.StartReady(t, config) // its data is unchanged
	if e, err := loner.Get(wait.Bounded(t), "k"); err != nil || string(e.Value) != "of another cluster" {
		t.Fatalf("get: %q, %v", e.Value, err)
	}
}

// TestJoinRejectsUnlabeledForeignData: a directory holds another cluster's data without clearly
// recording that: a crash lost its record of published events, it had started to join, or its
// cluster never had a leader to write an ID. In each case the node is rejected, and neither cluster
// changes.
func TestJoinRejectsUnlabeledForeignData(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	revision := clustertest.Put(t, leader, "k", "v")
	foreign := func(t *testing.T) node.Config {
		c := clustertest.SingleWithHTTP(t)
		c.ID, c.Raft = "n2", freeport.Address(t)
		n := clustertest.StartReady(t, c)
		clustertest.Put(t, n, "k", "of another cluster")
		clustertest.Stop(t, n)
		return c
	}
	for _, c := range []struct {
		name     string
		prepare  func(t *testing.T) node.Config
		mentions []string
	}{
		{"after a crash", func(t *testing.T) node.Config {
			c := foreign(t)
			if err := os.Remove(filepath.Join(c.DataDir, "announced")); err != nil {
				t.Fatal(err)
			}
			return c
		}, []string{leader.Status().Cluster, "new --data directory"}},
		{"with a join begun", func(t *testing.T) node.Config {
			c := foreign(t)
			if err := os.WriteFile(filepath.Join(c.DataDir, "joining"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			return c
		}, []string{"n2", leader.Status().Cluster, "new data directory"}},
		{"without a leader ever", func(t *testing.T) node.Config {
			c := clustertest.SingleWithHTTP(t)
			c.ID, c.Raft = "n2", freeport.Address(t)
			c.Peers = map[string]string{"n2": c.Raft, "n8": freeport.Address(t)}
			bootstrapOld(t, c)
			clustertest.Stop(t, clustertest.Start(t, c))
			c.Peers = nil
			return c
		}, []string{"an unnamed cluster", "n2 is not a member", "new --data directory"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := c.prepare(t)
			before := clustertest.ReadImage(t, filepath.Join(config.DataDir, "snapshots"))
			who, err := os.ReadFile(filepath.Join(config.DataDir, "identity"))
			if err != nil {
				t.Fatal(err)
			}
			joins := config
			joins.Join = leader.HTTPURL()
			wantRejected(t, leader, func() error {
				n, err := node.Start(wait.Bounded(t), joins)
				if err == nil {
					clustertest.Stop(t, n)
				}
				return err
			}, node.ErrOtherCluster, append(c.mentions, leader.HTTPURL())...)
			before.WantUnchanged(t, filepath.Join(config.DataDir, "snapshots"), "")
			if now, err := os.ReadFile(filepath.Join(config.DataDir, "identity")); err != nil || string(now) != string(who) {
				t.Errorf("the identity is %s, %v; want still %s", now, err, who)
			}
			clustertest.WantValue(t, leader, "k", "v", revision)
			if !strings.Contains(c.name, "leader") {
				n := clustertest.StartReady(t, config)
				if e, err := n.Get(wait.Bounded(t), "k"); err != nil || string(e.Value) != "of another cluster" {
					t.Errorf("the node's own data = %q, %v; want it intact", e.Value, err)
				}
				clustertest.Stop(t, n)
			}
		})
	}
}

// TestInterruptedJoinDoesNotBootstrap: a node that started to join and is restarted without Join
// does not bootstrap its own cluster.
func TestInterruptedJoinDoesNotBootstrap(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	if err := os.WriteFile(filepath.Join(config.DataDir, "joining"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrDataDir, config.DataDir, "pass --join again")

	// It has also stored the term of the leader, but crashed before it received an entry.
	withRaftLog(t, config, func(_ *datadir.Dir, log *wal.WAL) error {
		return log.SetUint64([]byte("CurrentTerm"), 2)
	})
	_, err = node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrDataDir, config.DataDir, "pass --join again")
}
