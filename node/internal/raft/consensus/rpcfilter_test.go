package consensus

import (
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// TestRequestsWaitForSnapshot: the filter holds back other requests while Raft installs a snapshot,
// because it must check them against the resulting log.
func TestRequestsWaitForSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := make(chan raft.RPC)
		f := newRPCFilter(transport.NewLayer(nil, transport.LayerOptions{}), &raftstore.CoveredLog{}, from)
		defer f.Close()
		answers := make(chan raft.RPCResponse, 1)
		from <- raft.RPC{Command: &raft.InstallSnapshotRequest{}, Reader: strings.NewReader(""), RespChan: answers}
		snapshot := <-f.rpcs
		next := raft.RPC{Command: &raft.AppendEntriesRequest{}}
		synctest.Wait()
		select {
		case from <- next:
			t.Error("the filter read another request before the snapshot was installed")
		default:
		}
		want := &raft.InstallSnapshotResponse{Success: true}
		snapshot.Respond(want, nil)
		if answer := <-answers; answer.Response != want {
			t.Errorf("response = %+v; want Raft's response, %+v", answer, want)
		}
		from <- next
		if rpc := <-f.rpcs; rpc.Command != next.Command {
			t.Errorf("after the snapshot Raft got %+v; want %+v", rpc.Command, next.Command)
		}
	})
}

// newFollower returns a Raft instance in the given term, without peers.
func newFollower(t *testing.T, term uint64) (*raft.Raft, raft.ServerAddress) {
	t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID = "a"
	conf.Logger = hclog.NewNullLogger()
	address, transport := raft.NewInmemTransport("")
	logs := raft.NewInmemStore()
	if err := logs.SetUint64([]byte("CurrentTerm"), term); err != nil {
		t.Fatal(err)
	}
	follower, err := raft.NewRaft(conf, &raft.MockFSM{}, logs, logs, raft.NewInmemSnapshotStore(), transport)
	if err != nil {
		t.Fatal(err)
	}
	return follower, address
}

// TestNewTermHeartbeatUsesMainLoop checks that only Raft's main loop handles a heartbeat that
// changes the term. Otherwise a candidate can become leader in the term of another leader.
func TestNewTermHeartbeatUsesMainLoop(t *testing.T) {
	follower, address := newFollower(t, 3)
	defer follower.Shutdown()
	f := newRPCFilter(nil, &raftstore.CoveredLog{}, nil)
	defer f.Close()
	f.raft.Store(follower)
	for term, direct := range map[uint64]bool{2: true, 3: true, 4: false} {
		processed := make(chan struct{}, 1)
		handle := f.heartbeats(func(raft.RPC) { processed <- struct{}{} })
		go handle(raft.RPC{Command: &raft.AppendEntriesRequest{Term: term, RPCHeader: raft.RPCHeader{Addr: []byte(address)}}})
		select {
		case <-processed:
			if !direct {
				t.Errorf("a heartbeat of term %d did not go through the main loop of a follower in term 3", term)
			}
		case <-f.rpcs:
			if direct {
				t.Errorf("a heartbeat of term %d waited for the main loop of a follower in term 3", term)
			}
		}
	}
}

// TestShutdownReleasesPendingRequests: nothing keeps waiting for Raft after its shutdown. Otherwise
// a node that starts an election at that moment could not close.
func TestShutdownReleasesPendingRequests(t *testing.T) {
	follower, _ := newFollower(t, 1)
	f := newRPCFilter(nil, &raftstore.CoveredLog{}, nil)
	defer f.Close()
	ended := make(chan struct{})
	go func() {
		f.forward(raft.RPC{})
		close(ended)
	}()
	n := &Participant{Raft: follower, Layer: transport.NewLayer(nil, transport.LayerOptions{}), filter: f}
	if err := n.Shutdown(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-ended:
	case <-time.After(wait.Timeout):
		t.Error("a request is still waiting for Raft")
	}
}

