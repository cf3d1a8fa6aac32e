package node

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const noLeader = "no leader; is a quorum of the nodes up and connected?"

// unready returns a one-line reason that the node cannot serve, or "" if it can. To be ready, all its
// components must be running, its NATS server must accept its events and deliver its requests, and it must know
// the leader. It must also have applied every change that it knows was published, first from its own record and
// then from the leader's beacons. A node that was down for a long time is therefore not ready until it has
// caught up.
func (n *Node) unready() string {
	if starting := n.startup.String(); starting != "" {
		return starting
	}
	leader := n.Leader()
	t, _ := n.currentTerm()
	_, bootstrapped := n.machine.Cluster()
	published := n.publishing.PublishedRevision()
	applied := n.machine.Revision()
	// Read these once, because they may change.
	waiting, misplaced := n.members.Waiting.Load(), n.members.Misplaced.Load()
	recovering := n.recovering()
	switch {
	case n.life.Closing():
		return "the node is stopping"
	case n.members.Removed.Load():
		return errs.Text(ErrRemoved)
	case n.Err() != nil:
		return "the node shut down after a failure: " + errs.Text(n.Err())
	case waiting != nil:
		return *waiting
	case n.members.Joining.Load() && len(n.servers()) == 0:
		return "joining a cluster; not a member yet"
	case leader == "" && misplaced != nil:
		return "no leader: " + *misplaced
	case leader == "" && n.config.raftElsewhere() != "":
		return fmt.Sprintf("%s This node listens on %s, but --peers lists %s for it", noLeader, n.config.Raft, n.config.Peers[n.config.ID])
	case leader == "":
		return noLeader
	case leader == n.config.ID && t == nil && applied < n.consensus.Store.Last:
		return fmt.Sprintf("applying the log: revision %d of %d", applied, n.consensus.Store.Last)
	case leader == n.config.ID && t == nil:
		return "elected, and about to serve"
	case !bootstrapped:
		return fmt.Sprintf("nothing applied yet from the leader, %s", leader)
	case published > applied:
		return fmt.Sprintf("catching up with %s: revision %d of %d", leader, applied, published)
	case recovering != nil:
		return errs.Text(recovering)
	case n.broker.Unready() != "":
		return n.broker.Unready()
	case !n.unrouted() && n.missingRoute(leader):
		return "this node's NATS server has no route to the other nodes' servers, so its clients get no replies or events; see its log for the reason, such as a different cluster secret"
	}
	switch {
	case n.publishing.Interrupted():
		return fmt.Sprintf("events are not published: the NATS server at %s rejects them or does not respond; see this node's log", n.NATSURL())
	case n.publishing.Unheard():
		return "events may reach no one: this node does not receive its own; check that the users of its two connections are in the same account, and that the NATS servers have routes to each other"
	}
	return ""
}

// missingRoute reports whether the embedded NATS server has no route to the leader's server, although Raft
// reaches it. On the leader, it reports whether there is no route to any other voter.
func (n *Node) missingRoute(leader string) bool {
	routes := n.broker.Routes()
	if routes == nil || leader != n.config.ID {
		return routes != nil && routes[leader] == 0
	}
	others := slices.DeleteFunc(n.servers(), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || s.ID == n.self() || !n.consensus.IsResponsive(s.ID, n.consensus.Raft.CurrentTerm())
	})
	return len(others) > 0 && !slices.ContainsFunc(others, func(s raft.Server) bool { return routes[string(s.ID)] != 0 })
}

const (
	isolationPoll     = 200 * time.Millisecond
	isolationTime     = time.Second      // time without a leader before clients are disconnected; most elections are faster
	isolationPause    = 30 * time.Second // delay before they are disconnected again; it doubles each time
	isolationMaxPause = 10 * time.Minute // upper limit of that delay
)

// isolation decides when to disconnect clients because this node has no leader.
//
// This node cannot tell whether the other nodes are serving or down. If they are down, the clients reconnect
// here, and the delay before the next disconnect grows.
type isolation struct {
	next  time.Time     // earliest time of the next disconnect
	pause time.Duration // delay between that disconnect and the following one

	sent atomic.Pointer[time.Time] // time of the last disconnect, or nil
}

// due reports whether to disconnect clients now. It calls isolated only after a long time without a leader.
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
	i.next, i.pause = now.Add(i.pause), min(2*i.pause, isolationMaxPause)
	i.sent.Store(&now)
	return true
}

// since returns an error if clients were disconnected after the given start time.
func (i *isolation) since(began time.Time) error {
	if sent := i.sent.Load(); sent != nil && sent.After(began) {
		return errs.ErrNoLeader
	}
	return nil
}

// disconnectWhenIsolated disconnects this node's clients when they cannot receive changes here. NATS clients
// then try the other servers that they know, and return if none responds. They stay connected as long as the
// NATS servers have routes, because routes carry events and requests. HTTP watches need this node to have a
// leader, and end at their next progress event; see [webKeys.Gone].
func (n *Node) disconnectWhenIsolated(ctx context.Context) {
	routed, ledAt := n.broker.Server != nil && !n.broker.Alone(), time.Now()
	for lifecycle.Tick(ctx, isolationPoll) {
		now, led := time.Now(), n.Leader() != ""
		if led {
			ledAt = now
		}
		n.updateStale(ctx, now.Sub(ledAt))
		n.httpWatches.due(now, led, n.stale.Load)
		if routed && n.natsClients.due(now, led, n.isolated) {
			n.log.Warn("disconnected the clients because this node cannot reach a quorum; they reconnect if no other node responds",
				"clients", n.broker.DisconnectClients())
		}
	}
}

// isolated reports whether the NATS server lacks routes to a quorum of the voters. Only then could they have a
// leader that this node's clients cannot reach.
func (n *Node) isolated() bool {
	routes := n.broker.Routes()
	return consensus.Majority(n.servers(), func(id raft.ServerID) bool { return id != n.self() && routes[string(id)] == 0 })
}

// updateStale maintains n.stale. The node may be missing changes from the time that it has had no leader for
// longer than a typical election until it has caught up with the next leader.
func (n *Node) updateStale(ctx context.Context, leaderless time.Duration) {
	switch {
	case leaderless > max(isolationTime, 2*n.config.ElectionTimeout):
		n.stale.Store(true)
	case leaderless == 0 && n.stale.Load():
		soon, cancel := context.WithTimeout(ctx, isolationPoll)
		defer cancel()
		n.stale.Store(n.linearize(soon) != nil)
	}
}
