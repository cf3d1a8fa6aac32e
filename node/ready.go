package node

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/watchcast/watchcast/node/internal/errs"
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
		return s.Suffrage != raft.Voter || s.ID == n.self() || !n.consensus.Answers(s.ID, n.consensus.Raft.CurrentTerm())
	})
	return len(others) > 0 && !slices.ContainsFunc(others, func(s raft.Server) bool { return routes[string(s.ID)] != 0 })
}
