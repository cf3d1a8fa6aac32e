package reads

import (
	"context"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// gate makes linearizable reads wait for a proof that the node is still the leader. A proof is
// valid only for reads that arrived before it started. All reads that arrive during a proof share
// the next one.
type gate struct {
	prove   func() error
	pause   func(reads int) time.Duration // from the start of a proof for that many reads to the next; may be nil
	wake    chan struct{}
	stopped chan struct{} // closed when run returns

	mu   sync.Mutex
	next *readRound // the reads waiting for the next proof, or nil
}

type readRound struct {
	reads int
	done  chan struct{}
	err   error // set before done is closed
}

func newGate(prove func() error) *gate {
	return &gate{prove: prove, wake: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// wait blocks until a proof that started after the call has finished, and returns its result. It
// returns early with the cause of ctx, or with [errs.ErrClosed].
func (g *gate) wait(ctx context.Context) error {
	round := g.request()
	select {
	case <-round.done:
		return round.err
	case <-g.stopped:
		return errs.ErrClosed
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// request schedules a proof that starts after the call, without waiting for it.
func (g *gate) request() *readRound {
	g.mu.Lock()
	if g.next == nil {
		g.next = &readRound{done: make(chan struct{})}
	}
	round := g.next
	round.reads++
	g.mu.Unlock()
	timing.Wake(g.wake)
	return round
}

// run performs a proof whenever reads are waiting. When ctx is done, waiting reads fail with
// [errs.ErrClosed].
func (g *gate) run(ctx context.Context) {
	defer close(g.stopped)
	for {
		select {
		case <-g.wake:
			g.serve(ctx)
		case <-ctx.Done():
			return
		}
	}
}

func (g *gate) serve(ctx context.Context) {
	g.mu.Lock()
	round := g.next
	g.next = nil
	g.mu.Unlock()
	if round == nil {
		return
	}
	began := time.Now()
	round.err = g.prove()
	close(round.done)
	if g.pause != nil {
		timing.Sleep(ctx, g.pause(round.reads)-time.Since(began))
	}
}
