package node

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestProofBesideRemoval: a read waits for a response of the only other voter, which is removed or demoted
// meanwhile. The change waits for the read. Without a response both fail when the leader steps down, and
// neither waits forever. When the other voter responds again, reads succeed.
func TestProofBesideRemoval(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, change := range map[string]func(n *Node, other string) error{
		"removed": func(n *Node, other string) error { return n.Remove(bounded(t), other) },
		"demoted": func(n *Node, other string) error { return n.Demote(bounded(t), other) },
	} {
		cases.Run(t, name, func(t *testing.T) {
			peers, routedCluster := make(map[string]string), make(map[string]*link)
			var nodes []*Node
			var configs []Config
			for i := range 2 {
				c := single(t)
				c.ID, c.Raft = fmt.Sprint("n", i+1), freeport.Address(t)
				c.ElectionTimeout = 4 * time.Second // the lease must outlast a heartbeat without a response, so that another one begins
				routedCluster[c.ID] = newLink(t, c.Raft)
				peers[c.ID] = routedCluster[c.ID].addr()
				configs = append(configs, c)
			}
			for _, c := range configs {
				c.Peers = peers
				nodes = append(nodes, start(t, c))
			}
			leader := leaderAmong(t, nodes)
			put(t, leader, "k", "v")
			other := nodes[0]
			if other == leader {
				other = nodes[1]
			}
			eventually(t, "nothing is under way", func() bool { return leader.consensus.Inflight.Count() == 0 })
			routedCluster[other.ID()].hold(true, true)
			// Raft may accept the response to an earlier heartbeat for this read.
			acks := leader.consensus.Heartbeats
			begun := func() uint64 {
				acks.Mu.Lock()
				defer acks.Mu.Unlock()
				return acks.Begun
			}
			before := begun()
			eventually(t, "another heartbeat is begun", func() bool { return begun() > before })
			read := make(chan error)
			go func() {
				_, err := leader.Get(bounded(t), "k")
				read <- err
			}()
			eventually(t, "the read is under way", func() bool { return leader.consensus.Inflight.Count() > 0 })
			if err := change(leader, other.ID()); !errors.Is(err, ErrNotLeader) {
				t.Errorf("the change: %v; want %v", err, ErrNotLeader)
			}
			if err := within(t, "the read", func() error { return <-read }); !errors.Is(err, ErrNotLeader) {
				t.Errorf("the read: %v; want %v", err, ErrNotLeader)
			}
			routedCluster[other.ID()].heal()
			eventually(t, "a read succeeds", func() bool {
				leader = leaderAmong(t, nodes)
				_, err := leader.Get(bounded(t), "k")
				return err == nil
			})
			stop(t, leader)
		})
	}
}
