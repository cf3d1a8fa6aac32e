package service

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	// restAfter is the amount of work between two pauses. Timers are too imprecise for a pause
	// after each chunk.
	restAfter = 5 * time.Millisecond
	// longestRest limits a pause. The measured work is too long if the process was suspended
	// meanwhile.
	longestRest = 250 * time.Millisecond
)

// Pace limits the CPU time that lists take in a process, so that the node can still act as the leader however
// many lists are open. Only one list at a time encodes a chunk, in the order of arrival. If several are
// waiting, pauses make up half of the time, because the NATS server and the garbage collector need about as
// much CPU time for each chunk again. Create one with [NewPace].
type Pace struct {
	turn    chan time.Duration // mutex whose value is the work since the last pause
	waiting atomic.Int32       // lists that encode a chunk or wait for their turn
}

// NewPace returns a Pace to share among all services of a process.
func NewPace() *Pace {
	p := &Pace{turn: make(chan time.Duration, 1)}
	p.turn <- 0
	return p
}

// do waits for the caller's turn and calls work. If ctx ends first, it returns the cause of ctx.
func (p *Pace) do(ctx context.Context, work func()) error {
	p.waiting.Add(1)
	defer p.waiting.Add(-1)
	var worked time.Duration
	select {
	case worked = <-p.turn: // a channel serves its receivers in the order of arrival
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { p.turn <- worked }()
	if worked >= restAfter {
		if p.waiting.Load() > 1 {
			select {
			case <-time.After(min(worked, longestRest)):
			case <-ctx.Done():
			}
		}
		worked = 0
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	began := time.Now()
	work()
	worked += time.Since(began)
	return nil
}
