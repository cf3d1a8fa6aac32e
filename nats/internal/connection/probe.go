package connection

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/internal/dial"
)

// minLinkRate is the lowest rate at which a link has to carry requests, in bytes per second. The
// operating system accepts a large request immediately, and does not report how much of it has been
// sent.
const minLinkRate = 32 << 10

// probe pings the NATS server and reconnects if it does not reply: nothing closes the connection to
// a frozen or vanished host, and nats.go's own pings take a minute to detect it. The returned
// channel is closed when the server has received everything that was sent before, or when the probe
// has given up.
//
// A probe takes no context. If it ended with the request that started it, a client whose deadlines
// are shorter than the timeout would never leave a dead server.
func (c *Conn) probe(timeout time.Duration) <-chan struct{} {
	began := time.Now()
	deadline := began.Add(timeout)
	if !c.ProbingUntil(deadline) {
		c.probeDeadline.Store(&deadline)
	}
	upload := time.Duration(c.InFlight.Load()) * time.Second / minLinkRate
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer c.probeDeadline.CompareAndSwap(&deadline, nil)
		pinged, before := c.Number(), dial.Progress(c.nc)
		ctx, cancel := context.WithTimeout(context.Background(), timeout+upload)
		defer cancel()
		err := c.ping(ctx)
		if err == nil {
			c.o.Congestion.Observe(time.Since(began))
		}
		if err == nil || ctx.Err() == nil {
			return
		}
		// Any received byte proves the server alive: on a slow link, the pong is queued behind
		// other messages. If this process is starved, the bytes are still unread. Yielding lets the
		// reader, and all else, run first.
		for range graceTicks {
			time.Sleep(graceTick)
			runtime.Gosched()
			if dial.Progress(c.nc) != before {
				c.o.Congestion.Observe(time.Since(began))
				return
			}
		}
		c.maybeLeave(silent, pinged)
	}()
	return done
}

// ProbingUntil reports whether a probe is running that gives up by the deadline.
func (c *Conn) ProbingUntil(deadline time.Time) bool {
	running := c.probeDeadline.Load()
	return running != nil && !running.After(deadline)
}

// AwaitProbe starts a probe and waits until it or ctx ends.
func (c *Conn) AwaitProbe(ctx context.Context) {
	select {
	case <-c.probe(c.o.Congestion.PingTimeout(ctx)):
	case <-ctx.Done():
	}
}

// Suspect starts a probe, unless a running one reaches its verdict in time.
func (c *Conn) Suspect(timeout time.Duration) {
	if !c.ProbingUntil(time.Now().Add(timeout)) {
		c.probe(timeout)
	}
}

// flush waits until the NATS server has processed everything sent so far, in particular
// subscriptions. If the connection is lost, flush retries on the next one, where nats.go has
// resubscribed.
func (c *Conn) flush(ctx context.Context) error {
	timeout := c.o.Congestion.PingTimeout(ctx)
	ctx, cancel := c.WithTimeout(ctx)
	defer cancel()
	// The flush is itself a ping, so the probe needs to cover only the second half of the timeout.
	probe := time.AfterFunc(timeout/2, func() { c.Suspect(timeout / 2) })
	defer func() {
		if probe.Stop() && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			c.Suspect(timeout)
		}
	}()
	for {
		began := time.Now()
		err := c.ping(ctx)
		switch {
		case err == nil:
			c.o.Congestion.Observe(time.Since(began))
			return nil
		case ctx.Err() != nil && !c.nc.IsConnected():
			return NotSent(fmt.Errorf("%w: %w", nats.ErrConnectionReconnecting, context.Cause(ctx)))
		case !errors.Is(err, nats.ErrConnectionClosed) || c.nc.IsClosed():
			return err
		}
		// nats.go also returns ErrConnectionClosed when it is merely reconnecting.
	}
}

// ping waits for a connection, and then for a round trip to its server.
//
// WORKAROUND(nats-io/nats.go): remove the first wait when a failed reconnect clears the pending
// flushes. If a connection breaks while version 1.56.0 resubscribes, it discards the buffered pings
// but still expects their pongs. Every flush on the next connection then waits for the pong of a
// later one. Pings from nats.go itself or from the application can still cause that.
func (c *Conn) ping(ctx context.Context) error {
	if c.nc.IsReconnecting() {
		changed := c.nc.StatusChanged(nats.CONNECTED, nats.CLOSED)
		defer c.nc.RemoveStatusListener(changed)
		for c.nc.IsReconnecting() {
			select {
			case <-changed:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return c.nc.FlushWithContext(ctx)
}
