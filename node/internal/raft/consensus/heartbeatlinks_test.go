package consensus

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// refusingLayer connects to a peer until refuses is set, as one does at [transport.MaxPending].
type refusingLayer struct {
	pipeLayer
	refuses *atomic.Bool
}

func (l refusingLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if l.refuses.Load() {
		return nil, errors.New("refused")
	}
	return l.pipeLayer.Dial(address, timeout)
}

// TestHeartbeatsOutlastAHungDisk: requests that need the disk use up the connections that the
// follower accepts, but not that of the heartbeats. Once the disk works again, they return to the
// shared pool.
func TestHeartbeatsOutlastAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer, logger, refuses := startPeer(t), hclog.NewNullLogger(), new(atomic.Bool)
		layer := refusingLayer{pipeLayer{in: make(chan net.Conn), out: peer.conns}, refuses}
		own := Transport{NetworkTransport: raft.NewNetworkTransportWithLogger(layer, transportPool, transport.Timeout, logger), links: newHeartbeatLinks(layer, logger)}
		defer closeLink(own.NetworkTransport)
		defer own.links.Close()
		send := func(previous uint64) error {
			return own.send("n2", "n2", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: previous}, new(raft.AppendEntriesResponse))
		}
		hung := true
		peer.respond = func(rpc raft.RPC) {
			if !hung || rpc.Command.(*raft.AppendEntriesRequest).PrevLogEntry == 0 {
				agree(rpc)
			}
		}
		for i := range transport.MaxPending + 2 {
			refuses.Store(i >= transport.MaxPending)
			if send(1) == nil {
				t.Fatal("the hung follower has accepted entries")
			}
			if err := send(0); err != nil {
				t.Fatalf("the heartbeat after %d failed requests: %v", i+1, err)
			}
		}
		peer.mu.Lock()
		hung = false
		peer.mu.Unlock()
		refuses.Store(false)
		if err := send(1); err != nil || own.links.to("n2") != nil {
			t.Errorf("after the stall, a request returns %v; want success, and no separate connection", err)
		}
	})
}
