package transport

import (
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// raftEnd is Raft's transport on a Layer. The test takes the place of Raft's main loop.
type raftEnd struct {
	t       *testing.T
	layer   *Layer
	network *raft.NetworkTransport
}

func layerOf(t *testing.T, id string) *Layer {
	return newLayer(t, datadir.Identity{Node: id, Directory: "of " + id, Cluster: "A"}, new(error))
}

// newRaftEnd returns a transport that sends each request on a new connection.
func newRaftEnd(t *testing.T, layer *Layer) raftEnd {
	network := raft.NewNetworkTransportWithLogger(layer, 0, wait.Timeout, hclog.NewNullLogger())
	t.Cleanup(func() { network.Close() })
	return raftEnd{t, layer, network}
}

func (e raftEnd) sendEntries(to raftEnd) error {
	return e.network.AppendEntries("", to.network.LocalAddr(), new(raft.AppendEntriesRequest), new(raft.AppendEntriesResponse))
}

func (e raftEnd) sendSnapshot(to raftEnd) error {
	request := &raft.InstallSnapshotRequest{Size: 1}
	return e.network.InstallSnapshot("", to.network.LocalAddr(), request, new(raft.InstallSnapshotResponse), strings.NewReader("x"))
}

// receive returns the request of send without responding to it, or the sender's error.
func (e raftEnd) receive(send func(to raftEnd) error) (raft.RPC, error) {
	failed := make(chan error, 1)
	go func() { failed <- send(e) }()
	select {
	case rpc := <-e.network.Consumer():
		return rpc, nil
	case err := <-failed:
		return raft.RPC{}, err
	}
}

// mustReceive is like receive, but fails the test if the request is refused.
func (e raftEnd) mustReceive(send func(to raftEnd) error) (rpc raft.RPC) {
	e.t.Helper()
	wait.Retry(e.t, func() (err error) {
		rpc, err = e.receive(send)
		if err != nil && !strings.Contains(err.Error(), "no valid handshake") { // which times out on a busy host
			e.t.Fatalf("the request was refused: %v", err)
		}
		return err
	})
	return rpc
}

// TestPendingRequestsAreBounded: while Raft does not respond, a peer's retries cannot pile up. That
// affects no other peer, and ends when Raft responds.
func TestPendingRequestsAreBounded(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		id   string
		send func(from, to raftEnd) error
	}{
		"entries":      {"n2", raftEnd.sendEntries},
		"snapshots":    {"n2", raftEnd.sendSnapshot},
		"unnamed peer": {"", raftEnd.sendEntries},
	} {
		t.Run(name, func(t *testing.T) {
			self, peer := newRaftEnd(t, layerOf(t, "n1")), newRaftEnd(t, layerOf(t, c.id))
			send := func(to raftEnd) error { return c.send(peer, to) }
			var pending []raft.RPC
			for range MaxPending {
				pending = append(pending, self.mustReceive(send))
				peer.layer.Disconnect("n1") // as after a timeout
			}
			if _, err := self.receive(send); err == nil {
				t.Fatal("a request beyond the limit was accepted")
			}
			self.layer.Disconnect(c.id) // as after a stalled snapshot
			if _, err := self.receive(send); err == nil {
				t.Fatal("a request was accepted while Raft still held those of the closed connections")
			}
			self.mustReceive(newRaftEnd(t, layerOf(t, "n3")).sendEntries)

			for _, rpc := range pending {
				rpc.Respond(struct{}{}, nil)
			}
			wait.Eventually(t, "no request is pending", func() bool { return self.layer.Pending(c.id) == 0 })
			self.mustReceive(send)
		})
	}
}

// TestDeadConnectionsLockOutNoPeer: after a partition, connections that the peer has given up stay
// open until TCP notices.
func TestDeadConnectionsLockOutNoPeer(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ id, run string }{
		"named peer":   {"n2", "run"},
		"unnamed peer": {"", ""},
	} {
		t.Run(name, func(t *testing.T) {
			layer := layerOf(t, c.id)
			layer.Auth.Run = c.run
			self, peer := newRaftEnd(t, layerOf(t, "n1")), newRaftEnd(t, layer)
			const emptyRequest = "\x00\x80" // the type of AppendEntries, and a map without fields
			for range 2 * MaxPending {
				silent, err := net.Dial("tcp", self.layer.Addr().String()) // it has no name before its handshake
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { silent.Close() })
				// One is left idle, and the other in the middle of its second request.
				for _, sent := range []string{emptyRequest, emptyRequest + emptyRequest[:1]} {
					rpc := self.mustReceive(func(to raftEnd) error {
						conn, err := layer.Dial(to.network.LocalAddr(), wait.Timeout)
						if err != nil {
							return err
						}
						conn.Write([]byte(sent))
						_, err = conn.Read(make([]byte, 1))
						return err
					})
					rpc.Respond(struct{}{}, nil)
					wait.Eventually(t, "no request is pending", func() bool { return self.layer.Pending(c.id) == 0 })
				}
			}
			self.mustReceive(peer.sendEntries)
		})
	}
}

// TestDialedConnectionsLockOutNoPeer: nothing reads from the idle connections in this node's own
// pool, but they hold no request.
func TestDialedConnectionsLockOutNoPeer(t *testing.T) {
	t.Parallel()
	self, peer := newRaftEnd(t, layerOf(t, "n1")), newRaftEnd(t, layerOf(t, "n2"))
	for range MaxPending {
		var conn net.Conn
		wait.Retry(t, func() (err error) { // a handshake times out on a busy host
			conn, err = self.layer.Dial(peer.network.LocalAddr(), wait.Timeout)
			return err
		})
		conn.Read(nil)
	}
	self.mustReceive(peer.sendEntries)
}

// TestRelayedRequestsLockOutNoPeer: they share Raft's port, but have their own limit.
func TestRelayedRequestsLockOutNoPeer(t *testing.T) {
	t.Parallel()
	const relayed = 4 * MaxPending
	secrets, budget := secretsOf(t, ourSecret), Budget{Strangers: 4 * relayed, Relayed: relayed}
	leader := startRelayLeaderWith(t, nil, secrets, budget)
	leader.port.Raft.Open()
	self := newRaftEnd(t, NewLayer(leader.port.Raft, LayerOptions{Auth: layerOf(t, "n1").Auth}))
	follower := NewClient(nil, secrets, nil, nil, budget)
	leader.load(follower, relayed)
	leader.await("the follower has many connections", func() bool { return leader.connsOf(follower) >= 2*MaxPending })
	leader.hold.Lock()
	defer leader.hold.Unlock()
	wait.Eventually(t, "the requests are in flight", func() bool { return leader.held.Load() > MaxPending })
	self.mustReceive(newRaftEnd(t, layerOf(t, "n2")).sendEntries)
}
