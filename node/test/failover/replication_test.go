package failover_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// pipelineTo returns a pipeline to the node at an address, as Raft creates it.
func pipelineTo(t *testing.T, id raft.ServerID, address string) (raft.AppendPipeline, func(previous uint64) error) {
	t.Helper()
	_, transport := clustertest.Participant(t)
	p, err := transport.AppendEntriesPipeline(id, raft.ServerAddress(address))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n0"), Addr: []byte("n0")}
	return p, func(previous uint64) error {
		_, err := p.AppendEntries(&raft.AppendEntriesRequest{RPCHeader: header, PrevLogEntry: previous}, new(raft.AppendEntriesResponse))
		return err
	}
}

// TestPipelineWithoutReader: after a rejection, Raft stops reading a pipeline's responses. That
// blocks neither sending nor closing, and the responses stay in order.
func TestPipelineWithoutReader(t *testing.T) {
	t.Parallel()
	const sent = 50
	n := clustertest.StartSeed(t)
	p, send := pipelineTo(t, clustertest.RaftID(n), clustertest.ConfigOf(n).Raft)
	for i := range uint64(sent) {
		if err := wait.Within(t, "a request that the follower rejects", func() error { return send(i) }); err != nil {
			t.Fatal(err)
		}
	}
	for i := range uint64(sent) {
		f := wait.Within(t, "a response", func() raft.AppendFuture { return <-p.Consumer() })
		if f.Request().PrevLogEntry != i || f.Response().Success || f.Response().Term == 0 {
			t.Fatalf("response %d is %+v for the request %+v; want a rejection, in order", i, f.Response(), f.Request())
		}
	}
	if err := wait.Within(t, "close", p.Close); err != nil {
		t.Fatal(err)
	}
}

// TestPipelineLimitsRequestsInFlight: at most two requests are in flight at a time. A third waits
// for the response to the first.
func TestPipelineLimitsRequestsInFlight(t *testing.T) {
	t.Parallel()
	n := clustertest.StartSeed(t)
	k := faultnet.NewLink(t, clustertest.ConfigOf(n).Raft)
	_, send := pipelineTo(t, clustertest.RaftID(n), k.Addr())
	if err := wait.Within(t, "a first request", func() error { return send(0) }); err != nil {
		t.Fatal(err)
	}
	k.Hold(false, true) // the response may be held, or have arrived already
	sent := make(chan uint64, 3)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range uint64(3) {
			if send(i+1) != nil {
				return
			}
			sent <- i
		}
	}()
	wait.Eventually(t, "a response is held", func() bool { return k.Held(faultnet.ToClient) > 0 })
	select {
	case <-done:
		t.Fatal("the pipeline sent everything without waiting for responses")
	default:
	}
	if n := len(sent); n > 1 {
		t.Errorf("%d more requests were sent while one had no response, want at most 1", n)
	}
	k.Hold(false, false)
	wait.Within(t, "the remaining requests", func() struct{} { <-done; return struct{}{} })
	if len(sent) != 3 {
		t.Errorf("%d requests were sent in total, want 3", len(sent))
	}
}

