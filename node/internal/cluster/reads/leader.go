package reads

import (
	"context"
	"sync/atomic"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Term is a Raft term in which this node serves as the leader.
type Term struct {
	Number  uint64
	Over    context.Context // canceled when the node loses leadership
	applied atomic.Uint64   // log index known to be applied
}

// ConfirmLeadership waits until this node has proven that it is the leader, and has applied every
// acknowledged write.
func (r *Reads) ConfirmLeadership(ctx context.Context) error { return r.leader.wait(ctx) }

// proveLeadership returns nil if, at some point during the call, this node was the leader and had
// applied every committed entry.
func (r *Reads) proveLeadership() error {
	t := r.o.Term()
	if t == nil {
		return errs.ErrNotLeader
	}
	committed := r.o.Consensus.Committed()
	if err := r.o.Consensus.ProveLeadership(t.Number, t.Over.Done()); err != nil {
		return err
	}
	return r.awaitReadable(t.Over, t, committed)
}

// awaitReadable waits until the state includes the entries that were committed when a read arrived.
func (r *Reads) awaitReadable(ctx context.Context, t *Term, committed uint64) error {
	if t.applied.Load() < committed {
		if err := r.awaitApplied(ctx, committed); err != nil {
			return err
		}
		t.applied.Store(committed)
	}
	// A follower can serve a restored backup before this node does, and the read must not return an
	// older state. [UnlessRestoring] alone would miss a restore that ends between the read and its
	// check.
	if r.o.Restore.IsClosed() {
		return errs.ErrRestoring
	}
	return nil
}

// awaitApplied waits until the state machine has applied all commands up to a log index. A follower
// may apply a committed command before the leader does, so without this wait a read could return
// state that is older than an event that a watcher has already received.
func (r *Reads) awaitApplied(ctx context.Context, index uint64) error {
	if r.o.Machine.Revision() >= index {
		return nil
	}
	command, err := r.o.Consensus.Store.LastCommand(index)
	if err != nil {
		return err
	}
	if err := r.o.Machine.Await(ctx, command); err != nil {
		return errs.ErrNotLeader
	}
	return nil
}
