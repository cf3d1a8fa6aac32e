package nats

import (
	"context"
	"log/slog"
	"runtime"
	"time"

	"github.com/watchcast/watchcast/internal/clusterid"
	"github.com/watchcast/watchcast/nats/internal/dial"
)

// minLinkRate is the lowest rate at which a link has to carry requests, in bytes per second. The operating
// system accepts a large request immediately, and does not report how much of it has been sent.
const minLinkRate = 32 << 10

// connection returns the number of the current connection.
func (c *Client) connection() uint64 { return c.o.Conn.Stats().Reconnects + 1 }

// reconnect leaves the current NATS server and logs the reason, if the client is connected and due returns true. Calls decide one
// at a time, so that a second one cannot drop the new connection for a fault of the old one.
func (c *Client) reconnect(level slog.Level, reason string, due func() bool) {
	conn := c.o.Conn
	c.reconnecting.Lock()
	if !conn.IsConnected() || !due() {
		c.reconnecting.Unlock()
		return
	}
	server := conn.ConnectedUrlRedacted()
	conn.ForceReconnect() // fails only if the connection is closed
	c.reconnecting.Unlock()
	c.o.Logger.Log(context.Background(), level, reason, "server", server) // may block, and every retry takes the lock
}

// hasOtherServer reports whether a reconnect could lead to another server.
func (c *Client) hasOtherServer() bool { return len(c.o.Conn.Servers()) > 1 }

// probe pings the NATS server and reconnects if it does not reply: nothing closes the connection to a frozen or vanished
// host, and nats.go's own pings take a minute to detect it. The returned channel is closed when the server has received
// everything that was sent before, or when the probe has given up.
//
// A probe takes no context. If it ended with the request that started it, a client whose deadlines are shorter than
// the timeout would never leave a dead server.
func (c *Client) probe(timeout time.Duration) <-chan struct{} {
	began := time.Now()
	deadline := began.Add(timeout)
	if !c.probingUntil(deadline) {
		c.probeDeadline.Store(&deadline)
	}
	upload := time.Duration(c.outstanding.Load()) * time.Second / minLinkRate
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer c.probeDeadline.CompareAndSwap(&deadline, nil)
		conn := c.o.Conn
		connection, before := c.connection(), dial.Progress(conn)
		ctx, cancel := context.WithTimeout(context.Background(), timeout+upload)
		defer cancel()
		err := conn.FlushWithContext(ctx)
		if err == nil {
			c.congestion.Observe(time.Since(began))
		}
		if err == nil || ctx.Err() == nil {
			return
		}
		// Any received byte proves the server alive: on a slow link, the pong is queued behind other messages. If
		// this process is starved, the bytes are still unread. Yielding lets the reader, and all else, run first.
		for range graceTicks {
			time.Sleep(graceTick)
			runtime.Gosched()
			if dial.Progress(conn) != before {
				c.congestion.Observe(time.Since(began))
				return
			}
		}
		c.reconnect(slog.LevelDebug, "the NATS server does not reply; reconnecting", func() bool { return c.connection() == connection })
	}()
	return done
}

// probingUntil reports whether a probe is running that gives up by the deadline.
func (c *Client) probingUntil(deadline time.Time) bool {
	running := c.probeDeadline.Load()
	return running != nil && !running.After(deadline)
}

// awaitProbe starts a probe and waits until it or ctx ends.
func (c *Client) awaitProbe(ctx context.Context) {
	select {
	case <-c.probe(c.congestion.PingTimeout(ctx)):
	case <-ctx.Done():
	}
}

// suspectServer starts a probe, unless a running one reaches its verdict in time.
func (c *Client) suspectServer(timeout time.Duration) {
	if !c.probingUntil(time.Now().Add(timeout)) {
		c.probe(timeout)
	}
}

// firstStay is how long a client stays on a node that lacks many of its keys; see [clusterid.Search].
const firstStay = 5 * time.Second

// leaveWrongCluster reconnects to another server when that is due.
func (c *Client) leaveWrongCluster(search *clusterid.Search) {
	kept := false
	c.eachWatch(func(w *Watch) {
		w.mu.Lock()
		defer w.mu.Unlock()
		kept = kept || w.origin.keepsKeys
	})
	if !kept {
		search.Reset()
	} else if search.Due(time.Now()) {
		c.reconnect(slog.LevelWarn, "disconnecting to look for the cluster that has the keys on another server", c.hasOtherServer)
	}
}
