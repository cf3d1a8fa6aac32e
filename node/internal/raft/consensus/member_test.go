package consensus

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// member is n1, with real Raft and all of this package's wrappers, among peers that the test
// controls. It runs in a synctest bubble, so no timeout expires unless the test waits. It starts as
// a follower whose log ends at entry 1 of term 1.
type member struct {
	*Participant
	t        *testing.T
	dir      *datadir.Dir // nil if the log is in memory
	machine  *machine
	host     recordingHost
	leading  *leader
	peers    map[raft.ServerID]*scriptedPeer
	requests chan raft.RPC // from the peers
	stop     func()
}

// fourMembers is the configuration of a [member].
var fourMembers = raft.Configuration{Servers: []raft.Server{
	{ID: "n0", Address: "n0/d0", Suffrage: raft.Nonvoter},
	{ID: "n1", Address: "n1/d1"},
	{ID: "n2", Address: "n2/d2"},
	{ID: "n3", Address: "n3"}, // as an older release records it, without a data directory
}}

const memberTimeout = time.Second

// withMember runs a test with a member that stores its log in memory.
func withMember(t *testing.T, test func(*testing.T, *member)) {
	synctest.Test(t, func(t *testing.T) { test(t, startMember(t, nil)) })
}

func withMemberOnDisk(t *testing.T, test func(*testing.T, *member)) {
	dir := newDir(t)
	synctest.Test(t, func(t *testing.T) { test(t, startMember(t, dir)) })
}

func newDir(t *testing.T) *datadir.Dir {
	dir, err := datadir.Open(t.TempDir(), false)
	must(t, err)
	t.Cleanup(func() { dir.Close() })
	return dir
}

// startMember does what [Participant.Start] does, without sockets. faults wrap its snapshots.
func startMember(t *testing.T, dir *datadir.Dir, faults ...func(raft.SnapshotStore) raft.SnapshotStore) *member {
	wait.LimitBubble(t)
	logger, state := hclog.NewNullLogger(), fsm.New(fsm.Options{})
	store, err := raftstore.Open(dir, logger, func(error) {})
	must(t, err)
	p := New(store, Options{ID: "n1", ElectionTimeout: memberTimeout, Auth: new(transport.PeerAuth), Logger: slog.New(slog.DiscardHandler)})
	m := &member{
		Participant: p, t: t, dir: dir, leading: &leader{self: "n1", revision: state.Revision},
		peers: make(map[raft.ServerID]*scriptedPeer), requests: make(chan raft.RPC),
	}
	for _, id := range []raft.ServerID{"n0", "n2", "n3"} {
		m.peers[id] = startPeer(t)
	}
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: peerLayer{pipeLayer{in: make(chan net.Conn)}, m.peers}, MaxRPCsInFlight: pipelineBuffer, Logger: logger,
	})
	p.address.Store(new(network.LocalAddr()))
	p.Layer = transport.NewLayer(nil, transport.LayerOptions{})
	p.filter = newRPCFilter(p.Layer, store.Log, m.requests)
	p.filter.stand, p.filter.justVotedIn, p.filter.staged = p.standForElection, p.pace.justVotedIn, p.Staged
	p.closers = append(p.closers, network, p.notices, p.filter)
	wrapped := Transport{
		NetworkTransport: network, Acks: p.Heartbeats, notices: p.notices, filter: p.filter, store: store, rejectedLog: &p.rejectedLog,
		resigned: &p.resigned, leads: p.LeadsIn, isCandidateIn: p.isCandidateIn, mayStand: p.awaitChecked, members: p.Configuration, address: p.Address,
	}
	p.Transport, p.notices.leads = wrapped, p.LeadsIn
	p.notices.send = func(id raft.ServerID, address raft.ServerAddress, notice *raft.AppendEntriesRequest) {
		_ = wrapped.appendChunk(id, address, notice, new(raft.AppendEntriesResponse))
	}
	m.machine = p.newMachine(state, MinLogBytes, &m.host)

	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.MaxAppendEntries = "n1", logger, raftstore.MaxAppendEntries
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = memberTimeout, memberTimeout, leaseOf(memberTimeout)
	store.Lead(m.leading, func(time.Duration) {})
	must(t, store.Start(t.Context(), func(log raft.LogStore, stable raft.StableStore, snapshots raft.SnapshotStore) (err error) {
		if store.Last == 0 {
			must(t, raft.BootstrapCluster(conf, log, stable, snapshots, wrapped, fourMembers))
		}
		for _, wrap := range faults {
			snapshots = wrap(snapshots)
		}
		p.Raft, err = raft.NewRaft(conf, m.machine, log, stable, backupSnapshots{snapshots, &p.backup}, wrapped)
		return err
	}))
	p.raftStatus, p.pace.raft = p.Raft, p.Raft
	m.leading.raft.Store(p.Raft)
	p.filter.raft.Store(p.Raft)
	m.stop = sync.OnceFunc(func() { must(t, errors.Join(p.Shutdown(), p.Stop())) })
	t.Cleanup(func() {
		m.stop()
		time.Sleep(2 * LeaderPoll) // Raft does not wait for the goroutines that request pre-votes
	})
	return m
}

