package nats

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	slackFactor   = 4                // how many times the recent delay a late reply may take
	maxSlack      = 16 * time.Second // also limits the timeout of one attempt
	delayHalfLife = 10 * time.Second // how quickly a delay is forgotten

	burstTime        = 30 * time.Second       // how long a client expects load after a sign of it
	burstDelay       = 500 * time.Millisecond // a reply that takes longer is such a sign
	burstPingTimeout = 15 * time.Second       // the least ping timeout during that time
)

// congestion estimates how overloaded the path to the nodes is, whether in this process, the network or the servers.
//
// A late reply looks like a lost one, and every remedy for a loss adds load: a retry, a ping, a reconnect, a
// verification. With fixed timeouts, a fleet that falls behind therefore never catches up. All of these timeouts grow
// with the delays that the client has recently seen. See ADR 39.
type congestion struct {
	mu         sync.Mutex
	delay      time.Duration // longest recent delay, as of measuredAt
	measuredAt time.Time
	burstUntil time.Time
}

// observe records how long a reply or a pong took.
func (c *congestion) observe(delay time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.delay, c.measuredAt = max(c.delayAt(now), min(delay, maxSlack/slackFactor)), now
	if delay > burstDelay {
		c.burstUntil = now.Add(burstTime)
	}
}

// observeBeacon records how much longer a beacon took to arrive than the previous one. Replies wait in the same queues. A
// punctual beacon shows that those have drained, so a request that is lost with a node soon after an overload is retried as
// quickly as usual.
func (c *congestion) observeBeacon(delay time.Duration) {
	if delay > burstDelay {
		c.observe(delay)
	} else if delay.Abs() < protocol.BeaconPeriod/10 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.delay /= 2
	}
}

func (c *congestion) delayAt(now time.Time) time.Duration {
	return time.Duration(float64(c.delay) * math.Exp2(-now.Sub(c.measuredAt).Seconds()/delayHalfLife.Seconds()))
}

// slack returns how late a reply may be before it is presumed lost. It is close to 0 on an idle cluster.
func (c *congestion) slack() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slackFactor * c.delayAt(time.Now())
}

// expectBurst records an event that thousands of clients may share: a first watch, a reconnect, a busy reply or a late
// beacon. The load that follows arrives before any delay can be measured.
func (c *congestion) expectBurst() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.burstUntil = time.Now().Add(burstTime)
}

// pingTimeout returns how long the NATS server may take to reply to a ping on behalf of a call with this context. The
// call keeps two thirds of its remaining time for another server, so a lock or held key is still renewed in time.
func (c *congestion) pingTimeout(ctx context.Context) time.Duration {
	timeout := c.slack()
	c.mu.Lock()
	if time.Now().Before(c.burstUntil) {
		timeout = max(timeout, burstPingTimeout)
	}
	c.mu.Unlock()
	timeout += timing.Between(0, timeout/4)
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/3)
	}
	return max(timeout, minPingTimeout)
}

// pingDue reports whether to ping a server whose beacons have been missing since silent, and with which timeout. pinged is the
// time of the last such ping.
//
// Under load, a beacon is late for a whole fleet, whose pings would delay the next one. The first ping therefore waits for the
// slack or a third of its timeout, and gets only the rest, so that a frozen server is left little later.
func (c *congestion) pingDue(silent, pinged time.Time) (timeout time.Duration, due bool) {
	slack := c.slack()
	waited := time.Since(silent)
	if waited <= slack || time.Since(pinged) <= probeInterval+slack {
		return 0, false
	}
	timeout = c.pingTimeout(context.Background())
	if pinged.After(silent) {
		return timeout, true
	}
	return max(timeout-waited, timeout/2, minPingTimeout), waited > (timeout-minPingTimeout)/3
}
