package clustertest

import (
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Impersonator sends Raft requests in a node's name, over its own connections. The node may be
// stopped.
type Impersonator struct {
	t         *testing.T
	Of        *node.Node
	transport *raft.NetworkTransport
	ID        string // node ID in its requests
}

// Impersonate returns an [Impersonator] of n.
func Impersonate(t *testing.T, n *node.Node) Impersonator {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	layer := transport.NewLayer(listener, transport.LayerOptions{Auth: Inside(n).Consensus.Auth})
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:  layer,
		MaxPool: 1,
		Timeout: wait.Timeout,
		Logger:  consensus.RaftLogger(wait.Logger(t)),
	})
	t.Cleanup(func() { transport.Close() })
	return Impersonator{t, n, transport, n.ID()}
}

func (g Impersonator) Header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(g.ID), Addr: []byte(Inside(g.Of).Consensus.Address())}
}

// Append sends n empty entries of a term, after the entry behind.
func (g Impersonator) Append(to *node.Node, term uint64, behind raft.Log, n int) {
	g.t.Helper()
	request := &raft.AppendEntriesRequest{RPCHeader: g.Header(), Term: term, PrevLogEntry: behind.Index, PrevLogTerm: behind.Term}
	for i := range n {
		request.Entries = append(request.Entries, &raft.Log{Index: behind.Index + 1 + uint64(i), Term: term, Type: raft.LogNoop})
	}
	if !g.Send(to, request) {
		g.t.Fatalf("%d entries after index %d of term %d were rejected", n, behind.Index, behind.Term)
	}
}

// Heartbeat sends a heartbeat as the leader of the other node's current term, and reports whether
// it was accepted.
func (g Impersonator) Heartbeat(to *node.Node) (agreed bool) {
	g.t.Helper()
	return g.Send(to, &raft.AppendEntriesRequest{RPCHeader: g.Header(), Term: Inside(to).Consensus.Raft.CurrentTerm()})
}

func (g Impersonator) Send(to *node.Node, request *raft.AppendEntriesRequest) (agreed bool) {
	g.t.Helper()
	var answer raft.AppendEntriesResponse
	if err := g.transport.AppendEntries(RaftID(to), Inside(to).Consensus.Address(), request, &answer); err != nil {
		g.t.Fatal(err)
	}
	return answer.Success
}

// Install sends a snapshot.
func (g Impersonator) Install(
	to *node.Node, term uint64, meta *raft.SnapshotMeta, data io.Reader,
) (answer raft.InstallSnapshotResponse, err error) {
	err = g.transport.InstallSnapshot(RaftID(to), Inside(to).Consensus.Address(), &raft.InstallSnapshotRequest{
		RPCHeader: g.Header(), SnapshotVersion: meta.Version, Term: term, Leader: []byte(Inside(g.Of).Consensus.Address()),
		LastLogIndex: meta.Index, LastLogTerm: meta.Term, Size: meta.Size,
		Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex,
	}, &answer, data)
	return answer, err
}

// HandOver makes a node stand for election immediately.
func (g Impersonator) HandOver(to *node.Node) {
	g.t.Helper()
	var answer raft.TimeoutNowResponse
	request := &raft.TimeoutNowRequest{RPCHeader: g.Header()}
	wait.Retry(g.t, func() error { // the node times out a slow handshake
		return g.transport.TimeoutNow(RaftID(to), Inside(to).Consensus.Address(), request, &answer)
	})
}

// Votes reports whether a node grants its vote in a term to a candidate whose log ends with end.
func (g Impersonator) Votes(who *node.Node, term uint64, end raft.Log) bool {
	g.t.Helper()
	var answer raft.RequestVoteResponse
	request := &raft.RequestVoteRequest{
		RPCHeader: g.Header(), Term: term, LastLogIndex: end.Index, LastLogTerm: end.Term, LeadershipTransfer: true,
	}
	wait.Retry(g.t, func() error { // the node times out a slow handshake
		return g.transport.RequestVote(RaftID(who), Inside(who).Consensus.Address(), request, &answer)
	})
	return answer.Granted
}