// restart stops a member that stores its log on disk, and returns its successor.
func (m *member) restart() *member {
	m.stop()
	return startMember(m.t, m.dir)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// lead makes the member the leader, and returns its term.
func (m *member) lead() (term uint64) {
	m.t.Helper()
	m.standForElection()
	synctest.Wait()
	must(m.t, m.Barrier())
	synctest.Wait()
	return m.CurrentTerm()
}

func putCommand(size int) []byte {
	return fsm.Command{Op: fsm.CommandPut, Key: "k", Value: make([]byte, size)}.Append(nil)
}

// put proposes a write, and lets it proceed as far as it can without a timer.
func (m *member) put() (result <-chan error) {
	return inBackground(func() error {
		proposal, err := m.Propose(putCommand(1))
		if err == nil {
			_, err = proposal.Wait()
		}
		return err
	})
}

// inBackground returns once f has returned or blocks.
func inBackground(f func() error) (result <-chan error) {
	done := make(chan error, 1)
	go func() { done <- f() }()
	synctest.Wait()
	return done
}

// receive delivers a peer's request, and waits for all of its effects.
func (m *member) receive(rpc raft.RPC) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	rpc.RespChan = response
	m.requests <- rpc
	defer synctest.Wait()
	return <-response
}

// entryID identifies a log entry.
type entryID struct{ index, term uint64 }

// receiveEntries delivers the entries after previous and up to last, from n2 as the leader of term.
func (m *member) receiveEntries(term uint64, previous entryID, last, committed uint64) *raft.AppendEntriesResponse {
	request := &raft.AppendEntriesRequest{
		RPCHeader: headerOf("n2", "n2"), Term: term, PrevLogEntry: previous.index, PrevLogTerm: previous.term, LeaderCommitIndex: committed,
	}
	for index := previous.index + 1; index <= last; index++ {
		request.Entries = append(request.Entries, &raft.Log{Index: index, Term: term, Data: putCommand(1)})
	}
	return m.receive(raft.RPC{Command: request}).Response.(*raft.AppendEntriesResponse)
}

// follow extends the log to entry 10 in term 2, and commits it up to entry 5.
func (m *member) follow() { m.receiveEntries(2, entryID{1, 1}, 10, 5) }

// snapshotRPC returns a snapshot of an empty state that ends at an entry, from n2 as the leader of
// term. The member takes that state for a restored backup.
func (m *member) snapshotRPC(term uint64, end entryID) raft.RPC {
	return m.snapshotOf(fsm.New(fsm.Options{}).Backup(), term, end)
}

func (m *member) snapshotOf(b *fsm.Backup, term uint64, end entryID) raft.RPC {
	var state bytes.Buffer
	size, err := b.WriteTo(&state)
	must(m.t, err)
	return raft.RPC{Reader: &state, Command: &raft.InstallSnapshotRequest{
		RPCHeader: headerOf("n2", "n2"), SnapshotVersion: raft.SnapshotVersionMax, Term: term, LastLogIndex: end.index, LastLogTerm: end.term,
		Size: size, Configuration: raft.EncodeConfiguration(fourMembers), ConfigurationIndex: 1,
	}}
}

