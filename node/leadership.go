package node

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// leadership holds the current leaderTerm of this node.
type leadership struct {
	mu      sync.Mutex
	term    *leaderTerm   // nil while the node does not lead
	changed chan struct{} // closed and replaced when leaderTerm changes
}

// set changes the current leaderTerm; nil means that the node does not lead.
func (l *leadership) set(e *leaderTerm) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.term = e
	close(l.changed)
	l.changed = make(chan struct{})
}

func (n *Node) currentTerm() (e *leaderTerm, changed <-chan struct{}) {
	n.leadership.mu.Lock()
	defer n.leadership.mu.Unlock()
	return n.leadership.term, n.leadership.changed
}

// proveLeadership returns nil if this node led, with everything applied, at some time after the call.
func (n *Node) proveLeadership() error {
	e, _ := n.currentTerm()
	if e == nil {
		return errs.ErrNotLeader
	}
	committed := n.consensus.Committed()
	if err := n.consensus.Prove(e.term, e.over.Done()); err != nil {
		return err
	}
	if e.applied < committed {
		if err := n.awaitApplied(e.over, committed); err != nil {
			return err
		}
		e.applied = committed
	}
	// A restored state counts only once a majority has it.
	if n.restore.gate.IsClosed() {
		return errs.ErrRestoring
	}
	return nil
}

// awaitApplied waits until the state machine has applied all commands up to an index of the log. A
// follower may apply a committed command before the leader does. Without this wait a read could return an
// older state than an event that a watcher has received already.
func (n *Node) awaitApplied(ctx context.Context, index uint64) error {
	if n.machine.Revision() >= index {
		return nil
	}
	command, err := n.consensus.Store.LastCommand(index)
	if err != nil {
		return err
	}
	if err := n.machine.Await(ctx, command); err != nil {
		return errs.ErrNotLeader
	}
	return nil
}

// servers returns the members; see [consensus.Participant.Servers].
func (n *Node) servers() []raft.Server { return n.consensus.Servers() }

// configuration returns the members with the addresses in Raft's configuration.
func (n *Node) configuration() []raft.Server { return n.consensus.Configuration() }

func (n *Node) self() raft.ServerID { return raft.ServerID(n.config.ID) }

// transferLeadership hands leadership to another voter before the node closes, if it leads. Then the
// cluster need not wait for an election timeout.
func (n *Node) transferLeadership() error {
	if n.Leader() != n.config.ID || !n.consensus.HasOtherVoter() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), consensus.TransferTime)
	defer cancel()
	if err := n.consensus.TransferLeadership(ctx, ""); err != nil {
		n.log.Warn("leadership transfer failed; the other nodes will elect a leader after an election timeout", "error", err)
	}
	return nil
}

// handOverAfter is how long the broker may refuse a leader before that hands over. A broker that restarts is back earlier.
const handOverAfter = 5 * time.Second

// leaveIfRefused hands leadership to another voter while an external broker does not let this node serve, but lets that one.
// Otherwise nobody could write over NATS although a majority of the nodes is well. An embedded broker never refuses its node.
func (e *leaderTerm) leaveIfRefused(ctx context.Context) {
	n := e.node
	for served := time.Now(); lifecycle.Tick(ctx, time.Second); {
		why := n.broker.Unready()
		if why == "" {
			served = time.Now()
		}
		if time.Since(served) < handOverAfter {
			continue
		}
		served = time.Now() // the next attempt has to wait, too
		to := n.members.Serving(ctx)
		if to == "" {
			continue
		}
		n.log.Warn("this leader cannot serve clients over NATS, so it is transferring leadership", "leader", to, "reason", why)
		e.handOverTime()
		if err := n.consensus.TransferLeadership(ctx, to); err != nil && ctx.Err() == nil {
			n.log.Warn("leadership transfer failed; retrying", "error", err)
		}
	}
}
