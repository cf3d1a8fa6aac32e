package node

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestStartedElsewhere: a member restarts with another Raft address, before or after it became a voter,
// and the leader finds it there. If the leader cannot reach the new address, the node reports which
// address the leader has for it, and what to do.
func TestStartedElsewhere(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, joins := range map[string]bool{"a member": false, "one that joins": true} {
		cases.Run(t, name, func(t *testing.T) {
			leader, n, config := takenIn(t)
			if joins {
				config.Nonvoter = false
				if err := n.dir.NoteTakenIn(); err != nil {
					t.Fatal(err)
				}
			}
			log, before := &logged{}, config.Raft
			config.Raft, config.ElectionTimeout = freeport.Address(t), 250*time.Millisecond
			config.Logger = slog.New(slog.NewTextHandler(log, nil))
			nowhere := config
			nowhere.RaftAdvertise = freeport.Address(t)
			n = start(t, nowhere)
			eventually(t, "it says where it is looked for", func() bool {
				reason := n.unready()
				return strings.Contains(reason, before) && strings.Contains(reason, nowhere.RaftAdvertise) && strings.Contains(reason, "remove it")
			})
			if lines := log.lines("for this node, but it is at"); len(lines) != 1 || !strings.Contains(lines[0], before) {
				t.Errorf("its log says %q", lines)
			}
			stop(t, n)

			n = start(t, config)
			eventually(t, "it is ready at its new address", func() bool { return n.unready() == "" })
			eventually(t, "the leader has the new address", func() bool {
				m, _ := leader.members.Member("n2")
				return string(m.Address) == config.Raft
			})
			if joins {
				awaitMember(t, leader, "n2", true)
			}
		})
	}
}

// TestMovedBesideItsOldPeers: a node starts with another Raft, and Peers still have its old address. The leader
// finds it at the new one. The node keeps that address when it leads, and at its next start.
func TestMovedBesideItsOldPeers(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3, func(c *Config) { c.ElectionTimeout = time.Second })
	wantAddresses(t, nodes...)
	leader, others := split(t, nodes)
	stop(t, others[0])
	config := others[0].config
	config.Raft = freeport.Address(t)
	moved := start(t, config)
	nodes = []*Node{leader, others[1], moved}
	waitReady(t, moved)
	var revision uint64
	eventually(t, "a leader takes a write", func() bool { // another node may lead by now
		var err error
		revision, err = leaderAmong(t, nodes).Put(bounded(t), "k", []byte("v"))
		return err == nil
	})
	if _, err := moved.Get(bounded(t), "k", Stale(revision)); err != nil {
		t.Fatal(err)
	}
	wantAddresses(t, nodes...)

	eventually(t, "it leads", func() bool {
		leader := leaderAmong(t, nodes)
		return leader == moved || leader.consensus.Raft.LeadershipTransferToServer(moved.self(), moved.members.AddressOf(moved.ID())).Error() == nil && moved.Leader() == moved.ID()
	})
	for _, n := range nodes[:2] {
		eventually(t, n.ID()+" has the leader's new address", func() bool {
			at, _ := n.consensus.Raft.LeaderWithID()
			return string(at) == config.Raft
		})
	}
	stop(t, moved)
	moved = start(t, config)
	if at := moved.consensus.Address(); string(at) != config.Raft {
		t.Errorf("after a restart it is at %s; want %s", at, config.Raft)
	}
}

// TestMovedNodeLeadsFirst: a node starts with another Raft address, and is elected before anybody notices. It leaves
// leadership to a node that the others can reach, and they learn its new address.
func TestMovedNodeLeadsFirst(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	for i, n := range nodes {
		stop(t, n)
		nodes[i].config.ElectionTimeout = patience // until the moved node has led, no other one does by itself
	}
	config := nodes[2].config
	config.Raft, config.ElectionTimeout = freeport.Address(t), 250*time.Millisecond
	for i, n := range nodes[:2] {
		nodes[i] = start(t, n.config)
	}
	nodes[2] = start(t, config)
	wantAddresses(t, nodes...)
}

// TestInterruptionMovesNobody: a follower that hears nothing lets its leader look for it at another address only after
// a second answer. After a short interruption heartbeats come before that, and its address is right.
func TestInterruptionMovesNobody(t *testing.T) {
	t.Parallel()
	w := newNetwork(t, func(c *Config) { c.tuning.ChangeTimeout, c.ElectionTimeout = 0, 3*time.Second }) // long, so that this leader stays
	leader, others := split(t, w.nodes)
	follower := others[0]
	for _, n := range []*Node{leader, others[1]} { // the follower still reaches them
		w.raft[n.ID()+"-"+follower.ID()].refuse(true)
	}
	eventually(t, "the follower has no leader", func() bool { return follower.Leader() == "" })
	alone, before := time.Now(), leader.members.AddressOf(follower.ID())
	eventually(t, "the leader has another address for it", func() bool { return leader.members.AddressOf(follower.ID()) != before })
	// It asks first after two election timeouts, and again after one.
	if took := time.Since(alone); took < 5*follower.config.ElectionTimeout/2 {
		t.Errorf("that took %v; one answer was enough", took)
	}
}
