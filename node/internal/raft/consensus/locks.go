package consensus

import (
	"context"
	"sync"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Gate holds back writes while it is closed: during a restore, a leadership transfer or Raft's
// shutdown.
type Gate struct {
	mu     sync.Mutex
	closed bool
	inside int           // calls of Enter without a Leave
	empty  chan struct{} // closed when inside is 0; nil while the gate is open
}

// Enter reports whether the gate is open. If it is, the caller must call Leave later.
func (g *Gate) Enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.inside++
	return true
}

// Leave must be called once after each successful Enter, when Close no longer needs to wait for the
// write.
func (g *Gate) Leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inside--
	if g.closed && g.inside == 0 {
		close(g.empty)
	}
}

// Close closes the gate and waits until all writes have left it. If ctx ends first, it reopens the
// gate and returns the cause of ctx. Concurrent calls are allowed only if their contexts never end.
func (g *Gate) Close(ctx context.Context) error {
	g.mu.Lock()
	if !g.closed {
		g.closed, g.empty = true, make(chan struct{})
		if g.inside == 0 {
			close(g.empty)
		}
	}
	empty := g.empty
	g.mu.Unlock()
	select {
	case <-empty:
		return nil
	case <-ctx.Done():
		g.Open()
		return context.Cause(ctx)
	}
}

// Open opens the gate again.
func (g *Gate) Open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed, g.empty = false, nil
}

// IsClosed reports whether the gate is closed.
func (g *Gate) IsClosed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed
}

// Count returns the number of calls of Enter without a Leave.
func (g *Gate) Count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.inside
}

// Turn is a mutex whose acquisition can be cancelled with a context.
type Turn chan struct{}

// NewTurn returns a Turn that is free.
func NewTurn() Turn { return make(Turn, 1) }

// Take waits for the turn until ctx ends, and reports whether it was acquired. If the turn is free,
// Take succeeds even if ctx has ended.
func (t Turn) Take(ctx context.Context) bool {
	select {
	case t <- struct{}{}:
		return true
	default:
		return timing.Acquire(ctx, t)
	}
}

// Release gives the turn to the next caller.
func (t Turn) Release() { <-t }
