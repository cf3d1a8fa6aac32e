package clustertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// StartCluster starts nodes n1, n2, … with routes between their NATS servers, and waits until they
// have a leader. adjust may change each configuration.
func StartCluster(t testing.TB, size int, adjust ...func(*node.Config)) []*node.Node {
	t.Helper()
	var nodes []*node.Node
	wait.Eventually(t, "the cluster's ports are free", func() bool {
		nodes = TryStartCluster(t, size, adjust...)
		return nodes != nil
	})
	for _, n := range nodes {
		WaitReady(t, n)
	}
	wait.Eventually(t, "the nodes agree on a leader", func() bool {
		for _, n := range nodes {
			if n.Leader() == "" || n.Leader() != nodes[0].Leader() {
				return false
			}
		}
		return true
	})
	// A node's first beacon may disconnect its subscribers, which then move to another node.
	wait.Eventually(t, "the NATS servers are connected and forward beacons", func() bool {
		for _, n := range nodes {
			if s := Inside(n).Broker.Server(); s != nil && s.NumRemotes() < size-1 || !Inside(n).Publishing.HearsLeader() {
				return false
			}
		}
		return true
	})
	return nodes
}

// Secret is the cluster secret of [ClusterConfigs].
const Secret = "not a secret"

// ClusterConfigs returns the configurations of nodes n1, n2, … that bootstrap a cluster, with
// routes between their NATS servers. adjust may change each configuration.
func ClusterConfigs(t testing.TB, size int, adjust ...func(*node.Config)) (configs []node.Config) {
	t.Helper()
	peers := make(map[string]string)
	var routes []string
	for i := range size {
		peers[fmt.Sprintf("n%d", i+1)] = freeport.Address(t)
		routes = append(routes, freeport.Address(t))
	}
	for i := range size {
		c := Single(t)
		c.ID = fmt.Sprintf("n%d", i+1)
		c.Peers, c.Raft = peers, peers[c.ID]
		c.ElectionTimeout = ElectionTimeout
		c.Routes, c.JoinRoutes, c.ClusterSecret = routes[i], routes, Secret
		for _, f := range adjust {
			f(&c)
		}
		configs = append(configs, c)
	}
	return configs
}

// TryStartCluster starts the nodes without waiting for a leader. It returns nil if another process
// has taken one of the free ports.
func TryStartCluster(t testing.TB, size int, adjust ...func(*node.Config)) (nodes []*node.Node) {
	t.Helper()
	for _, c := range ClusterConfigs(t, size, adjust...) {
		n, err := node.Start(wait.Bounded(t), c)
		if errors.Is(err, node.ErrListen) {
			for _, n := range nodes {
				Stop(t, n)
			}
			return nil
		}
		if err != nil {
			t.Fatalf("start %s: %v", c.ID, err)
		}
		t.Cleanup(func() { Shutdown(t, n) })
		nodes = append(nodes, n)
	}
	return nodes
}

// Split returns the leader and the others. If an election is in progress, it waits for the result.
func Split(t testing.TB, nodes []*node.Node) (leader *node.Node, others []*node.Node) {
	t.Helper()
	wait.Eventually(t, "exactly one node is the leader", func() bool {
		leader, others = nil, nil
		for _, n := range nodes {
			if n.ID() == n.Leader() {
				leader = n
			} else {
				others = append(others, n)
			}
		}
		return len(others) == len(nodes)-1
	})
	return leader, others
}

// AwaitSubscriptions waits until subscriptions have propagated to all NATS servers: a request to
// any of them reaches the leader, and its event reaches every subscriber. It also drains those
// events from the watchers.
func AwaitSubscriptions(t *testing.T, nodes []*node.Node, streams []*Subscriber, watchers []*fanout.Watcher) {
	t.Helper()
	var last uint64
	for i, n := range nodes {
		conn := Connect(t, n.NATSURL())
		wait.Eventually(t, "a request at "+n.ID()+" reaches the leader, and its event every subscriber", func() bool {
			reply, err := conn.Request("kv.put.meet", []byte(fmt.Sprint(i)), 5*time.Second) // it is lost if a route breaks
			if err != nil {
				return false
			}
			revision, err := RevisionOf(reply)
			if err != nil {
				return false
			}
			last = revision
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			return !slices.ContainsFunc(streams, func(s *Subscriber) bool { return !s.Hears(ctx, revision) })
		})
	}
	for _, w := range watchers {
		for Next(t, w).Revision != last {
		}
	}
}