func (m *member) receiveSnapshot(term uint64, end entryID) {
	m.t.Helper()
	must(m.t, m.receive(m.snapshotRPC(term, end)).Error)
}

// votesFor delivers the vote request of a candidate that has skipped the election timeout, and
// whose log ends at an entry.
func (m *member) votesFor(candidate string, term uint64, end entryID) bool {
	return m.receive(raft.RPC{Command: &raft.RequestVoteRequest{
		RPCHeader: headerOf(candidate, candidate), Term: term, LastLogIndex: end.index, LastLogTerm: end.term, LeadershipTransfer: true,
	}}).Response.(*raft.RequestVoteResponse).Granted
}

// recordingHost is a [Host] that never delays a snapshot.
type recordingHost struct {
	over  error
	newer int // calls of FailNewer
}

func (*recordingHost) RecordClusterID(string)                       {}
func (*recordingHost) AwaitPublished(uint64, <-chan struct{}) error { return nil }
func (h *recordingHost) FailNewer(*fsm.NewerError)                  { h.newer++ }
func (h *recordingHost) StopErr() error                             { return h.over }

// peerLayer dials scripted peers by their IDs.
type peerLayer struct {
	pipeLayer
	peers map[raft.ServerID]*scriptedPeer
}

func (l peerLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, _ := transport.CutAddress(address)
	return pipeLayer{out: l.peers[raft.ServerID(id)].conns}.Dial(address, timeout)
}

// scriptedPeer records requests, and by default responds as [agree] does.
type scriptedPeer struct {
	conns chan net.Conn

	mu       sync.Mutex
	respond  func(raft.RPC)
	received []any
}

func startPeer(t *testing.T) *scriptedPeer {
	p, done := &scriptedPeer{conns: make(chan net.Conn), respond: agree}, make(chan struct{})
	network := raft.NewNetworkTransportWithLogger(pipeLayer{in: p.conns}, 0, 0, hclog.NewNullLogger())
	t.Cleanup(func() {
		synctest.Wait()
		network.Close()
		close(done)
	})
	go func() {
		for {
			select {
			case rpc := <-network.Consumer():
				p.mu.Lock()
				p.received = append(p.received, rpc.Command)
				p.respond(rpc)
				p.mu.Unlock()
			case <-done:
				return
			}
		}
	}()
	return p
}

// script changes how some peers respond. respond must not block.
func (m *member) script(respond func(raft.RPC), ids ...raft.ServerID) {
	for _, id := range ids {
		p := m.peers[id]
		p.mu.Lock()
		p.respond = respond
		p.mu.Unlock()
	}
}

// sentTo returns the requests of type R that a peer has received so far.
func sentTo[R any](m *member, id raft.ServerID) (requests []R) {
	synctest.Wait()
	p := m.peers[id]
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, request := range p.received {
		if r, ok := request.(R); ok {
			requests = append(requests, r)
		}
	}
	return requests
}

// agree accepts all entries, and grants all votes.
func agree(rpc raft.RPC) {
	switch request := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		acceptRPC(rpc)
	case *raft.RequestPreVoteRequest:
		rpc.Respond(&raft.RequestPreVoteResponse{Term: request.Term, Granted: true}, nil)
	case *raft.RequestVoteRequest:
		rpc.Respond(&raft.RequestVoteResponse{Term: request.Term, Granted: true}, nil)
	default:
		rpc.Respond(struct{}{}, nil)
	}
}

func failRPC(rpc raft.RPC) { rpc.Respond(nil, errors.New("the peer is down")) }

// storeNothing acknowledges only heartbeats, like a follower with a hung disk.
func storeNothing(rpc raft.RPC) {
	if request, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && request.PrevLogEntry > 0 {
		failRPC(rpc)
	} else {
		agree(rpc)
	}
}
