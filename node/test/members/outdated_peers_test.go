package members_test

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// TestOutdatedPeersStopNobody: n3 is down, and the others' Peers list an address for it at which
// something else runs by now. At a member's own address, each of these would stop one side.
func TestOutdatedPeersStopNobody(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T, address, backup string) []*node.Node{
		"a restored copy": func(t *testing.T, address, backup string) []*node.Node {
			configs := grownConfigs(t, 2)
			configs[0].ID, configs[0].Raft, configs[0].FromBackup, configs[1].Join = "n3", address, backup, address
			return grow(t, configs)
		},
		"a single node": func(t *testing.T, address, _ string) []*node.Node {
			return growWithKey(t, grownConfigs(t, 1, func(c *node.Config) { c.ID, c.Raft = "n3", address }))
		},
		"a node with the caller's ID that knows no cluster yet": func(t *testing.T, address, _ string) []*node.Node {
			answerHandshakes(t, "n1", address)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			configs, outdated := grownConfigs(t, 3), freeport.Address(t)
			nodes := growWithKey(t, configs)
			others := start(t, outdated, backupFile(t, nodes[0]))
			powerOff(t, nodes...)
			for i := range configs {
				configs[i].Join, configs[i].Peers = "", map[string]string{"n1": configs[0].Raft, "n2": configs[1].Raft, "n3": outdated}
			}
			nodes = startAll(t, configs[:2])
			for _, n := range nodes {
				in := clustertest.Inside(n)
				if _, err := in.Consensus.Layer.Dial(in.Members.AddressOf("n3"), wait.Timeout); err == nil || n.Err() != nil {
					t.Fatalf("%s dialed n3 with the result %v, and its error is %v; want a failed dial by a running node", n.ID(), err, n.Err())
				}
			}
			wantServing(t, nodes)
			if others != nil {
				wantServing(t, others)
			}
		})
	}
}

// answerHandshakes acts as a node that has been admitted to a cluster, but has not received its ID.
func answerHandshakes(t *testing.T, id, address string) {
	t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	layer := transport.NewLayer(l, transport.LayerOptions{Auth: clustertest.NewPeerAuthFor(t, id)})
	var wg sync.WaitGroup
	t.Cleanup(func() { layer.Close(); wg.Wait() })
	wg.Go(func() {
		for conn, err := layer.Accept(); err == nil; conn, err = layer.Accept() {
			wg.Go(func() { io.Copy(io.Discard, conn); conn.Close() })
		}
	})
}

// TestMovedNodeWithoutLeaderNamesTheRemedy: only a leader learns a new address, so the other nodes
// need it in their Peers.
func TestMovedNodeWithoutLeaderNamesTheRemedy(t *testing.T) {
	t.Parallel()
	configs := grownConfigs(t, 2)
	powerOff(t, growWithKey(t, configs)...)
	moved := configs[1]
	moved.Raft, moved.Join = freeport.Address(t), ""
	for _, own := range []string{configs[1].Raft, moved.Raft} { // with its old Peers, and with updated ones
		moved.Peers = map[string]string{"n1": configs[0].Raft, "n2": own}
		n := clustertest.Start(t, moved)
		wait.Eventually(t, "the node names the remedy", func() bool {
			return strings.Contains(clustertest.Inside(n).Unready(), "update --peers on the other nodes")
		})
		powerOff(t, n)
	}
}