// AwaitLeader waits until one of the nodes is the leader, and returns it. If there is none, it
// triggers an election, because the election timeout in tests is long.
func AwaitLeader(t *testing.T, nodes []*node.Node) *node.Node {
	t.Helper()
	var leader *node.Node
	hasten := time.Now().Add(50 * time.Millisecond)
	wait.Eventually(t, "a node is the leader", func() bool {
		for _, n := range nodes {
			if Inside(n).Leads() {
				leader = n
			}
		}
		if leader == nil && time.Now().After(hasten) {
			elect(nodes)
			hasten = time.Now().Add(time.Second)
		}
		return leader != nil
	})
	return leader
}

// elect makes the node with the longest log stand for election, unless there is a leader or a
// candidate. It sends TimeoutNow, as in a leadership transfer.
func elect(nodes []*node.Node) {
	var next, other *node.Node
	for _, n := range nodes {
		switch {
		case Inside(n).Life.Closing():
		case Inside(n).Consensus.Raft.State() == raft.Leader || Inside(n).Consensus.Raft.State() == raft.Candidate:
			return
		case next == nil || Inside(n).Consensus.Raft.LastIndex() > Inside(next).Consensus.Raft.LastIndex():
			next, other = n, next
		default:
			other = n
		}
	}
	if other == nil {
		return
	}
	for _, s := range Inside(other).Consensus.Configuration() {
		if s.ID == RaftID(next) && s.Suffrage == raft.Voter {
			header := raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax,
				ID:              []byte(RaftID(other)),
				Addr:            []byte(Inside(other).Consensus.Address()),
			}
			request := &raft.TimeoutNowRequest{RPCHeader: header}
			// If this request is lost, the nodes elect a leader after the election timeout.
			go Inside(other).Consensus.Transport.TimeoutNow(s.ID, s.Address, request, new(raft.TimeoutNowResponse))
		}
	}
}

// BootstrapConfigs returns configurations without routes, for tests that start the nodes one by
// one.
func BootstrapConfigs(t *testing.T, size int) []node.Config {
	t.Helper()
	return ClusterConfigs(t, size, func(c *node.Config) {
		c.Routes, c.JoinRoutes, c.ClusterSecret = "", nil, ""
		c.ElectionTimeout = 2 * time.Second // no helper triggers their elections
	})
}

// JoinConfig returns the configuration of a node that joins through another node's HTTP URL.
func JoinConfig(t *testing.T, through *node.Node, id string) node.Config {
	t.Helper()
	c, member := SingleWithHTTP(t), ConfigOf(through)
	c.ID, c.Raft, c.Join = id, freeport.Address(t), through.HTTPURL()
	c.ElectionTimeout, Tuning(&c).RoutePing = member.ElectionTimeout, Tuning(&member).RoutePing
	if member.Routes != "" {
		c.Routes, c.JoinRoutes, c.ClusterSecret = freeport.Address(t), member.JoinRoutes, member.ClusterSecret
	}
	return c
}

// StartSeed starts a single node that others can join.
func StartSeed(t *testing.T, adjust ...func(*node.Config)) *node.Node {
	t.Helper()
	c := SingleWithHTTP(t)
	c.ID, c.Raft, c.ElectionTimeout = "n1", freeport.Address(t), ElectionTimeout
	for _, f := range adjust {
		f(&c)
	}
	return StartReady(t, c)
}

// Join starts a node that joins. Cleanup closes it.
func Join(t *testing.T, c node.Config) *node.Node {
	t.Helper()
	var n *node.Node
	var err error
	wait.Eventually(t, "the leader reaches "+c.ID+" in time", func() bool { // on a busy host this may fail at first
		n, err = node.Start(wait.Bounded(t), c)
		return err == nil || !strings.Contains(err.Error(), context.DeadlineExceeded.Error())
	})
	if err != nil {
		t.Fatalf("%s failed to join: %v", c.ID, err)
	}
	t.Cleanup(func() { Shutdown(t, n) })
	return n
}

// AwaitMember waits until n lists the member as a voter, or as a non-voter.
func AwaitMember(t *testing.T, n *node.Node, id string, voter bool) {
	t.Helper()
	wait.Eventually(t, id+" is a member", func() bool {
		return slices.ContainsFunc(n.Members(), func(m node.Member) bool { return m.ID == id && m.Voter == voter })
	})
}

// AwaitGone waits until n no longer lists the member.
func AwaitGone(t *testing.T, n *node.Node, id string) {
	t.Helper()
	wait.Eventually(t, id+" is no member", func() bool {
		return !slices.ContainsFunc(n.Members(), func(m node.Member) bool { return m.ID == id })
	})
}

// MemberNames returns n's member list, without the fields that change over time.
func MemberNames(n *node.Node) []string {
	var names []string
	for _, m := range n.Members() {
		kind := " voter"
		if !m.Voter {
			kind = " non-voter"
		}
		names = append(names, m.ID+" "+m.Raft+kind)
	}
	return names
}