// Depose turns a leader or candidate into a follower once its log reaches the index entry. It
// requests a vote in the next term, which the node denies. Without that, a leader that has lost its
// quorum would stay in office until its lease ends. The node needs [KeepDeadLeader], or it would
// stand for election itself.
func (g Impersonator) Depose(leader *node.Node, entry uint64) {
	g.t.Helper()
	wait.Eventually(g.t, fmt.Sprintf("%s has entry %d", leader.ID(), entry), func() bool { return Inside(leader).Consensus.Raft.LastIndex() >= entry })
	if g.Votes(leader, Inside(leader).Consensus.Raft.CurrentTerm()+1, raft.Log{}) {
		g.t.Errorf("%s voted for a node with an empty log", leader.ID())
	}
	// A node that closes while it still publishes waits for acknowledgements.
	wait.Eventually(g.t, leader.ID()+" has noticed", func() bool { return !Inside(leader).Publishing.Active() })
}

// NewestSnapshot returns the newest snapshot of a node.
func NewestSnapshot(t *testing.T, n *node.Node) (*raft.SnapshotMeta, io.ReadCloser) {
	t.Helper()
	list, err := Inside(n).Consensus.Store.Snapshots().List()
	if err != nil || len(list) == 0 {
		t.Fatalf("found %d snapshots, %v; want at least one", len(list), err)
	}
	meta, data, err := Inside(n).Consensus.Store.Snapshots().Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { data.Close() })
	return meta, data
}

// LastEntry returns index and term of the last entry in a node's log.
func LastEntry(t *testing.T, n *node.Node) (l raft.Log) {
	t.Helper()
	index, err := Inside(n).Consensus.Store.Log.LastIndex()
	if err == nil {
		err = Inside(n).Consensus.Store.Log.GetLog(index, &l)
	}
	if err != nil {
		t.Fatal(err)
	}
	return raft.Log{Index: l.Index, Term: l.Term}
}

// Participant returns a Participant n0 whose Raft is not running, and the transport that Raft would
// get.
func Participant(t *testing.T) (*consensus.Participant, raft.Transport) {
	t.Helper()
	store, err := raftstore.Open(nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := consensus.New(store, consensus.Options{ID: "n0", Listen: "127.0.0.1:0", Budget: transport.Budget{Strangers: 256}, Auth: NewPeerAuthFor(t, "n0"), Logger: wait.Logger(t)})
	transport, err := c.Listen(consensus.RaftLogger(wait.Logger(t)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Stop() })
	return c, transport
}

// NewPeerAuthFor returns the peer authenticator of a node with this ID that has not connected to
// any other node yet.
func NewPeerAuthFor(t *testing.T, id string) *transport.PeerAuth {
	t.Helper()
	self := datadir.NewIdentityFile(datadir.Identity{Node: id, Directory: uuid.NewString()})
	return transport.NewPeerAuth(transport.PeerAuthOptions{
		Self: self, Recent: transport.MinRecent, Logger: wait.Logger(t),
		Fail: func(err error) { t.Errorf("%s stopped with %v", id, err) }, Closed: func(string, bool) {},
	})
}

// Stranger returns the Raft stream layer of a node from another cluster with the same [Secret].
func Stranger(t *testing.T, id string) *transport.Layer {
	t.Helper()
	self := datadir.NewIdentityFile(datadir.Identity{Node: id, Directory: "of another cluster " + id, Cluster: "another one"})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	secrets, _ := transport.NewSecrets(func() ([]string, error) { return []string{Secret}, nil }, wait.Logger(t))
	auth := transport.NewPeerAuth(transport.PeerAuthOptions{
		Self: self, Secrets: secrets, Recent: transport.MinRecent, Logger: wait.Logger(t),
		Fail: func(error) {}, Closed: func(string, bool) {},
	})
	return transport.NewLayer(l, transport.LayerOptions{Auth: auth})
}
