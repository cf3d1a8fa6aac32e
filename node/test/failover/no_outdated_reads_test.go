package failover_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// partitionLeader disconnects the leader from the other voters.
func partitionLeader(leader *node.Node, links map[string]*faultnet.Link) {
	for id, k := range links {
		if id != leader.ID() {
			k.Hold(true, false)
		}
	}
}

// TestNonvotersProveNothing: a leader that has lost its voters serves no linearizable read, even if
// non-voters follow it and Raft's VerifyLeader succeeds.
func TestNonvotersProveNothing(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3, clustertest.ShortElectionTimeout)
	leader, _ := clustertest.Split(t, nodes)
	for _, id := range []string{"n4", "n5"} {
		c := clustertest.JoinConfig(t, leader, id)
		c.Nonvoter = true
		nonvoter := clustertest.Join(t, c)
		clustertest.AwaitMember(t, leader, id, false)
		p, w := clustertest.Inside(leader).Consensus, clustertest.Inside(nonvoter).Consensus.Witness()
		if w.Term = p.Raft.CurrentTerm(); p.IsConfirmedBy(w, w.Term) {
			t.Errorf("the non-voter %s confirms the leader as a witness", id)
		}
	}
	revision := clustertest.Put(t, leader, "k", "v")
	clustertest.WantValue(t, leader, "k", "v", revision)

	partitionLeader(leader, links)
	if err := clustertest.Inside(leader).Consensus.Raft.VerifyLeader().Error(); err != nil {
		t.Fatalf("VerifyLeader = %v: Raft no longer counts non-voters, so our own heartbeat tracking could be simplified", err)
	}
	e, err := leader.Get(wait.Bounded(t), "k")
	if !errors.Is(err, node.ErrNotLeader) {
		t.Fatalf("a read without quorum: %q, %v; want %v", e.Value, err, node.ErrNotLeader)
	}
}

// TestLateResponsesProveNothing: responses to heartbeats sent before a read are delayed until after
// it starts. They do not prove leadership at the time of the read, although Raft's VerifyLeader
// accepts them.
func TestLateResponsesProveNothing(t *testing.T) {
	t.Parallel()
	// The read ends when the lease does.
	nodes, links := clustertest.StartLinked(t, 3, func(c *node.Config) { c.ElectionTimeout = 1500 * time.Millisecond })
	for ctx := wait.Bounded(t); ; {
		if ctx.Err() != nil {
			t.Fatal("the lease expired before the delayed responses arrived in every attempt; the host is too slow")
		}
		leader := clustertest.AwaitLeader(t, nodes)
		verified, value, err := readWithLateResponses(t, leader, links)
		if !errors.Is(err, node.ErrNotLeader) {
			t.Fatalf("a read with only old responses as proof: %q, %v; want %v", value, err, node.ErrNotLeader)
		}
		for _, k := range links {
			k.Hold(false, false)
		}
		if verified == nil {
			return
		}
		t.Logf("retrying, because the lease expired before the responses arrived: %v", verified)
	}
}

// readWithLateResponses reads from a leader that is disconnected, and releases earlier responses
// once the read has started. It also returns the result of Raft's VerifyLeader.
func readWithLateResponses(t *testing.T, leader *node.Node, links map[string]*faultnet.Link) (verified error, value string, err error) {
	t.Helper()
	var others []*faultnet.Link
	for id, k := range links {
		if id != leader.ID() {
			others = append(others, k)
		}
	}
	if revision, err := leader.Put(wait.Bounded(t), "k", []byte("v")); err == nil {
		clustertest.WantValue(t, leader, "k", "v", revision)
	}
	leads := func() bool { return clustertest.Inside(leader).Consensus.Raft.State() == raft.Leader } // a host pause may end its lease
	for _, k := range others {
		k.Hold(false, true)
	}
	for _, k := range others {
		// One connection is for heartbeats, the other for log entries.
		wait.Eventually(t, "a heartbeat response is in flight", func() bool { return k.Held(faultnet.ToClient) >= 2 || !leads() })
		k.Hold(true, true) // later requests never arrive
	}
	begun := func() uint64 {
		a := clustertest.Inside(leader).Consensus.Heartbeats
		a.Mu.Lock()
		defer a.Mu.Unlock()
		return a.Begun
	}
	before := begun()
	read := make(chan error, 1)
	go func() {
		e, err := leader.Get(wait.Bounded(t), "k")
		value = string(e.Value)
		read <- err
	}()
	wait.Eventually(t, "the read starts its leadership check", func() bool { return begun() > before || !leads() })
	proof := clustertest.Inside(leader).Consensus.Raft.VerifyLeader()
	for _, k := range others {
		k.Hold(true, false)
	}
	verified = wait.Within(t, "Raft's VerifyLeader", proof.Error)
	return verified, value, wait.Within(t, "the read", func() error { return <-read })
}

// TestReadsSurviveBriefStalls: a network stall shorter than a lease delays reads but does not fail
// them.
func TestReadsSurviveBriefStalls(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3)
	leader, others := clustertest.Split(t, nodes)
	revision := clustertest.Put(t, leader, "k", "v")
	for range 5 {
		for _, n := range others {
			links[n.ID()].Hold(false, true)
		}
		read := make(chan error, 1)
		go func() {
			e, err := leader.Get(wait.Bounded(t), "k")
			if err == nil && e.Revision != revision {
				err = errors.New("another value")
			}
			read <- err
		}()
		for _, n := range others {
			wait.Eventually(t, "a response is in flight", func() bool { return links[n.ID()].Held(faultnet.ToClient) > 0 })
		}
		select {
		case err := <-read:
			t.Fatalf("the read returned without quorum: %v", err)
		default:
		}
		for _, n := range others {
			links[n.ID()].Hold(false, false)
		}
		if err := wait.Within(t, "the read", func() error { return <-read }); err != nil {
			t.Fatal(err)
		}
	}
}