// TestPipelineStopsAtRejection: when a follower rejects the first chunk of a request, the remaining
// chunks are not sent.
func TestPipelineStopsAtRejection(t *testing.T) {
	t.Parallel()
	n := clustertest.StartSeed(t)
	p, _ := pipelineTo(t, clustertest.RaftID(n), clustertest.ConfigOf(n).Raft)
	request := &raft.AppendEntriesRequest{
		RPCHeader:    raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n0"), Addr: []byte("n0")},
		PrevLogEntry: 1 << 30,
	}
	for i := range uint64(8) {
		request.Entries = append(request.Entries, &raft.Log{Index: 1<<30 + 1 + i, Term: 3, Data: make([]byte, raftstore.ChunkBytes)})
	}
	if err := wait.Within(t, "the request", func() error {
		_, err := p.AppendEntries(request, new(raft.AppendEntriesResponse))
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if sent := len(request.Entries); sent > 2 { // two chunks may be in flight
		t.Errorf("%d chunks were sent, want at most 2", sent)
	}
}

// TestCommitIndexIsCappedAtSentEntries: a leader reports a commit index beyond the entries that it
// has sent. At those indexes, the node has uncommitted entries from an older term.
func TestCommitIndexIsCappedAtSentEntries(t *testing.T) {
	t.Parallel()
	clustertest.OnDiskAndInMemory(t, func(t *testing.T, adjust func(*node.Config)) {
		nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader, adjust)
		leader, others := clustertest.Split(t, nodes)
		n := others[0]
		clustertest.Put(t, leader, "k", "v")
		end := clustertest.Inside(leader).Consensus.Raft.LastIndex()
		wait.Eventually(t, "the node applies all entries", func() bool { return clustertest.Inside(n).Consensus.Raft.AppliedIndex() >= end })
		clustertest.Stop(t, leader)
		clustertest.Stop(t, others[1])
		last, term := clustertest.LastEntry(t, n), clustertest.Inside(n).Consensus.Raft.CurrentTerm()
		before, next := clustertest.Impersonate(t, leader), clustertest.Impersonate(t, others[1])
		before.Append(n, term+1, last, 3)
		if !next.Send(n, &raft.AppendEntriesRequest{RPCHeader: next.Header(), Term: term + 2,
			PrevLogEntry: last.Index, PrevLogTerm: last.Term, LeaderCommitIndex: last.Index + 1}) {
			t.Fatal("the node rejected the request")
		}
		if got := clustertest.Inside(n).Consensus.Raft.CommitIndex(); got != last.Index {
			t.Errorf("commit index = %d, want %d, the last entry sent to the node", got, last.Index)
		}
	})
}

// TestDeletedLogEndIsNotMatched: a node receives a restored backup from a leader without a quorum,
// and then an older snapshot from the next leader. A later leader's request that follows the old
// end of its log must be rejected, because that entry is gone.
func TestDeletedLogEndIsNotMatched(t *testing.T) {
	t.Parallel()
	clustertest.OnDiskAndInMemory(t, func(t *testing.T, adjust func(*node.Config)) {
		nodes := clustertest.StartCluster(t, 3, clustertest.KeepDeadLeader, adjust)
		member, others := clustertest.Split(t, nodes)
		clustertest.Put(t, member, "k", "v")
		if err := clustertest.Inside(member).Consensus.Compact(consensus.MinTrailing); err != nil {
			t.Fatal(err)
		}
		snapshot, in := clustertest.NewestSnapshot(t, member)
		data, err := io.ReadAll(in)
		if err != nil {
			t.Fatal(err)
		}
		clustertest.Put(t, member, "k", "w")
		last, term := clustertest.LastEntry(t, member), clustertest.Inside(member).Consensus.Raft.CurrentTerm()
		for _, n := range others {
			clustertest.Stop(t, n)
		}
		from := clustertest.Impersonate(t, others[0])
		term++
		from.Append(member, term, last, 3) // the node does not know yet that they are committed
		last = raft.Log{Index: last.Index + 3, Term: term}
		install := func(index, of uint64) {
			t.Helper()
			term++
			meta := *snapshot
			meta.Index, meta.Term = index, of
			if answer, err := from.Install(member, term, &meta, bytes.NewReader(data)); err != nil || !answer.Success {
				t.Fatalf("install the snapshot at %d: %+v, %v", index, answer, err)
			}
		}
		install(last.Index+1000, term+1)
		install(snapshot.Index, snapshot.Term)
		request := &raft.AppendEntriesRequest{RPCHeader: from.Header(), Term: term + 1,
			PrevLogEntry: last.Index, PrevLogTerm: last.Term, LeaderCommitIndex: last.Index}
		if from.Send(member, request) {
			t.Error("the node accepted a request whose previous entry is not in its log")
		}
		if got := clustertest.Inside(member).Consensus.Raft.AppliedIndex(); got != snapshot.Index {
			t.Errorf("the node has applied entries up to %d; want %d, the snapshot", got, snapshot.Index)
		}
		from.Append(member, term+1, raft.Log{Index: snapshot.Index, Term: snapshot.Term}, 3)
		install(snapshot.Index+3, term) // at the end of the log, but of another term
		from.Append(member, term, raft.Log{Index: snapshot.Index + 3, Term: term - 1}, 3)
	})
}

// TestReconnectedFollowerCatchesUpPromptly: a follower gets entries as soon as it responds again,
// no matter how many attempts failed. Raft's own backoff grows with each attempt.
func TestReconnectedFollowerCatchesUpPromptly(t *testing.T) {
	t.Parallel()
	nodes, links := clustertest.StartLinked(t, 3, func(c *node.Config) { c.ElectionTimeout = 3 * time.Second })
	var took time.Duration
	for range clustertest.Attempts { // a busy host may be too slow, or cause an election
		for _, n := range nodes {
			clustertest.WaitReady(t, n)
		}
		leader, others := clustertest.Split(t, nodes)
		away := others[0]
		failed, back := observe[raft.FailedHeartbeatObservation](t, leader), observe[raft.ResumedHeartbeatObservation](t, leader)
		links[away.ID()].Refuse()
		revision := clustertest.Put(t, leader, "k", "v")
		leads := true
		for i := 0; i < 10 && leads; i++ { // takes 3 s, by which time Raft's backoff is 2.5 s
			leads = failed()
		}
		links[away.ID()].Heal()
		if !leads || !back() {
			continue
		}
		answered := time.Now()
		if _, err := away.Get(wait.Bounded(t), "k", node.Stale(revision)); err != nil {
			t.Fatal(err)
		}
		if took = time.Since(answered); took <= time.Second {
			return
		}
	}
	t.Errorf("in all %d attempts, the next entry reached the follower more than a second after its heartbeat response; the last took %v", clustertest.Attempts, took)
}

// observe returns a function that waits for the leader's next Raft observation of type T. That
// function returns false if the node is no longer the leader.
func observe[T any](t *testing.T, leader *node.Node) (again func() bool) {
	seen := make(chan raft.Observation, 100)
	r := clustertest.Inside(leader).Consensus.Raft
	observer := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(T)
		return ok
	})
	r.RegisterObserver(observer)
	t.Cleanup(func() { r.DeregisterObserver(observer) })
	return func() (leads bool) {
		t.Helper()
		wait.Eventually(t, "the leader observes a heartbeat, or has lost its term", func() bool {
			leads = r.State() == raft.Leader
			return !leads || len(seen) > 0
		})
		if leads {
			<-seen
		}
		return leads
	}
}

