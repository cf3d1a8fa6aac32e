package consensus

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// TestRequestsWaitForSnapshot: the filter holds back other requests while Raft installs a snapshot, because it must
// check them against the resulting log.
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

// TestNewTermHeartbeatUsesMainLoop checks that only Raft's main loop handles a heartbeat that changes the term.
// Otherwise a candidate can become leader in the term of another leader.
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

// TestShutdownReleasesPendingRequests: nothing keeps waiting for Raft after its shutdown. Otherwise a node that starts
// an election at that moment could not close.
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

// TestPreVoteForARunningElectionIsDenied: a rival must not split the vote of an election that has just started, but it
// may start that term if it has missed the election.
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