// TestRejectedHeartbeatIsNotAnAcknowledgement: a node in a later term responds to a heartbeat from
// an earlier term, but rejects it.
func TestRejectedHeartbeatIsNotAnAcknowledgement(t *testing.T) {
	t.Parallel()
	n := clustertest.StartSeed(t)
	old, transport := clustertest.Participant(t)
	var answer raft.AppendEntriesResponse
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n0"), Addr: []byte("n0")}
	request := &raft.AppendEntriesRequest{RPCHeader: header}
	if err := transport.AppendEntries(clustertest.RaftID(n), clustertest.Inside(n).Consensus.Address(), request, &answer); err != nil {
		t.Fatal(err)
	}
	if answer.Term == 0 {
		t.Fatalf("a heartbeat of term 0 was accepted: %+v", answer)
	}
	if k, ok := old.Heartbeats.Of(clustertest.RaftID(n), 0); ok {
		t.Errorf("the rejected heartbeat counts as an acknowledgement: %+v", k)
	}
}

// TestReadDuringVoterRemoval: a read is waiting for the only other voter when that voter is removed
// or demoted, so the change waits for the read. Without a response, both fail when the leader steps
// down instead of hanging. Once the voter responds again, reads succeed.
func TestReadDuringVoterRemoval(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, change := range map[string]voterChange{"removed": (*node.Node).Remove, "demoted": (*node.Node).Demote} {
		cases.Run(t, name, func(t *testing.T) {
			peers, routedCluster := make(map[string]string), make(map[string]*faultnet.Link)
			var nodes []*node.Node
			var configs []node.Config
			for i := range 2 {
				c := clustertest.Single(t)
				c.ID, c.Raft = fmt.Sprint("n", i+1), freeport.Address(t)
				c.ElectionTimeout = 4 * time.Second // the lease must outlast an unanswered heartbeat, so that another one is sent
				routedCluster[c.ID] = faultnet.NewLink(t, c.Raft)
				peers[c.ID] = routedCluster[c.ID].Addr()
				configs = append(configs, c)
			}
			for _, c := range configs {
				c.Peers = peers
				nodes = append(nodes, clustertest.Start(t, c))
			}
			wait.Retry(t, func() error { return changeDuringRead(t, nodes, routedCluster, change) })
			var leader *node.Node
			wait.Eventually(t, "a read succeeds", func() bool {
				leader = clustertest.AwaitLeader(t, nodes)
				_, err := leader.Get(wait.Bounded(t), "k")
				return err == nil
			})
			clustertest.Stop(t, leader)
		})
	}
}

// voterChange removes or demotes a voter.
type voterChange func(leader *node.Node, ctx context.Context, id string) error

// changeDuringRead disconnects the follower, starts a read and then the change, and checks that
// both fail. It returns an error if the leader lost its lease before both were waiting, as it does
// in a pause of the host.
func changeDuringRead(t *testing.T, nodes []*node.Node, links map[string]*faultnet.Link, change voterChange) error {
	t.Helper()
	clustertest.PutAtLeader(t, nodes, "k", "v")
	leader, others := clustertest.Split(t, nodes)
	p, other := clustertest.Inside(leader).Consensus, others[0].ID()
	term := p.CurrentTerm()
	whileLeader := func(what string, condition func() bool) (holds bool) {
		t.Helper()
		wait.Eventually(t, what, func() bool {
			holds = condition()
			return holds || !p.LeadsIn(term)
		})
		return holds
	}
	begun := func() uint64 {
		p.Heartbeats.Mu.Lock()
		defer p.Heartbeats.Mu.Unlock()
		return p.Heartbeats.Begun
	}
	whileLeader("nothing is in flight", func() bool { return p.Inflight.Count() == 0 })
	links[other].Hold(true, true)
	defer links[other].Heal()
	// Raft may accept the response to an earlier heartbeat for this read.
	before := begun()
	whileLeader("another heartbeat is sent", func() bool { return begun() > before })

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	read, changed := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := leader.Get(ctx, "k")
		read <- err
	}()
	abandon := func(what string, result <-chan error) error {
		t.Helper()
		cancel()
		if wait.Receive(t, what+" returns", result) == nil {
			t.Fatalf("%s succeeded while the other voter was disconnected", what)
		}
		return fmt.Errorf("the lease expired before %s was in flight", what)
	}
	if !whileLeader("the read is in flight", func() bool { return p.Inflight.Count() > 0 }) {
		return abandon("the read", read)
	}
	go func() { changed <- change(leader, ctx, other) }()
	if !whileLeader("the change is in flight", func() bool { return p.Inflight.Count() > 1 || len(changed) > 0 }) {
		return abandon("the change", changed)
	}
	if err := wait.Receive(t, "the change returns", changed); !errors.Is(err, node.ErrNotLeader) {
		t.Errorf("the change: %v; want %v", err, node.ErrNotLeader)
	}
	if err := wait.Receive(t, "the read returns", read); !errors.Is(err, node.ErrNotLeader) {
		t.Errorf("the read: %v; want %v", err, node.ErrNotLeader)
	}
	return nil
}
