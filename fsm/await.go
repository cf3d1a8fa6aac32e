package fsm

import (
	"context"
	"sync/atomic"
)

// Await returns when a command with that revision or a later one has been applied. If ctx ends first, it
// returns the cause of ctx. Any goroutine may call it.
func (f *FSM) Await(ctx context.Context, revision uint64) error {
	for {
		next := f.applied.wait()
		if f.Revision() >= revision {
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// notifier wakes all goroutines that wait for an event, such as the next batch. While no goroutine
// waits, notify is a single load.
//
// A waiting goroutine first gets the channel, then checks its condition. The apply goroutine first
// changes the state, then looks for a channel. So either the waiting goroutine sees the change, or
// the apply goroutine sees the channel.
type notifier struct {
	waiting atomic.Pointer[chan struct{}]
}

// wait returns a channel that the next notify closes.
func (b *notifier) wait() <-chan struct{} {
	for {
		if c := b.waiting.Load(); c != nil {
			return *c
		}
		b.waiting.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// notify wakes all waiting goroutines. Only the apply goroutine may call it.
func (b *notifier) notify() {
	if b.waiting.Load() != nil {
		close(*b.waiting.Swap(nil))
	}
}
