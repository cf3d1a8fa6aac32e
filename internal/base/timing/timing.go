// Package timing holds what background loops have in common: sleeping, backoff, jitter and
// wake-ups. The durations stay with the callers, because each was tuned for what a fleet of them
// does to a server.
package timing

import (
	"context"
	"math/rand/v2"
	"time"
)

// Sleep waits for d, or until ctx ends. It returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// Between returns a uniformly random duration from low to high, inclusive. It returns low if high
// is less.
func Between(low, high time.Duration) time.Duration { return low + rand.N(max(high-low, 0)+1) }

// Backoff is an exponential backoff without jitter. The zero value is ready to use.
type Backoff struct{ last time.Duration }

// Next returns twice the previous pause, but at least first and at most limit.
func (b *Backoff) Next(first, limit time.Duration) time.Duration {
	b.last = min(max(2*b.last, first), limit)
	return b.last
}

// Reset makes the next pause the first one.
func (b *Backoff) Reset() { b.last = 0 }

// Wake signals a channel of capacity one without blocking. It does nothing if a signal is pending
// or ch is nil.
func Wake(ch chan<- struct{}) {
	if ch == nil { // saves a call into the runtime for each watcher whose consumer is not waiting
		return
	}
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Acquire takes a slot of a semaphore. It returns false if ctx ends first. If ctx has already ended
// and a slot is free, the result is random, whereas consensus.Turn always takes a free turn.
func Acquire(ctx context.Context, turns chan<- struct{}) bool {
	select {
	case turns <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// AcquireEarly is like [Acquire], but takes no turn in the last tenth of the time until ctx's
// deadline. In a lasting overload, every write would otherwise start just in time for an unknown
// outcome. It still fails only once ctx has ended, as callers expect of a timeout.
func AcquireEarly(ctx context.Context, turns chan<- struct{}) bool {
	deadline, ok := ctx.Deadline()
	if !ok {
		return Acquire(ctx, turns)
	}
	early, cancel := context.WithTimeout(ctx, time.Until(deadline)/10*9)
	defer cancel()
	if Acquire(early, turns) {
		return true
	}
	<-ctx.Done()
	return false
}