// TestPreVoteForARunningElectionIsDenied: a rival must not split the vote of an election that has
// just started, but it may start that term if it has missed the election.
func TestPreVoteForARunningElectionIsDenied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		follower, _ := newFollower(t, 3)
		defer follower.Shutdown()
		p := &pace{timeout: time.Second}
		p.start(follower, "a")
		from := make(chan raft.RPC)
		f := newRPCFilter(nil, &raftstore.CoveredLog{}, from)
		defer f.Close()
		f.justVotedIn = p.justVotedIn
		granted := func(term uint64) bool {
			answers := make(chan raft.RPCResponse, 1)
			from <- raft.RPC{Command: &raft.RequestPreVoteRequest{Term: term}, RespChan: answers}
			rpc := <-f.rpcs
			rpc.Respond(&raft.RequestPreVoteResponse{Granted: true}, nil)
			return (<-answers).Response.(*raft.RequestPreVoteResponse).Granted
		}
		p.wrote(time.Now(), true)
		if current, next := granted(3), granted(4); current || !next {
			t.Errorf("just after the vote, granted = %v for its term and %v for the next; want false and true", current, next)
		}
		time.Sleep(p.timeout)
		if !granted(3) {
			t.Error("a pre-vote is still denied after the election timeout")
		}
	})
}

// filteredTransport delivers its requests to Raft through a filter.
type filteredTransport struct {
	*raft.InmemTransport
	filter *rpcFilter
}

func (t filteredTransport) Consumer() <-chan raft.RPC { return t.filter.rpcs }

// startSleeper starts n1, one of the voters n1, n2 and n3, whose log ends at index 1 of term 1. It
// returns a transport to it.
func startSleeper(t *testing.T) (*raft.Raft, *raft.InmemTransport) {
	_, own := raft.NewInmemTransport("n1")
	f := newRPCFilter(nil, &raftstore.CoveredLog{}, own.Consumer())
	t.Cleanup(func() { f.Close() })
	f.justVotedIn, f.stand = func(uint64) bool { return false }, func() {}
	f.staged = func() (uint64, bool) { return 0, false }
	r := startVoter(t, filteredTransport{own, f}, time.Hour, hclog.NewNullLogger())
	f.raft.Store(r)
	_, peer := raft.NewInmemTransport("peer")
	peer.Connect("n1", own)
	return r, peer
}

func headerOf(id, address string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(address)}
}

// TestUnknownCandidateNeedsANewerLog: only a node without a leader considers a candidate that it
// does not know, and only if that one may hold a later membership. Any other, such as a removed
// node, cannot even raise the term.
func TestUnknownCandidateNeedsANewerLog(t *testing.T) {
	for _, c := range []struct {
		name        string
		index, term uint64 // of the candidate's last entry
		led, want   bool
	}{
		{"a longer log", 2, 1, false, true},
		{"a later term", 1, 2, false, true},
		{"the same log", 1, 1, false, false},
		{"a longer log of an earlier term", 9, 0, false, false},
		{"this node has a leader", 2, 1, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, peer := startSleeper(t)
			var preVote raft.RequestPreVoteResponse
			var vote raft.RequestVoteResponse
			var err error
			if c.led {
				err = peer.AppendEntries("n1", "n1", &raft.AppendEntriesRequest{RPCHeader: headerOf("n2", "n2"), Term: 1}, new(raft.AppendEntriesResponse))
			}
			header := headerOf("n4", "n4")
			if err := errors.Join(err,
				peer.RequestPreVote("n1", "n1", &raft.RequestPreVoteRequest{RPCHeader: header, Term: 3, LastLogIndex: c.index, LastLogTerm: c.term}, &preVote),
				peer.RequestVote("n1", "n1", &raft.RequestVoteRequest{RPCHeader: header, Term: 3, LastLogIndex: c.index, LastLogTerm: c.term, LeadershipTransfer: true}, &vote),
			); err != nil {
				t.Fatal(err)
			}
			if raised := r.CurrentTerm() == 3; preVote.Granted != c.want || vote.Granted != c.want || raised != c.want {
				t.Errorf("%s: pre-vote %v, vote %v, term raised %v; want %v for all", c.name, preVote.Granted, vote.Granted, raised, c.want)
			}
		})
	}
}

