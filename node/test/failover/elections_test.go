package failover_test

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestDeadLeaderIsReplacedImmediately: if the leader's process exits, another node takes over long
// before the election timeout.
func TestDeadLeaderIsReplacedImmediately(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) { c.ElectionTimeout = time.Minute })
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	clustertest.Inside(leader).Consensus.Port.Close() // before its connections, as when a process exits
	clustertest.Kill(t, leader, nil)
	wait.Eventually(t, "another node becomes the leader", func() bool {
		return others[0].Leader() != leader.ID() && others[0].Leader() != "" ||
			others[1].Leader() != leader.ID() && others[1].Leader() != ""
	})
	clustertest.Put(t, clustertest.AwaitLeader(t, others), "k", "w")
}

// TestLongerLogReplacesDeadLeader: a node that denies its vote to the leader's would-be successor,
// because that node lacks entries, stands for election itself. It ignores requests from
// non-members.
func TestLongerLogReplacesDeadLeader(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) { c.ElectionTimeout = time.Minute })
	leader, others := clustertest.Split(t, nodes)
	behind, n := others[0], others[1]
	clustertest.Put(t, leader, "k", "v")
	end := clustertest.Inside(leader).Consensus.Raft.LastIndex()
	wait.Eventually(t, "both nodes receive all entries", func() bool {
		return clustertest.Inside(behind).Consensus.Raft.LastIndex() == end && clustertest.Inside(n).Consensus.Raft.LastIndex() == end
	})
	last, term := clustertest.LastEntry(t, n), clustertest.Inside(n).Consensus.Raft.CurrentTerm()
	older := raft.Log{Index: last.Index - 1, Term: last.Term}
	stranger := clustertest.Impersonate(t, behind)
	stranger.ID = "n9"
	if stranger.Votes(n, term+1, older) || n.Leader() != leader.ID() {
		t.Fatalf("a non-member's vote request was granted, or changed the leader to %q", n.Leader())
	}
	clustertest.Kill(t, leader, nil) // its port stays open, so nobody notices
	if clustertest.Impersonate(t, behind).Votes(n, term+1, older) {
		t.Fatal("the node voted for a candidate that lacks entries")
	}
	wait.Eventually(t, "the node becomes the leader", func() bool { return n.Leader() == n.ID() })
	clustertest.Put(t, n, "k", "w")
}

// TestDeadLeaderAfterClosedConnections: a dead leader is replaced immediately even if the
// successor's idle connection to the remaining node was closed, as after a restart of that node.
func TestDeadLeaderAfterClosedConnections(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) { c.ElectionTimeout = time.Minute })
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	// A request of term 0 has no effect, but leaves an idle connection.
	request := &raft.RequestVoteRequest{RPCHeader: clustertest.Impersonate(t, leader).Header()}
	for _, n := range others {
		for _, s := range clustertest.Inside(n).Consensus.Configuration() {
			if s.ID == clustertest.RaftID(leader) || s.ID == clustertest.RaftID(n) {
				continue
			}
			transport := clustertest.Inside(n).Consensus.Transport
			if err := transport.RequestVote(s.ID, s.Address, request, new(raft.RequestVoteResponse)); err != nil {
				t.Fatal(err)
			}
		}
	}
	clustertest.Inside(others[0]).Consensus.Layer.Disconnect(others[1].ID()) // closes the connections in both directions
	clustertest.Inside(leader).Consensus.Port.Close()                        // before its connections, as when a process exits
	clustertest.Kill(t, leader, nil)
	wait.Eventually(t, "another node becomes the leader", func() bool {
		return others[0].Leader() == others[0].ID() || others[1].Leader() == others[1].ID()
	})
	clustertest.Put(t, clustertest.AwaitLeader(t, others), "k", "w")
}

// TestOnlyVoterIsElectedImmediately: a single node does not wait for an election timeout after a
// restart.
func TestOnlyVoterIsElectedImmediately(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.ElectionTimeout = time.Minute
	n := clustertest.StartReady(t, config)
	revision := clustertest.Put(t, n, "k", "v")
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	clustertest.WantValue(t, n, "k", "v", revision)
}

