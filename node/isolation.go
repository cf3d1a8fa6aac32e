package node

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const (
	isolationPoll  = 200 * time.Millisecond
	isolationTime  = time.Second      // time without a leader until clients are sent away; most elections take less
	isolationPause = 30 * time.Second // time until clients are sent away again; it doubles each time
	isolationMost  = 10 * time.Minute // longest such time
)

// isolation decides when to send clients away because this node has no leader.
//
// The other nodes may serve the clients, or they may be down. This node cannot tell. If they are down, the clients
// come back, and are left alone for longer each time.
type isolation struct {
	next  time.Time     // earliest time to send clients away
	pause time.Duration // time from then until the next time

	sent atomic.Pointer[time.Time] // when clients were last sent away; nil: never
}

// due reports whether to send clients away now. isolated is called only if the node has had no leader for long.
func (i *isolation) due(now time.Time, hasLeader bool, isolated func() bool) bool {
	switch {
	case hasLeader:
		i.next, i.pause = now.Add(isolationTime), isolationPause
		return false
	case i.pause == 0: // the node has just started, and the other nodes may start later
		i.next, i.pause = now.Add(isolationPause), isolationPause
		return false
	case now.Before(i.next) || !isolated():
		return false
	}
	i.next, i.pause = now.Add(i.pause), min(2*i.pause, isolationMost)
	i.sent.Store(&now)
	return true
}

// since returns an error if clients were sent away after a client began.
func (i *isolation) since(began time.Time) error {
	if sent := i.sent.Load(); sent != nil && sent.After(began) {
		return errs.ErrNoLeader
	}
	return nil
}

// sendClientsAway disconnects the clients of this node when they can get no changes here. NATS clients then try the
// other servers that they know, and come back if none answers. They stay while the brokers are connected, because these
// pass on events and requests. Watches over HTTP need a leader of this node. They end with their next progress event;
// see [webKeys.Gone].
func (n *Node) sendClientsAway(ctx context.Context) {
	routed, ledAt := n.broker.Server != nil && !n.broker.Alone(), time.Now()
	for lifecycle.Tick(ctx, isolationPoll) {
		now, led := time.Now(), n.Leader() != ""
		if led {
			ledAt = now
		}
		n.noteStale(ctx, now.Sub(ledAt))
		n.httpWatches.due(now, led, n.stale.Load)
		if routed && n.natsClients.due(now, led, n.isolated) {
			n.log.Warn("disconnected the clients because this node cannot reach a quorum; they reconnect if no other node responds",
				"clients", n.broker.DisconnectClients())
		}
	}
}

// isolated reports whether the broker has no route to a majority of the voters. Only then could they have a leader
// that this node's clients do not reach.
func (n *Node) isolated() bool {
	routes := n.broker.Routes()
	return consensus.Majority(n.servers(), func(id raft.ServerID) bool { return id != n.self() && routes[string(id)] == 0 })
}

// noteStale keeps n.stale: the node may lack changes if it has had no leader for longer than most elections take, and
// until it has caught up with the next one.
func (n *Node) noteStale(ctx context.Context, leaderless time.Duration) {
	switch {
	case leaderless > max(isolationTime, 2*n.config.ElectionTimeout):
		n.stale.Store(true)
	case leaderless == 0 && n.stale.Load():
		soon, cancel := context.WithTimeout(ctx, isolationPoll)
		defer cancel()
		n.stale.Store(n.linearize(soon) != nil)
	}
}
