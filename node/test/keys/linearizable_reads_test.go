package keys_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestLinearizableReadsOnAnyNode: every node serves a linearizable read with every write that was
// acknowledged before it, without forwarding the read to the leader, and without a pause between
// its queries.
func TestLinearizableReadsOnAnyNode(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	conns := []*natsgo.Conn{clustertest.Connect(t, others[0].NATSURL()), clustertest.Connect(t, others[1].NATSURL())}
	for i := range 200 {
		revision := clustertest.Put(t, leader, "app.k", fmt.Sprint(i))
		m := natsgo.NewMsg("kv.stale.get.app.k")
		m.Header.Set(protocol.HeaderMinRev, protocol.Current)
		reply, err := conns[i%2].RequestMsgWithContext(wait.Bounded(t), m)
		if err != nil || string(reply.Data) != fmt.Sprint(i) {
			t.Fatalf("after put %d the other node replied %+v, %v; want that value", i, reply, err)
		}
		header := sinceHeader(revision - 1)
		header[protocol.HeaderMinRev] = []string{protocol.Current}
		l, err := listOver(t, conns[i%2], "kv.stale.since", "none.>\napp.k\napp.*", header)
		if err != nil || l.revision < revision || len(l.entries) != 1 || l.entries[0].revision != revision || l.entries[0].value != fmt.Sprint(i) {
			t.Fatalf("after put %d at revision %d, the changes are %v at %d, %v; want only that put", i, revision, l.strings(), l.revision, err)
		}
	}
	wait.Eventually(t, "three queries to the leader take less than 20 ms", func() bool { // a busy host delays many of them
		begun := time.Now()
		for range 3 {
			if err := clustertest.Inside(others[0]).Linearize(wait.Bounded(t)); err != nil {
				t.Fatal(err)
			}
		}
		return time.Since(begun) < 20*time.Millisecond
	})
	if n := others[0]; n.Leader() != leader.ID() {
		t.Fatalf("the leader changed to %s; the test needs this node to be a follower", n.Leader())
	}
}

// TestFollowersApplyImmediately: watchers on a follower receive a change as soon as the leader
// commits it, even if there are no other writes. With Raft alone that would take at least 50 ms
// longer.
func TestFollowersApplyImmediately(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.InMemory))
	wait.Eventually(t, "the followers apply a write within 40 ms of its start", func() bool { // a busy host delays most of them
		began := time.Now()
		revision := clustertest.Put(t, leader, "k", "v")
		for _, n := range others {
			if err := clustertest.Inside(n).Machine.Await(wait.Bounded(t), revision); err != nil {
				t.Fatal(err)
			}
		}
		return time.Since(began) < 40*time.Millisecond
	})
}

// TestReadIncludesWatchedChanges: a linearizable read waits while the leader applies slowly, so it
// includes every change that a watcher on a follower has already received.
func TestReadIncludesWatchedChanges(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	release := clustertest.Inside(leader).Consensus.Compaction.Hold()
	defer release()
	for _, key := range []string{"first", "second"} { // the leader's state machine blocks after the first one
		last := clustertest.Inside(leader).Consensus.Raft.LastIndex()
		go leader.Put(context.Background(), key, nil)
		wait.Eventually(t, "the write is committed", func() bool { return clustertest.Inside(leader).Consensus.Raft.CommitIndex() > last })
	}
	wait.Eventually(t, "a follower applies both writes", func() bool {
		_, err := others[0].Get(wait.Bounded(t), "second", node.Stale(0))
		return err == nil
	})
	hasty, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := leader.Get(hasty, "second"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a read while the state machine is behind = %v, want it to wait until its deadline", err)
	}
	hasty, cancel = context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := clustertest.Inside(others[1]).Linearize(hasty); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the same read at a follower = %v, want it to wait until its deadline", err)
	}
	release()
	if _, err := leader.Get(wait.Bounded(t), "second"); errors.Is(err, fsm.ErrNotFound) || err != nil {
		t.Errorf("the next read: %v", err)
	}
}

// TestFollowerIsItsOwnWitness: among three voters, a follower's query and the leader make a quorum,
// so the leader sends no heartbeats for it. A witness from another term or an unknown data
// directory confirms nothing.
func TestFollowerIsItsOwnWitness(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	p := clustertest.Inside(leader).Consensus
	sent := func() uint64 {
		p.Heartbeats.Mu.Lock()
		defer p.Heartbeats.Mu.Unlock()
		return p.Heartbeats.Begun
	}
	wait.Eventually(t, "a read at a follower takes no heartbeat", func() bool { // the periodic ones continue
		before := sent()
		return clustertest.Inside(others[0]).Linearize(wait.Bounded(t)) == nil && sent() == before
	})
	w := clustertest.Inside(others[0]).Consensus.Witness()
	for name, text := range map[string]string{
		"a later term":      consensus.Witness{Directory: w.Directory, Term: w.Term + 1}.String(),
		"an earlier term":   consensus.Witness{Directory: w.Directory, Term: w.Term - 1}.String(),
		"another directory": consensus.Witness{Directory: "other", Term: w.Term}.String(),
		"no directory":      consensus.Witness{Term: w.Term}.String(),
		"the leader itself": p.Witness().String(),
	} {
		if p.IsConfirmedBy(consensus.ParseWitness(text), w.Term) {
			t.Errorf("a witness with %s (%q) confirms the leader", name, text)
		}
	}
	later := consensus.Witness{Directory: w.Directory, Term: p.Raft.CurrentTerm() + 1}
	if p.IsConfirmedBy(later, later.Term) {
		t.Error("a witness confirms the node in a term in which it is not the leader")
	}
}

// TestWitnessHeaderOfAClientIsIgnored: a follower forwards a client's headers, and the leader must
// not take such a request for the follower's own query. It would report success without applying a
// write.
func TestWitnessHeaderOfAClientIsIgnored(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.InMemory, clustertest.WithHTTP))
	url, witness := others[0].HTTPURL()+"/v1/kv/k", clustertest.Inside(others[0]).Consensus.Witness().String()
	if r := clustertest.Do(t, http.MethodPut, url, "v", "Watchcast-Witness", witness); r.Code >= 300 {
		t.Fatalf("the put got %+v", r)
	}
	clustertest.WantEntry(t, leader, "k", "v")
	if r := clustertest.Do(t, http.MethodHead, url+"2", "", "Watchcast-Witness", witness); r.Code != http.StatusNotFound {
		t.Errorf("HEAD of a missing key got %d, want 404", r.Code)
	}
}

// TestWitnessWithoutQuorumProvesNothing: among five voters, a follower that can reach only the
// leader serves no linearizable read, although the leader's lease has not expired yet.
func TestWitnessWithoutQuorumProvesNothing(t *testing.T) {
	t.Parallel()
	w := clustertest.StartTransparentNetwork(t, 5)
	_, others := clustertest.Split(t, w.Nodes)
	read := func() error { return clustertest.Inside(others[0]).Linearize(wait.Bounded(t)) }
	wait.Eventually(t, "the follower serves a read", func() bool { return read() == nil })
	for _, n := range others[1:] {
		w.Apart(n).Hold(true, true)
		defer w.Apart(n).Heal()
	}
	if read() == nil {
		t.Error("the follower served a linearizable read without a quorum")
	}
}
