package consensus

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// receiveMembers makes the member follow n2, in a cluster with these servers.
func (m *member) receiveMembers(servers ...raft.Server) {
	change := &raft.Log{Index: 2, Term: 2, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{Servers: servers})}
	m.receive(raft.RPC{Command: &raft.AppendEntriesRequest{
		RPCHeader: headerOf("n2", "n2"), Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*raft.Log{change},
	}})
}

// TestOnlyAVotingFollowerStandsEarly: Raft itself obeys a TimeoutNow request in any role.
func TestOnlyAVotingFollowerStandsEarly(t *testing.T) {
	for role, prepare := range map[string]func(*member){
		"a leader": func(m *member) { m.lead() },
		"a non-voter": func(m *member) {
			m.receiveMembers(raft.Server{ID: "n1", Address: "n1", Suffrage: raft.Nonvoter}, raft.Server{ID: "n2", Address: "n2"})
		},
		"a removed node":             func(m *member) { m.receiveMembers(raft.Server{ID: "n2", Address: "n2"}) },
		"a node with KeepDeadLeader": func(m *member) { m.options.KeepDeadLeader = true },
	} {
		withMember(t, func(t *testing.T, m *member) {
			prepare(m)
			term := m.CurrentTerm()
			m.standForElection()
			synctest.Wait()
			if m.CurrentTerm() != term {
				t.Errorf("%s started an election", role)
			}
		})
	}
}

// TestOneVoterReplacesADeadLeader: it is the one with the lowest ID, so that the vote is not split.
func TestOneVoterReplacesADeadLeader(t *testing.T) {
	for _, c := range []struct {
		n0             raft.ServerSuffrage
		leader, exited string
		want           bool
	}{
		{raft.Nonvoter, "n2", "n2", true},
		{raft.Nonvoter, "n2", "n0", false},
		{raft.Voter, "n2", "n2", false},
		{raft.Voter, "n0", "n0", true},
	} {
		withMember(t, func(t *testing.T, m *member) {
			servers := fourMembers.Clone().Servers
			servers[0].Suffrage = c.n0
			m.receiveMembers(servers...)
			m.receive(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: headerOf(c.leader, c.leader), Term: 3}})
			if _, got := m.isSuccessorOf(c.exited); got != c.want {
				t.Errorf("%+v: n1 is the successor: %v", c, got)
			}
		})
	}
}

// TestVoterStandsInsteadOfAnOutdatedCandidate: this node's log ends at entry 10 of term 2.
func TestVoterStandsInsteadOfAnOutdatedCandidate(t *testing.T) {
	for name, c := range map[string]struct {
		candidate string
		end       entryID
		want      bool
	}{
		"a shorter log":                   {"n3", entryID{9, 2}, true},
		"a longer log of an earlier term": {"n3", entryID{11, 1}, true},
		"the same log":                    {"n3", entryID{10, 2}, false},
		"a shorter log of a later term":   {"n3", entryID{9, 3}, false},
		"a removed node":                  {"n4", entryID{9, 2}, false},
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.follow()
			m.votesFor(c.candidate, 4, c.end)
			if stood := m.CurrentTerm() > 2 && m.State() != raft.Follower; stood != c.want {
				t.Errorf("%s: this node stood for election: %v, want %v", name, stood, c.want)
			}
		})
	}
}

// TestUncheckedNodeRequestsNoVotes: another cluster may have taken the place of its own.
func TestUncheckedNodeRequestsNoVotes(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.clusterCheckPending.Store(true)
		time.Sleep(3 * memberTimeout)
		if !m.isCandidateIn(1) || m.isCandidateIn(2) {
			t.Errorf("the node is a %v in term %d; want it to stand only in term 1", m.State(), m.CurrentTerm())
		}
		m.follow() // ends the candidacy, and with it the pending requests
		time.Sleep(2 * LeaderPoll)
		m.EndCheck()
		time.Sleep(2 * LeaderPoll)
		if sent := sentTo[any](m, "n2"); len(sent) > 0 || m.isCandidateIn(2) {
			t.Errorf("the node sent %d requests, and still stands: %v; want none and false", len(sent), m.isCandidateIn(2))
		}
	})
}

// TestOnlyATimedOutVoteRequestIsResent: that ends with the candidacy, or after the longest
// election.
func TestOnlyATimedOutVoteRequestIsResent(t *testing.T) {
	for name, c := range map[string]struct {
		respond func(raft.RPC)
		delay   time.Duration
		stands  bool
		want    int
	}{
		"timed out":             {failRPC, transport.Timeout, true, int(maxElection/transport.Timeout) + 1},
		"no longer a candidate": {failRPC, transport.Timeout, false, 1},
		"failed early":          {failRPC, transport.Timeout / 2, true, 1},
		"granted late":          {agree, transport.Timeout, true, 1},
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.clusterCheckPending.Store(true) // so that Raft sends no requests of its own
			m.script(func(rpc raft.RPC) { time.AfterFunc(c.delay, func() { c.respond(rpc) }) }, "n2")
			sender, end := m.Transport.(Transport), time.Now().Add(2*maxElection)
			sender.isCandidateIn = func(uint64) bool { return c.stands && time.Now().Before(end) }
			sender.RequestVote("n2", "n2", &raft.RequestVoteRequest{Term: 2}, new(raft.RequestVoteResponse))
			if got := len(sentTo[*raft.RequestVoteRequest](m, "n2")); got != c.want {
				t.Errorf("%s: the request was sent %d times, want %d", name, got, c.want)
			}
		})
	}
}

// TestVoteRequestOutlastsClosedConnections: a peer's restart has closed all connections in the
// pool.
func TestVoteRequestOutlastsClosedConnections(t *testing.T) {
	attempts := 0
	must(t, retryIfClosed(func() error {
		attempts++
		if attempts <= transportPool {
			return net.ErrClosed
		}
		return nil
	}))
}

// TestLeaderHasExitedOnlyIfNothingListens: a running leader also closes connections.
func TestLeaderHasExitedOnlyIfNothingListens(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	r, peer := startSleeper(t)
	p := New(nil, Options{ID: "n1", Auth: new(transport.PeerAuth), Logger: wait.Logger(t)})
	defer p.Names.Close()
	p.Raft = r
	must(t, peer.AppendEntries("n1", "n1", &raft.AppendEntriesRequest{RPCHeader: headerOf("n2", "n2"), Term: 2}, new(raft.AppendEntriesResponse)))
	address := raft.ServerAddress(listener.Addr().String())
	if p.hasExited(t.Context(), "n2", address) {
		t.Error("a leader that still listens counts as exited")
	}
	must(t, listener.Close())
	if p.hasExited(t.Context(), "n3", address) {
		t.Error("the exit of a former leader would start an election")
	}
}
