package node

import (
	"context"
	"fmt"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats/service"
	"github.com/watchcast/watchcast/node/internal/errs"
)

func (n *Node) write(ctx context.Context, c fsm.Command) (uint64, error) {
	t, err := n.lead(ctx)
	if err != nil {
		return 0, err
	}
	if err := n.checkCommand(c); err != nil {
		return 0, err
	}
	c = n.withoutUnusedHistory(c)
	if n.needsUpgrade(c) {
		if err := n.upgradeFor(ctx, t, c); err != nil {
			return 0, err
		}
	}
	place, err := t.enterWindow(ctx, &c)
	if err != nil {
		return 0, err
	}
	if ctx.Err() != nil { // the caller has already given up
		place.leave()
		return 0, fmt.Errorf("node: the write was not started: %w", context.Cause(ctx))
	}
	if err := n.life.StayOpen(); err != nil {
		place.leave()
		return 0, err
	}
	p := n.applyWhenRoom(ctx, t, c)
	if ctx.Done() == nil || p.err != nil {
		defer n.life.Done()
		defer place.leave()
		return p.Wait()
	}
	// A Raft future cannot be cancelled, so a goroutine waits for it.
	done := make(chan outcome, 1)
	go func() {
		defer n.life.Done()
		revision, err := p.Wait()
		place.leave()
		done <- outcome{revision, err}
	}()
	select {
	case o := <-done:
		return o.revision, o.err
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", ErrUnknownOutcome, context.Cause(ctx))
	}
}

type outcome struct {
	revision uint64
	err      error
}

func (b backend) propose(c fsm.Command) service.Pending {
	if err := b.node.checkCommand(c); err != nil {
		return codedWrite{pending{err: err}}
	}
	c = b.node.withoutUnusedHistory(c)
	if b.node.needsUpgrade(c) {
		return delayedWrite(func() (uint64, error) {
			if err := b.node.upgradeFor(b.term.over, b.term, c); err != nil {
				return 0, err
			}
			return b.node.applyWhenRoom(b.term.over, b.term, c).Wait()
		})
	}
	if c.Op == fsm.CommandRenew {
		return delayedWrite(func() (uint64, error) { return 0, b.node.renew(b.term, c) })
	}
	p := b.node.apply(b.term, c)
	if p.err == errNoRoom {
		return writeWithoutRoom{p.Wait, b, c}
	}
	return codedWrite{p}
}

// writeWithoutRoom fails with errNoRoom. It is a delayedWrite, because behind the writes in flight, that reply would come after the
// client's timeout.
type writeWithoutRoom struct {
	delayedWrite
	backend backend
	command fsm.Command
}

// AwaitRoom proposes the write once it fits.
func (w writeWithoutRoom) AwaitRoom() service.Pending {
	return codedWrite{w.backend.node.applyWhenRoom(w.backend.term.over, w.backend.term, w.command)}
}

// codedWrite is a proposed command whose errors carry protocol codes.
type codedWrite struct{ pending }

func (c codedWrite) Wait() (uint64, error) {
	revision, err := c.pending.Wait()
	return revision, errs.ToProtocol(err)
}

// IsRetry tells the service that it need not keep the values.
func (c codedWrite) IsRetry() bool { return c.retry }

// delayedWrite is a write that is not proposed until Wait is called. It implements [service.Delayed].
type delayedWrite func() (revision uint64, err error)

func (l delayedWrite) Delayed() {}

func (l delayedWrite) Wait() (uint64, error) {
	revision, err := l()
	return revision, errs.ToProtocol(err)
}
