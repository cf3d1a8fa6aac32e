package reads

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// recovery lasts from the start of a node until it has reapplied everything that it had applied
// before. Until then its state is its last snapshot, or empty, and a read could miss existing keys.
//
// Raft does not persist its commit index, so any entry in the log at startup may have been
// committed, and only a leader can tell. If the leader overwrites the tail of the log, those
// entries were not committed, and recovery ends at the end of the truncated log.
type recovery struct {
	began time.Time
	over  chan struct{} // closed when recovery has ended
	once  sync.Once

	caughtUp atomic.Bool // the node has also applied what it missed while it was down; see [Reads.AwaitCatchUp]
}

func (r *recovery) end() { r.once.Do(func() { close(r.over) }) }

// RecoveryTimeout is how long a stale read waits for recovery while there is no leader.
const RecoveryTimeout = 2 * time.Second

// errRemovedBehind is why a removed node does not catch up.
var errRemovedBehind = fmt.Errorf("%w: %w", errs.ErrBehind, errs.ErrRemoved)

// startRecovery waits in the background for recovery to end, unless there is nothing to apply.
func (r *Reads) startRecovery() {
	r.recovery.began = time.Now()
	if r.hasRecovered() {
		r.recovery.end()
		return
	}
	r.o.Life.Spawn("recovery", func(ctx context.Context) {
		for !r.hasRecovered() {
			select {
			case <-time.After(consensus.LeaderPoll):
			case <-r.recovery.over: // the node is the leader, so everything is applied
				return
			case <-ctx.Done():
				return
			}
		}
		r.recovery.end()
	})
}

// EndRecovery is for a new leader, once it has applied all entries of earlier terms.
func (r *Reads) EndRecovery() {
	r.recovery.end()
	r.recovery.caughtUp.Store(true)
}

// Recovered returns a channel that is closed when recovery has ended.
func (r *Reads) Recovered() <-chan struct{} { return r.recovery.over }

// RecoveryEnded reports whether recovery has ended. Unlike [Reads.RecoveryErr], it never reads the
// disk.
func (r *Reads) RecoveryEnded() bool {
	select {
	case <-r.recovery.over:
		return true
	default:
		return false
	}
}

// hasRecovered reports whether the state machine has applied the last command that may have been
// committed before the start.
func (r *Reads) hasRecovered() bool {
	if _, bootstrapped := r.o.Machine.Cluster(); !bootstrapped {
		return false // no state yet: the cluster is about to be bootstrapped, or the disk may not be mounted
	}
	if r.o.Consensus.ClusterCheckPending() {
		return false // a snapshot may hold the whole state of a cluster that has been replaced
	}
	if r.o.Consensus.Store.LacksEntries() {
		return false // its log is short, but not because the rest was uncommitted
	}
	stored, _ := r.o.Consensus.Store.Log.LastIndex() // Raft may not have counted the entries with which it has just caught up
	target := min(r.o.Consensus.Store.Last, max(stored, r.o.Consensus.LastIndex()))
	if r.o.Consensus.Joining || r.o.Members.Accepted() { // a joining node also needs what was committed when the leader first contacted it
		commit := r.o.Consensus.FirstCommit()
		if commit == 0 {
			return false
		}
		target = max(target, commit)
	}
	return r.hasApplied(target)
}

// hasApplied reports whether the state machine has applied every command up to a log index.
func (r *Reads) hasApplied(index uint64) bool {
	if r.o.Consensus.AppliedIndex() < index {
		return false
	}
	if _, staged := r.o.Consensus.Staged(); staged {
		return false
	}
	command, err := r.o.Consensus.Store.LastCommand(index) // Raft may have queued it without the state machine having applied it
	return err == nil && r.o.Machine.Revision() >= command
}

// RecoveryErr returns the reason that the state cannot be read yet, or nil.
func (r *Reads) RecoveryErr() error {
	select {
	case <-r.recovery.over:
		return nil
	default:
	}
	if r.hasRecovered() { // it ended after the last poll
		r.recovery.end()
		return nil
	}
	if r.o.Members.Removed.Load() {
		return errRemovedBehind
	}
	if r.o.Consensus.ClusterCheckPending() && r.o.Life.Err() == nil {
		return fmt.Errorf("%w: it has just started, and is checking that its cluster has not been replaced", errs.ErrBehind)
	}
	if _, bootstrapped := r.o.Machine.Cluster(); !bootstrapped && r.o.Consensus.Store.Last == 0 {
		return fmt.Errorf("%w: it has not applied anything yet, so there is nothing to back up or to read", errs.ErrBehind)
	}
	last := r.o.Consensus.Store.Last
	text := fmt.Sprintf("it has applied %d of %d log entries since it started", min(r.o.Consensus.AppliedIndex(), last), last)
	if r.o.Consensus.Leader() == "" {
		text += ", and has no leader; if quorum is permanently lost, watchcast backup --stale still saves what this node has stored"
	}
	return fmt.Errorf("%w: %s", errs.ErrBehind, text)
}

