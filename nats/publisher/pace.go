package publisher

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

const (
	promptAnswer  = 300 * time.Microsecond // a broker in this process takes a fifth of it while a processor is free
	longestPause  = 20 * time.Millisecond
	pausePerWrite = 10 * time.Millisecond  // for each write that was waiting behind the first one
	forgetAfter   = 500 * time.Millisecond // without a ping: there is one a second if nothing happens
)

// pace makes publishing pause while deliveries are backing up. The NATS server writes to every subscriber's socket after
// each publication, and that system call costs as much as several events, so events that wait can share it.
//
// A pause needs two signs: the server replies slowly, and several writes were waiting to be published. The first alone
// only shows that there are many subscribers. If a pause collects no more than one write, it was useless, and there is
// no next one.
type pace struct {
	answer atomic.Int64 // in nanoseconds, how long the broker takes to answer a ping, smoothed
	last   time.Time    // when it answered last; used only by answered
}

// answered notes how long the broker has taken to answer a ping at now. Calls are never concurrent.
func (p *pace) answered(now time.Time, took time.Duration) {
	if now.Sub(p.last) > forgetAfter {
		p.answer.Store(0)
	}
	p.last = now
	p.answer.Add((int64(took) - p.answer.Load()) / 16) // so that one late answer means nothing
}

// rest waits for a pause. It returns the cause of ctx if that ends first.
func rest(ctx context.Context, pause time.Duration) error {
	if pause == 0 {
		return context.Cause(ctx)
	}
	select {
	case <-time.After(pause):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// pause returns how long to wait after publishing some events, at least one.
func (p *Publisher) pause(events []*fanout.Event) time.Duration {
	if len(events) >= publishBatch || p.o.Interest == nil {
		return 0 // there are more events, or the broker is not in this process, and the network takes time, too
	}
	var backlog time.Duration
	for _, e := range events[1:] {
		if e.Batch == 0 {
			backlog += pausePerWrite
		}
	}
	return max(0, min(longestPause, backlog, 50*(time.Duration(p.pace.answer.Load())-promptAnswer)))
}
