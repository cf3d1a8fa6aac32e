package raftstore

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// crashingStore loses a vote's last write, as a crash just before it would.
type crashingStore struct{ raft.StableStore }

func (crashingStore) Set([]byte, []byte) error { return errors.New("crashed") }

// requestVote starts Raft in dir as one of three voters, sends it a request from a candidate, and
// stops it.
func requestVote(t *testing.T, dir *datadir.Dir, candidate string, request raft.RequestVoteRequest, crash bool) (granted bool) {
	t.Helper()
	s, err := Open(dir, hclog.NewNullLogger(), func(err error) { t.Error(err) })
	must(t, err)
	defer s.Close()
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = "voter", hclog.NewNullLogger()
	config.HeartbeatTimeout, config.ElectionTimeout = time.Hour, time.Hour
	address, own := raft.NewInmemTransport("voter")
	_, other := raft.NewInmemTransportWithTimeout(raft.ServerAddress(candidate), wait.Timeout)
	other.Connect(address, own)

	var r *raft.Raft
	must(t, s.Start(t.Context(), func(log raft.LogStore, stable raft.StableStore, snapshots raft.SnapshotStore) (err error) {
		if s.Last == 0 {
			members := []raft.Server{{ID: "voter", Address: address}, {ID: "a", Address: "a"}, {ID: "b", Address: "b"}}
			must(t, raft.BootstrapCluster(config, log, stable, snapshots, own, raft.Configuration{Servers: members}))
		}
		if crash {
			stable = crashingStore{stable}
		}
		r, err = raft.NewRaft(config, new(raft.MockFSM), log, stable, snapshots, own)
		return err
	}))
	defer func() { must(t, r.Shutdown().Error()) }()

	request.RPCHeader = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)}
	var response raft.RequestVoteResponse
	must(t, other.RequestVote(config.LocalID, address, &request, &response))
	return response.Granted
}

// TestTornVoteIsNotGranted: after a crash between the two writes of a vote, the candidate of the
// previous vote does not inherit it. A complete vote still survives a restart.
func TestTornVoteIsNotGranted(t *testing.T) {
	t.Parallel()
	dir, err := datadir.Open(t.TempDir(), false)
	must(t, err)
	defer dir.Close()
	for _, step := range []struct {
		what, candidate string
		term, entries   uint64 // the voter has one entry
		crash, want     bool
	}{
		{"the first vote", "a", 2, 1, false, true},
		{"a vote during which the node crashes", "b", 3, 1, true, false},
		{"the previous candidate with an empty log", "a", 3, 0, false, false},
		{"the next term", "b", 4, 1, false, true},
		{"a second candidate in that term", "a", 4, 1, false, false},
		{"a repeated request", "b", 4, 1, false, true},
	} {
		request := raft.RequestVoteRequest{Term: step.term, LastLogIndex: step.entries, LastLogTerm: step.entries}
		if got := requestVote(t, dir, step.candidate, request, step.crash); got != step.want {
			t.Errorf("%s: granted = %t; want %t", step.what, got, step.want)
		}
	}
}
