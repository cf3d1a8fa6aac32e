package node

import (
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// stranger returns the Raft connections of a node of another cluster.
func stranger(t *testing.T, id string) *transport.Layer {
	t.Helper()
	self := datadir.NewIdentityFile(datadir.Identity{Node: id, Directory: "of another cluster " + id, Cluster: "another one"})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return transport.NewLayer(l, transport.LayerOptions{Auth: transport.NewPeerAuth(self, transport.LeastRecent, testLogger(t), func(error) {}, func(string, bool) {})})
}

// intrude connects a node of another cluster to the Raft port of n, with this id.
func intrude(t *testing.T, n *Node, id string) {
	t.Helper()
	other := stranger(t, id)
	defer other.Close()
	if conn, err := other.Dial(raft.ServerAddress(n.config.Raft), patience); err == nil {
		conn.Close()
		t.Errorf("%s accepts %s, which belongs to another cluster", n.ID(), id)
	}
}

// TestStrangerFromBefore: a node of another cluster has connected before this one knew its own cluster. The connection ends
// when it does, so that the stranger cannot send it a log.
func TestStrangerFromBefore(t *testing.T) {
	t.Parallel()
	c, _ := participant(t)
	c.Port.Raft.Open()
	other := stranger(t, "n2")
	defer other.Close()
	conn, err := other.Dial(raft.ServerAddress(c.Port.Raft.Addr().String()), patience)
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{consensus: c, members: &membership.Members{Identity: c.Auth.Self}}
	consensusNode{n}.Learn("this one")
	if err := conn.SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the connection is still there: %v", err)
	}
}

// TestOtherClusterStopsNoNode: a node with a majority continues, whichever nodes of another cluster
// connect to it. They may have the ids of its own members, even of the leader, or other ids.
func TestOtherClusterStopsNoNode(t *testing.T) {
	t.Parallel()
	goOn := func(t *testing.T, nodes ...*Node) {
		t.Helper()
		for _, n := range nodes {
			if err := n.Err(); err != nil {
				t.Errorf("%s has stopped: %v", n.ID(), err)
			}
		}
		put(t, leaderAmong(t, nodes), "k", "v")
	}
	t.Run("one node", func(t *testing.T) {
		t.Parallel()
		c := single(t)
		c.Raft = freeport.Address(t)
		n := lead(t, c)
		put(t, n, "k", "v")
		intrude(t, n, "n2")
		goOn(t, n)
	})
	for size := 3; size <= 5; size += 2 {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			nodes := clusterOf(t, size, inMemory)
			leader, _ := split(t, nodes)
			put(t, leader, "k", "v")
			for _, n := range nodes { // until then the node belongs to no cluster
				eventually(t, n.ID()+" knows its cluster", func() bool { return n.members.Identity.Get().Cluster != "" })
			}
			for _, n := range nodes {
				for _, other := range nodes {
					if other != n {
						intrude(t, n, other.ID())
					}
				}
				for i := range size {
					intrude(t, n, fmt.Sprint("x", i))
				}
			}
			goOn(t, nodes...)
		})
	}
}