// TestTwoVotersLogAWarning: two voters are allowed, but the risk is logged, both when a cluster
// bootstraps with two and when it shrinks to two.
func TestTwoVotersLogAWarning(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	logs := func(c *node.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) }
	said := func() int { return len(log.Lines("the cluster has two voters")) }
	nodes := clustertest.StartCluster(t, 2, logs, clustertest.WithHTTP)
	if n := said(); n != 2 {
		t.Errorf("a new cluster of two nodes has %d log lines; want one from each node", n)
	}
	leader, _ := clustertest.Split(t, nodes)
	c := clustertest.JoinConfig(t, leader, "n3")
	logs(&c)
	third := clustertest.Join(t, c)
	clustertest.AwaitMember(t, leader, "n3", true)
	if n := said(); n != 2 {
		t.Errorf("the warning was logged again when a third node joined")
	}
	if err := leader.Remove(wait.Bounded(t), third.ID()); err != nil {
		t.Fatal(err)
	}
	if n := said(); n != 3 {
		t.Errorf("after one of three voters was removed there are %d log lines; want 3", n)
	}
}

// TestOnlyLeaderStretchesHeartbeatTimeout: only the leader uses the longer heartbeat timeout, which
// sets its heartbeat interval. On a follower, it would delay the replacement of a dead leader.
func TestOnlyLeaderStretchesHeartbeatTimeout(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	for range 2 {
		leader, others := clustertest.Split(t, nodes)
		for _, n := range nodes {
			want := clustertest.ConfigOf(n).ElectionTimeout
			if n == leader {
				want *= 2
			}
			wait.Eventually(t, n.ID()+" has its heartbeat timeout", func() bool {
				return clustertest.Inside(n).Consensus.Raft.ReloadableConfig().HeartbeatTimeout.Round(time.Millisecond) == want
			})
		}
		if err := leader.Transfer(wait.Bounded(t), others[0].ID()); err != nil {
			t.Fatal(err)
		}
	}
}

// TestForwardedRequestsSurviveHungLeader: the leader hangs before responding to forwarded requests.
// Another node takes over and serves them.
func TestForwardedRequestsSurviveHungLeader(t *testing.T) {
	t.Parallel()
	peers, to := make(map[string]string), make(map[string]*faultnet.Link)
	configs := clustertest.BootstrapConfigs(t, 3)
	for _, c := range configs {
		to[c.ID] = faultnet.NewLink(t, c.Raft)
		peers[c.ID] = to[c.ID].Addr()
	}
	var nodes []*node.Node
	for _, c := range configs {
		c.Peers = peers
		clustertest.WithHTTP(&c)
		nodes = append(nodes, clustertest.Start(t, c))
	}
	clustertest.Put(t, clustertest.AwaitLeader(t, nodes), "k", "v")
	hanging, others := clustertest.Split(t, nodes)
	to[hanging.ID()].Hold(false, true)
	answers := make(chan int)
	methods := []string{http.MethodGet, http.MethodPut}
	for _, method := range methods {
		go func() {
			req, err := http.NewRequestWithContext(t.Context(), method, others[0].HTTPURL()+"/v1/kv/k", strings.NewReader(""))
			if err == nil {
				var resp *http.Response
				if resp, err = http.DefaultClient.Do(req); err == nil {
					resp.Body.Close()
					answers <- resp.StatusCode
					return
				}
			}
			t.Error(err)
			answers <- 0
		}()
	}
	wait.Eventually(t, "the leader's responses are held", func() bool { return to[hanging.ID()].Held(faultnet.ToClient) >= len(methods) })
	transferred := make(chan error, 1)
	go func() { transferred <- hanging.Transfer(wait.Bounded(t), others[1].ID()) }()
	for range methods {
		if status := wait.Receive(t, "a forwarded request returns", answers); status != http.StatusOK {
			t.Errorf("a request that the old leader never responded to has status %d; want %d", status, http.StatusOK)
		}
	}
	to[hanging.ID()].Heal()
	if err := <-transferred; err != nil {
		t.Error(err)
	}
}
