package consensus

import (
	"net"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// heartbeatLinks gives the heartbeats to a follower a connection of their own while other requests
// to it fail.
//
// A follower with a hung disk still responds to heartbeats. But every other request times out,
// which costs the connection that it took from the shared pool, and beyond [transport.MaxPending]
// the follower refuses new ones. A permanent second connection would slow the recovery from
// silently dropped connections, because each takes a timeout to notice.
//
// A nil heartbeatLinks has no connections.
type heartbeatLinks struct {
	layer  raft.StreamLayer
	logger hclog.Logger

	mu     sync.Mutex
	byPeer map[raft.ServerID]*raft.NetworkTransport // nil after Close
}

func newHeartbeatLinks(layer raft.StreamLayer, logger hclog.Logger) *heartbeatLinks {
	return &heartbeatLinks{layer: layer, logger: logger, byPeer: make(map[raft.ServerID]*raft.NetworkTransport)}
}

// to returns the transport for a follower's heartbeats, or nil if they use the shared pool.
func (h *heartbeatLinks) to(id raft.ServerID) *raft.NetworkTransport {
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.byPeer[id]
}

// noteResult must be called with the result of each request that needs the follower's disk.
func (h *heartbeatLinks) noteResult(id raft.ServerID, err error) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch link := h.byPeer[id]; {
	case err != nil && link == nil && h.byPeer != nil:
		h.byPeer[id] = raft.NewNetworkTransportWithLogger(dialOnly{h.layer, make(chan struct{})}, 1, transport.Timeout, h.logger)
	case err == nil && link != nil:
		closeLink(link)
		delete(h.byPeer, id)
	}
}

// Close implements [io.Closer].
func (h *heartbeatLinks) Close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, link := range h.byPeer {
		closeLink(link)
	}
	h.byPeer = nil
	return nil
}

// closeLink closes the idle connection. One that is in use is closed after its request.
func closeLink(link *raft.NetworkTransport) {
	link.Close() // never fails
	link.CloseStreams()
}

// dialOnly is a stream layer for an additional transport. It accepts no connections, and leaves the
// underlying layer open.
type dialOnly struct {
	raft.StreamLayer
	closed chan struct{}
}

func (d dialOnly) Accept() (net.Conn, error) {
	<-d.closed
	return nil, net.ErrClosed
}

func (d dialOnly) Close() error {
	close(d.closed)
	return nil
}
