package node

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// withHTTP enables HTTP on the nodes of a cluster, so that others can join through it.
func withHTTP(c *Config) { c.HTTP = "127.0.0.1:0" }

// inMemory makes nodes keep everything in memory. There a snapshot removes log entries at once, so a
// node that lacks them gets the snapshot. On disk, entries stay until their segment is full.
func inMemory(c *Config) { c.DataDir, c.InMemory = "", true }

// wantSnapshot checks that a node has received a snapshot instead of the whole log.
func wantSnapshot(t *testing.T, n *Node) {
	t.Helper()
	if n.consensus.Raft.Stats()["last_snapshot_index"] == "0" {
		t.Errorf("%s was sent no snapshot", n.ID())
	}
}

// joiner returns the configuration of a node that joins the cluster of the node through.
func joiner(t *testing.T, through *Node, id string) Config {
	t.Helper()
	c := serving(t)
	c.ID, c.Raft, c.Join = id, freeport.Address(t), through.HTTPURL()
	c.ElectionTimeout = through.config.ElectionTimeout
	if through.config.Routes != "" {
		c.Routes, c.JoinRoutes, c.ClusterSecret = freeport.Address(t), through.config.JoinRoutes, through.config.ClusterSecret
	}
	return c
}

// founder starts a single node that others can join.
func founder(t *testing.T, adjust ...func(*Config)) *Node {
	t.Helper()
	c := serving(t)
	c.ID, c.Raft, c.ElectionTimeout = "n1", freeport.Address(t), electionTimeout
	for _, f := range adjust {
		f(&c)
	}
	return lead(t, c)
}

// join starts a node that joins. Cleanup closes it.
func join(t *testing.T, c Config) *Node {
	t.Helper()
	var n *Node
	var err error
	eventually(t, "the leader reaches "+c.ID+" in time", func() bool { // on a busy machine this may fail at first
		n, err = Start(bounded(t), c)
		return err == nil || !strings.Contains(err.Error(), context.DeadlineExceeded.Error())
	})
	if err != nil {
		t.Fatalf("%s does not join: %v", c.ID, err)
	}
	t.Cleanup(func() { end(t, n) })
	return n
}

// awaitMember waits until n has the member as a voter, or as a non-voter.
func awaitMember(t *testing.T, n *Node, id string, voter bool) {
	t.Helper()
	eventually(t, id+" is a member", func() bool {
		return slices.ContainsFunc(n.Members(), func(m Member) bool { return m.ID == id && m.Voter == voter })
	})
}

// awaitGone waits until n no longer has the member.
func awaitGone(t *testing.T, n *Node, id string) {
	t.Helper()
	eventually(t, id+" is no member", func() bool {
		return !slices.ContainsFunc(n.Members(), func(m Member) bool { return m.ID == id })
	})
}

// newPeerAuthFor returns the check of connections for a node with this id that has not connected to any
// other node yet.
func newPeerAuthFor(t *testing.T, id string) *transport.PeerAuth {
	t.Helper()
	self := datadir.NewIdentityFile(datadir.Identity{Node: id, Directory: uuid.NewString()})
	return transport.NewPeerAuth(self, transport.LeastRecent, testLogger(t), func(err error) { t.Errorf("%s stops: %v", id, err) }, func(string, bool) {})
}

// leaderAmong waits until one of the nodes leads, and returns it. If there is no leader, it triggers an
// election, because the election timeout in tests is long.
func leaderAmong(t *testing.T, nodes []*Node) *Node {
	t.Helper()
	var leader *Node
	hasten := time.Now().Add(50 * time.Millisecond)
	eventually(t, "one leads", func() bool {
		for _, n := range nodes {
			if e, _ := n.currentTerm(); e != nil {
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

// elect makes the node with the longest log stand for election if no node leads or stands. It sends the request
// with which a leader hands leadership over.
func elect(nodes []*Node) {
	var next, other *Node
	for _, n := range nodes {
		switch {
		case n.life.Closing():
		case n.consensus.Raft.State() == raft.Leader || n.consensus.Raft.State() == raft.Candidate:
			return
		case next == nil || n.consensus.Raft.LastIndex() > next.consensus.Raft.LastIndex():
			next, other = n, next
		default:
			other = n
		}
	}
	if other == nil {
		return
	}
	for _, s := range other.configuration() {
		if s.ID == next.self() && s.Suffrage == raft.Voter {
			header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(other.self()), Addr: []byte(other.consensus.Address())}
			// If this request is lost, the nodes elect a leader after the election timeout.
			go other.consensus.Transport.TimeoutNow(s.ID, s.Address, &raft.TimeoutNowRequest{RPCHeader: header}, new(raft.TimeoutNowResponse))
		}
	}
}

// wantRefused checks that a change fails with the right error, and changes nothing.
func wantRefused(t *testing.T, n *Node, change func() error, is error, mentions ...string) {
	t.Helper()
	before := memberNames(n)
	err := within(t, "the change", change)
	errstest.OneLine(t, err, is, mentions...)
	if after := memberNames(n); !slices.Equal(before, after) {
		t.Errorf("after %v the members are %v; they were %v", err, after, before)
	}
}

// memberNames returns the members that n has, without values that change by themselves.
func memberNames(n *Node) []string {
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