// TestFollowerCompactsAheadOfItsLeader: a follower applies and compacts entries whose
// acknowledgement is lost. The leader resends them, and its snapshot is even older, so neither
// follows anything in the follower's log.
func TestFollowerCompactsAheadOfItsLeader(t *testing.T) {
	t.Parallel()
	links := make(map[string]*faultnet.Link)
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.DetourRaft(t, links)))
	follower, source := others[0], clustertest.Inside(leader).Consensus
	awaitApplied := func(revision uint64) {
		t.Helper()
		wait.Eventually(t, "the follower applies the last write", func() bool { return follower.Revision() >= revision })
	}
	awaitApplied(clustertest.Put(t, leader, "k", "first"))
	if err := source.Compact(1); err != nil {
		t.Fatal(err)
	}

	link := links[leader.ID()+"-"+follower.ID()]
	link.Stall(faultnet.ToServer)
	previous := clustertest.LastEntry(t, follower)
	var last uint64
	for range 2 * consensus.MinTrailing {
		last = clustertest.Put(t, leader, "k", "unacknowledged")
	}
	sender := clustertest.Impersonate(t, leader)
	sender.Send(follower, &raft.AppendEntriesRequest{
		RPCHeader: sender.Header(), Term: source.CurrentTerm(), PrevLogEntry: previous.Index, PrevLogTerm: previous.Term,
		Entries: source.Store.Lean.Chunk(previous.Index+1, last), LeaderCommitIndex: last,
	})
	awaitApplied(last)
	if err := clustertest.Inside(follower).Consensus.Compact(consensus.MinTrailing); err != nil {
		t.Fatal(err)
	}
	link.Heal()
	awaitApplied(clustertest.Put(t, leader, "k", "last"))
}
