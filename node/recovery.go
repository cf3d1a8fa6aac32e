package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// recovery lasts from the start of a node until it has applied again what it had applied before. Until
// then its state is that of its last snapshot, or empty, and a read could miss existing keys.
//
// Raft does not store its commit index, so each entry that the log had at the start may have been
// committed. Only a leader can tell. If the leader replaces entries at the end of the log, these were
// not committed. Then recovery ends with the end of the shortened log.
type recovery struct {
	over chan struct{} // closed when recovery has ended
	once sync.Once

	answers chan struct{} // closed when this node starts to answer stale reads over NATS
}

func (r *recovery) end() { r.once.Do(func() { close(r.over) }) }

// recoveryPatience is how long a stale read waits without a leader for the end of the recovery.
const recoveryPatience = 2 * time.Second

// startRecovery starts the recovery. In the background it waits for the end, unless nothing is to be
// applied.
func (n *Node) startRecovery() {
	n.reads.recovery.over, n.reads.recovery.answers = make(chan struct{}), make(chan struct{})
	if n.hasRecovered() {
		n.reads.recovery.end()
		return
	}
	n.life.Spawn("recovery", func(ctx context.Context) {
		for !n.hasRecovered() {
			select {
			case <-time.After(consensus.LeaderPoll):
			case <-n.reads.recovery.over: // the node leads, so everything is applied
				return
			case <-ctx.Done():
				return
			}
		}
		n.reads.recovery.end()
	})
}

// hasRecovered reports whether the state machine has applied the last command that may have been
// committed before the start.
func (n *Node) hasRecovered() bool {
	if _, founded := n.machine.Cluster(); !founded {
		return false // it has nothing yet: its cluster is about to begin, or perhaps its disk is not mounted
	}
	r := n.consensus.Raft
	owed := min(n.consensus.Store.Last, r.LastIndex())
	if n.consensus.Joining || n.members.Accepted() { // a node that joins must also have what was committed when the leader first contacted it
		told := n.consensus.FirstCommit()
		if told == 0 {
			return false
		}
		owed = max(owed, told)
	}
	if r.AppliedIndex() < owed {
		return false
	}
	command, err := n.consensus.Store.LastCommand(owed) // Raft may have handed it over without it being applied yet
	return err == nil && n.machine.Revision() >= command
}

// recovering returns the reason why the state cannot be read yet, or nil.
func (n *Node) recovering() error {
	select {
	case <-n.reads.recovery.over:
		return nil
	default:
	}
	if n.hasRecovered() { // has ended since the last check
		n.reads.recovery.end()
		return nil
	}
	if _, founded := n.machine.Cluster(); !founded && n.consensus.Store.Last == 0 {
		return fmt.Errorf("%w: it has not applied anything yet, so there is nothing to back up or to read", errs.ErrBehind)
	}
	last := n.consensus.Store.Last
	text := fmt.Sprintf("it has applied %d of %d log entries since it started", min(n.consensus.Raft.AppliedIndex(), last), last)
	if n.Leader() == "" {
		text += ", and has no leader; if quorum is permanently lost, watchcast backup --stale still saves what this node has stored"
	}
	return fmt.Errorf("%w: %s", errs.ErrBehind, text)
}

// awaitRecovery waits until the state can be read. It gives up when ctx ends, or when there has been no
// leader for the time patience.
func (n *Node) awaitRecovery(ctx context.Context, patience time.Duration) error {
	patience += 2 * n.config.ElectionTimeout
	for led := time.Now(); ; {
		err := n.recovering()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		case n.Leader() != "":
			led = time.Now()
		case time.Since(led) > patience:
			return err
		}
		select {
		case <-n.reads.recovery.over:
		case <-time.After(consensus.LeaderPoll):
		case <-ctx.Done():
		}
	}
}