// TestRaftStoresAVoteByAddress pins what [rpcFilter.substituteVoterID] relies on, in whichever
// version of Raft an application selects: the ID in a request serves only to look up the
// membership. If Raft stored the vote under it, two candidates with the same substitute could both
// get this node's vote in one term.
func TestRaftStoresAVoteByAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, peer := startSleeper(t)
		for _, c := range []struct {
			id   string
			want bool
		}{{"n4", true}, {"n5", false}, {"n1", false}, {"n2", false}, {"n4", true}} {
			var vote raft.RequestVoteResponse
			request := &raft.RequestVoteRequest{RPCHeader: headerOf(c.id, c.id), Term: 2, LastLogIndex: 2, LastLogTerm: 1}
			if err := peer.RequestVote("n1", "n1", request, &vote); err != nil || vote.Granted != c.want {
				t.Errorf("the vote for %s is %v, %v; want %v, since n4 asked first", c.id, vote.Granted, err, c.want)
			}
		}
		if _, leader := r.LeaderWithID(); leader != "" {
			t.Errorf("Raft takes %s for the leader after a vote", leader)
		}
	})
}

// TestLeftoverEntriesAreNotCommitted: the new leader's commit index refers to its own entries,
// which it has not sent yet.
func TestLeftoverEntriesAreNotCommitted(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.follow()
		m.receiveEntries(3, entryID{6, 2}, 6, 10)
		if m.CommitIndex() != 6 {
			t.Errorf("the commit index is %d, want 6, the last entry in common with the leader", m.CommitIndex())
		}
	})
}

// TestCandidateHeartbeatUsesMainLoop: a heartbeat of the same term turns a candidate into a
// follower.
func TestCandidateHeartbeatUsesMainLoop(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.script(failRPC, "n2", "n3")
		m.standForElection()
		synctest.Wait()
		handle := m.filter.heartbeats(func(raft.RPC) { t.Error("the heartbeat bypassed the main loop") })
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: headerOf("n2", "n2"), Term: m.CurrentTerm()}
		handle(raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)})
	})
}

// TestUnknownCandidateIsComparedWithTheSnapshot: after a snapshot, Raft's last log entry is
// outdated.
func TestUnknownCandidateIsComparedWithTheSnapshot(t *testing.T) {
	for index, want := range map[uint64]bool{20: false, 21: true} {
		withMember(t, func(t *testing.T, m *member) {
			m.receiveSnapshot(2, entryID{20, 2})
			m.votesFor("n3", 3, entryID{20, 2}) // the node now has no leader
			if got := m.votesFor("n4", 4, entryID{index, 2}); got != want {
				t.Errorf("the vote for a log that ends at %d is %v, want %v", index, got, want)
			}
		})
	}
}

// TestNetworkHeartbeatsPassTheFilter: Raft's transport delivers them by another path than all other
// requests.
func TestNetworkHeartbeatsPassTheFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conns, f := make(chan net.Conn), newRPCFilter(nil, nil, nil)
		defer f.Close()
		own := Transport{NetworkTransport: raft.NewNetworkTransportWithLogger(pipeLayer{in: conns}, 0, 0, hclog.NewNullLogger()), filter: f}
		defer own.Close()
		peer := raft.NewNetworkTransportWithLogger(pipeLayer{make(chan net.Conn), conns}, 0, 0, hclog.NewNullLogger())
		defer peer.Close()
		own.SetHeartbeatHandler(rejectRPC)
		go func() { acceptRPC(<-f.rpcs) }()
		var response raft.AppendEntriesResponse
		must(t, peer.AppendEntries("n1", "n1", &raft.AppendEntriesRequest{RPCHeader: headerOf("n2", "n2"), Term: 2}, &response))
		if !response.Success {
			t.Error("the heartbeat bypassed the main loop of a node that is starting")
		}
	})
}
