package raftwatch

import (
	"context"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// proofs lets concurrent reads share a proof of leadership, because each costs an entry in the
// application's log.
type proofs struct {
	turn      chan struct{} // one slot, held during a proof
	started   atomic.Uint64 // number of the last proof
	succeeded uint64        // number of the last successful one; guarded by turn
}

func newProofs() *proofs { return &proofs{turn: make(chan struct{}, 1)} }

// await returns nil once a call of prove has succeeded that started after this call.
func (p *proofs) await(ctx context.Context, prove func() error) error {
	before := p.started.Load()
	if !timing.Acquire(ctx, p.turn) {
		return context.Cause(ctx)
	}
	defer func() { <-p.turn }()
	if p.succeeded > before {
		return nil
	}
	number := p.started.Add(1)
	err := prove()
	if err == nil {
		p.succeeded = number
	}
	return err
}
