package publisher

import (
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

const (
	fastRoundTrip = 300 * time.Microsecond // an embedded server needs a fifth of this while a core is free
	longestPause  = 20 * time.Millisecond
	pausePerWrite = 10 * time.Millisecond  // for each write that was queued behind the first one
	forgetAfter   = 500 * time.Millisecond // the average is reset after this long without a ping; an idle publisher pings once per second
)

// pace makes publishing pause while deliveries are backing up. The NATS server writes to every
// subscriber's socket after each publication, and that system call costs as much as several events,
// so events that wait can share it.
//
// A pause requires both a slow server and several queued writes. A slow server alone only indicates
// many subscribers. A pause that collects at most one write was useless, so it is not repeated. The
// deliveries in the peers benchmark depend on it.
type pace struct {
	roundTrip atomic.Int64 // smoothed round-trip time of a ping, in nanoseconds
	last      time.Time    // time of the last reply; used only by observe
}

// observe records the round-trip time of a ping that completed at now. Calls are never concurrent.
func (p *pace) observe(now time.Time, took time.Duration) {
	if now.Sub(p.last) > forgetAfter {
		p.roundTrip.Store(0)
	}
	p.last = now
	p.roundTrip.Add((int64(took) - p.roundTrip.Load()) / 16) // smoothed, so that one late reply has little effect
}

// pause returns how long to wait after publishing events, which must not be empty.
func (p *Publisher) pause(events []*fanout.Event) time.Duration {
	if len(events) >= publishBatch || p.o.Interest == nil {
		return 0 // more events are ready, or the server is external and its round trips include the network
	}
	var backlog time.Duration
	for _, e := range events[1:] {
		if e.Batch == 0 {
			backlog += pausePerWrite
		}
	}
	return max(0, min(longestPause, backlog, 50*(time.Duration(p.pace.roundTrip.Load())-fastRoundTrip)))
}
