package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// recovery lasts from the start of a node until it has reapplied everything that it had applied before. Until
// then its state is its last snapshot, or empty, and a read could miss existing keys.
//
// Raft does not persist its commit index, so any entry in the log at startup may have been committed, and only
// a leader can tell. If the leader overwrites the tail of the log, those entries were not committed, and
// recovery ends at the end of the truncated log.
type recovery struct {
	began time.Time
	over  chan struct{} // closed when recovery has ended
	once  sync.Once

	caughtUp atomic.Bool // the node has also applied what it missed while it was down; see [Node.awaitCatchUp]

	serving chan struct{} // closed when this node starts to serve stale reads over NATS
}

func (r *recovery) end() { r.once.Do(func() { close(r.over) }) }

// recoveryTimeout is how long a stale read waits for recovery while there is no leader.
const recoveryTimeout = 2 * time.Second

// errRemovedBehind is why a removed node does not catch up.
var errRemovedBehind = fmt.Errorf("%w: %w", errs.ErrBehind, errs.ErrRemoved)

// startRecovery waits in the background for recovery to end, unless there is nothing to apply.
func (n *Node) startRecovery() {
	n.reads.recovery.began = time.Now()
	n.reads.recovery.over, n.reads.recovery.serving = make(chan struct{}), make(chan struct{})
	if n.hasRecovered() {
		n.reads.recovery.end()
		return
	}
	n.life.Spawn("recovery", func(ctx context.Context) {
		for !n.hasRecovered() {
			select {
			case <-time.After(consensus.LeaderPoll):
			case <-n.reads.recovery.over: // the node is the leader, so everything is applied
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
	if _, bootstrapped := n.machine.Cluster(); !bootstrapped {
		return false // no state yet: the cluster is about to be bootstrapped, or the disk may not be mounted
	}
	if n.consensus.Unchecked() {
		return false // a snapshot may hold the whole state of a cluster that has been replaced
	}
	target := min(n.consensus.Store.Last, n.consensus.LastIndex())
	if n.consensus.Joining || n.members.Accepted() { // a joining node also needs what was committed when the leader first contacted it
		commit := n.consensus.FirstCommit()
		if commit == 0 {
			return false
		}
		target = max(target, commit)
	}
	return n.hasApplied(target)
}

// hasApplied reports whether the state machine has applied every command up to a log index.
func (n *Node) hasApplied(index uint64) bool {
	if n.consensus.AppliedIndex() < index {
		return false
	}
	command, err := n.consensus.Store.LastCommand(index) // Raft may have queued it without the state machine having applied it
	return err == nil && n.machine.Revision() >= command
}

// recovering returns the reason that the state cannot be read yet, or nil.
func (n *Node) recovering() error {
	select {
	case <-n.reads.recovery.over:
		return nil
	default:
	}
	if n.hasRecovered() { // it ended after the last poll
		n.reads.recovery.end()
		return nil
	}
	if n.members.Removed.Load() {
		return errRemovedBehind
	}
	if n.consensus.Unchecked() && n.Err() == nil {
		return fmt.Errorf("%w: it has just started, and is checking that its cluster has not been replaced", errs.ErrBehind)
	}
	if _, bootstrapped := n.machine.Cluster(); !bootstrapped && n.consensus.Store.Last == 0 {
		return fmt.Errorf("%w: it has not applied anything yet, so there is nothing to back up or to read", errs.ErrBehind)
	}
	last := n.consensus.Store.Last
	text := fmt.Sprintf("it has applied %d of %d log entries since it started", min(n.consensus.AppliedIndex(), last), last)
	if n.Leader() == "" {
		text += ", and has no leader; if quorum is permanently lost, watchcast backup --stale still saves what this node has stored"
	}
	return fmt.Errorf("%w: %s", errs.ErrBehind, text)
}

// awaitRecovery waits until the state can be read. It gives up when ctx is done, or when there has been no
// leader for timeout plus two election timeouts.
func (n *Node) awaitRecovery(ctx context.Context, timeout time.Duration) error {
	timeout += 2 * n.config.ElectionTimeout
	for led := time.Now(); ; {
		err := n.recovering()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		case n.Leader() != "":
			led = time.Now()
		case time.Since(led) > timeout:
			return err
		}
		select {
		case <-n.reads.recovery.over:
		case <-time.After(consensus.LeaderPoll):
		case <-ctx.Done():
		}
	}
}

// awaitFirstState is awaitRecovery for the application's own calls, which may immediately follow [Start]. A new cluster has no
// leader until its nodes have listened for another cluster and found each other, so a node that started empty allows as long as
// for any other change of the membership. That time counts from the start, or every read would wait for a cluster that never forms.
func (n *Node) awaitFirstState(ctx context.Context) error {
	timeout := recoveryTimeout
	if n.consensus.Store.Last == 0 {
		timeout = max(timeout, n.config.tuning.ChangeTimeout-time.Since(n.reads.recovery.began))
	}
	err := n.awaitRecovery(ctx, timeout)
	if err == nil || ctx.Err() != nil || errors.Is(err, errs.ErrRemoved) {
		return err
	}
	if why := n.members.Waiting.Load(); why != nil {
		err = fmt.Errorf("%w (%s)", err, *why)
	}
	return fmt.Errorf("%w; to wait for a leader, call Node.WaitReady first", err)
}

// catchingUp is like recovering, but also requires what was committed when a leader first contacted this node.
func (n *Node) catchingUp() error {
	if n.members.Removed.Load() {
		return errRemovedBehind
	}
	if err := n.recovering(); err != nil || n.reads.recovery.caughtUp.Load() {
		return err
	}
	switch commit := n.consensus.FirstCommit(); {
	case commit == 0:
		return fmt.Errorf("%w: no leader has contacted it since it started", errs.ErrBehind)
	case !n.hasApplied(commit):
		return fmt.Errorf("%w: it is catching up, at revision %d of %d", errs.ErrBehind, n.Revision(), commit)
	}
	n.reads.recovery.caughtUp.Store(true)
	return nil
}

// awaitCatchUp waits until the node has applied the writes that it missed while it was down. If it cannot get them, because
// it has no leader or its disk hangs, its recovered state will do, once its watchers report that they are stale.
//
// A node that was added again finds its removal in the log, until the leader has sent the rest. The log alone therefore proves a
// removal only if no leader contacts the node.
func (n *Node) awaitCatchUp(ctx context.Context) error {
	for {
		switch behind, v := n.catchingUp(), n.verdict(); {
		case n.life.Closing():
			return errWatchClosed
		case behind == errRemovedBehind && (v.Leaderless || n.members.HasLeft()):
			return errs.ErrRemoved
		case behind == nil, v.Stale && (v.Disk || n.Leader() == "") && n.hasServedReads():
			return nil
		case n.Err() != nil:
			return n.Err()
		case !timing.Sleep(ctx, consensus.LeaderPoll):
			return fmt.Errorf("%w: %w", behind, context.Cause(ctx))
		}
	}
}