// AwaitRecovery waits until the state can be read. It gives up when ctx is done, or when there has
// been no leader for timeout plus two election timeouts.
func (r *Reads) AwaitRecovery(ctx context.Context, timeout time.Duration) error {
	timeout += 2 * r.o.ElectionTimeout
	for led := time.Now(); ; {
		err := r.RecoveryErr()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		case r.o.Consensus.Leader() != "":
			led = time.Now()
		case time.Since(led) > timeout:
			return err
		}
		select {
		case <-r.recovery.over:
		case <-time.After(consensus.LeaderPoll):
		case <-ctx.Done():
		}
	}
}

// AwaitFirstState is AwaitRecovery for the application's own calls, which may immediately follow
// its start. A new cluster has no leader until its nodes have listened for another cluster and
// found each other, so a node that started empty allows as long as for any other change of the
// membership. That time counts from the start, or every read would wait for a cluster that never
// forms.
func (r *Reads) AwaitFirstState(ctx context.Context) error {
	timeout := RecoveryTimeout
	if r.o.Consensus.Store.Last == 0 {
		timeout = max(timeout, r.o.ChangeTimeout-time.Since(r.recovery.began))
	}
	err := r.AwaitRecovery(ctx, timeout)
	if err == nil || ctx.Err() != nil || errors.Is(err, errs.ErrRemoved) {
		return err
	}
	if why := r.o.Members.Waiting.Load(); why != nil {
		err = fmt.Errorf("%w (%s)", err, *why)
	}
	return fmt.Errorf("%w; to wait for a leader, call Node.WaitReady first", err)
}

// catchUpErr is like RecoveryErr, but also requires what was committed when a leader first
// contacted this node.
func (r *Reads) catchUpErr() error {
	if err := r.RecoveryErr(); err != nil || r.recovery.caughtUp.Load() {
		return err
	}
	switch commit := r.o.Consensus.FirstCommit(); {
	case commit == 0:
		return fmt.Errorf("%w: no leader has contacted it since it started", errs.ErrBehind)
	case !r.hasApplied(commit):
		return fmt.Errorf("%w: it is catching up, at revision %d of %d", errs.ErrBehind, r.o.Machine.Revision(), commit)
	}
	r.recovery.caughtUp.Store(true)
	return nil
}

// InitialStateErr returns the reason that a watcher cannot get its initial state yet, or nil. It is
// like RecoveryErr, but also waits for the writes that the node missed while it was down, unless
// its watchers report that they are stale. A node that cannot catch up becomes stale within
// seconds.
func (r *Reads) InitialStateErr() error {
	if r.o.Verdict().Stale {
		return r.RecoveryErr()
	}
	return r.catchUpErr()
}

// AwaitInitialState waits until [Reads.InitialStateErr] returns nil. It gives up as
// [Reads.AwaitFirstState] does.
func (r *Reads) AwaitInitialState(ctx context.Context) error {
	ctx, cancel := r.o.Life.UntilClose(ctx)
	defer cancel()
	if err := r.AwaitFirstState(ctx); err != nil {
		return err
	}
	for {
		behind := r.InitialStateErr()
		if behind == nil {
			return nil
		}
		if !r.pollLeader(ctx) {
			return fmt.Errorf("%w: %w", behind, context.Cause(ctx))
		}
	}
}

// pollLeader is the pause between two checks of catchUpErr, and returns false if ctx has ended. It
// also starts a query of the leader's revision, which may prove that the node has missed no write.
// The log cannot prove that if the disk hangs on one of Raft's own entries, and such a node never
// becomes stale either.
func (r *Reads) pollLeader(ctx context.Context) bool {
	if r.RecoveryEnded() {
		r.follower.request()
	}
	return timing.Sleep(ctx, consensus.LeaderPoll)
}

// AwaitCatchUp waits until the node has applied the writes that it missed while it was down. If it
// cannot get them, because it has no leader or its disk hangs, its recovered state will do, once
// its watchers report that they are stale.
//
// A node that was added again finds its removal in the log, until the leader has sent the rest. The
// log alone therefore proves a removal only if no leader contacts the node.
func (r *Reads) AwaitCatchUp(ctx context.Context) error {
	for {
		behind := errRemovedBehind
		if !r.o.Members.Removed.Load() {
			behind = r.catchUpErr()
		}
		switch v := r.o.Verdict(); {
		case r.o.Life.Closing():
			return errs.ErrWatchClosed
		case behind == errRemovedBehind && (v.Leaderless || r.o.Members.HasLeft()):
			return errs.ErrRemoved
		case behind == nil, v.Stale && (v.Disk || r.o.Consensus.Leader() == "") && r.RecoveryEnded():
			return nil
		case r.o.Life.Err() != nil:
			return r.o.Life.Err()
		case !r.pollLeader(ctx):
			return fmt.Errorf("%w: %w", behind, context.Cause(ctx))
		}
	}
}
