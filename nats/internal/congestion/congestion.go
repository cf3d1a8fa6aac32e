// Package congestion estimates how overloaded the path from a client to the nodes is, whether in
// this process, the network or the servers.
//
// A late reply looks like a lost one, and every remedy for a loss adds load: a retry, a ping, a
// reconnect, a verification. With fixed timeouts, a fleet that falls behind therefore never catches
// up. All of these timeouts grow with the delays that the client has recently seen. See ADR 39.
package congestion

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// MaxSlack limits [Estimator.Slack], and the timeout of one attempt.
	MaxSlack = 16 * time.Second
	// BurstDelay is the delay above which a reply is a sign of load.
	BurstDelay = 500 * time.Millisecond
	// MinPingTimeout is how long the NATS server may take to reply to a ping without congestion.
	MinPingTimeout = 2 * time.Second

	slackFactor      = 4                // how many times the recent delay a late reply may take
	delayHalfLife    = 10 * time.Second // how quickly a delay is forgotten
	burstTime        = 30 * time.Second // how long a client expects load after a sign of it
	burstPingTimeout = 15 * time.Second // the least ping timeout during that time
	probeInterval    = 5 * time.Second  // between two pings while beacons are missing
)

// Estimator tracks the delays that one client has seen. Its zero value is ready for use by any
// goroutine.
type Estimator struct {
	mu         sync.Mutex
	delay      time.Duration // longest recent delay, as of measuredAt
	measuredAt time.Time
	burstUntil time.Time
}

// Observe records how long a reply or a pong took.
func (e *Estimator) Observe(delay time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	e.delay, e.measuredAt = max(e.delayAt(now), min(delay, MaxSlack/slackFactor)), now
	if delay > BurstDelay {
		e.burstUntil = now.Add(burstTime)
	}
}

// ObserveBeacon records how much longer a beacon took to arrive than the previous one. Replies wait
// in the same queues. A punctual beacon shows that those have drained, so a request that is lost
// with a node soon after an overload is retried as quickly as usual.
func (e *Estimator) ObserveBeacon(delay time.Duration) {
	if delay > BurstDelay {
		e.Observe(delay)
	} else if delay.Abs() < protocol.BeaconPeriod/10 {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.delay /= 2
	}
}

func (e *Estimator) delayAt(now time.Time) time.Duration {
	return time.Duration(float64(e.delay) * math.Exp2(-now.Sub(e.measuredAt).Seconds()/delayHalfLife.Seconds()))
}

// Slack returns how late a reply may be before it is presumed lost. It is close to 0 on an idle
// cluster.
func (e *Estimator) Slack() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slackFactor * e.delayAt(time.Now())
}

// ExpectBurst records an event that thousands of clients may share: a first watch, a reconnect, a
// busy reply or a late beacon. The load that follows arrives before any delay can be measured.
func (e *Estimator) ExpectBurst() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.burstUntil = time.Now().Add(burstTime)
}

// PingTimeout returns how long the NATS server may take to reply to a ping on behalf of a call with
// this context. The call keeps two thirds of its remaining time for another server, so a lock or
// held key is still renewed in time.
func (e *Estimator) PingTimeout(ctx context.Context) time.Duration {
	timeout := e.Slack()
	e.mu.Lock()
	if time.Now().Before(e.burstUntil) {
		timeout = max(timeout, burstPingTimeout)
	}
	e.mu.Unlock()
	timeout += timing.Between(0, timeout/4)
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/3)
	}
	return max(timeout, MinPingTimeout)
}

// PingDue reports whether to ping a server whose beacons have been missing since silent, and with
// which timeout. pinged is the time of the last such ping.
//
// Under load, a beacon is late for a whole fleet, whose pings would delay the next one. The first
// ping therefore waits for the Slack or a third of its timeout, and gets only the rest, so that a
// frozen server is left little later.
func (e *Estimator) PingDue(silent, pinged time.Time) (timeout time.Duration, due bool) {
	slack := e.Slack()
	waited := time.Since(silent)
	if waited <= slack || time.Since(pinged) <= probeInterval+slack {
		return 0, false
	}
	timeout = e.PingTimeout(context.Background())
	if pinged.After(silent) {
		return timeout, true
	}
	return max(timeout-waited, timeout/2, MinPingTimeout), waited > (timeout-MinPingTimeout)/3
}
