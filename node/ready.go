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

// unready returns one line that says why the node cannot serve, or "" if it can. For that, all its
// parts must run, its broker must accept events and let it receive requests, and it must know a leader.
// It must also have applied all changes that it knows to be published. It knows that from its own
// record after a start, and then from the leader's beacon of every second. So a node that was stopped
// for long is not ready before it has caught up.
func (n *Node) unready() string {
	if starting := n.startup.String(); starting != "" {
		return starting
	}
	leader := n.Leader()
	e, _ := n.currentTerm()
	_, founded := n.machine.Cluster()
	published := n.publishing.PublishedRevision()
	applied := n.machine.Revision()
	waiting, misplaced, recovering := n.members.Waiting.Load(), n.members.Misplaced.Load(), n.recovering() // read once, because these may change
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
	case leader == n.config.ID && e == nil && applied < n.consensus.Store.Last:
		return fmt.Sprintf("applying the log: revision %d of %d", applied, n.consensus.Store.Last)
	case leader == n.config.ID && e == nil:
		return "elected, and about to serve"
	case !founded:
		return fmt.Sprintf("nothing applied yet from the leader, %s", leader)
	case published > applied:
		return fmt.Sprintf("catching up with %s: revision %d of %d", leader, applied, published)
	case recovering != nil:
		return errs.Text(recovering)
	case n.broker.Unready() != "":
		return n.broker.Unready()
	case !n.unrouted() && n.cutOff(leader):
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

// cutOff reports whether the embedded broker has no route to that of the leader, or on the leader to that of any other
// voter, although Raft reaches them.
func (n *Node) cutOff(leader string) bool {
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
