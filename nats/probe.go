package nats

import (
	"context"
	"time"
)

const (
	// probeTime is how long the NATS server may take to reply to a ping.
	probeTime = 2 * time.Second

	// slowLink is the lowest rate at which a link has to carry requests, in bytes per second. The operating
	// system accepts a large request immediately, and does not report how much of it has been sent.
	slowLink = 32 << 10
)

// connection returns the number of the current connection.
func (c *Client) connection() uint64 { return c.o.Conn.Stats().Reconnects + 1 }

// probe pings the NATS server and reconnects if it does not reply: nothing closes the connection to a frozen or vanished
// host, and nats.go's own pings take a minute to detect it. The returned channel is closed when the server has received
// everything that was sent before, or when the probe has given up.
//
// A probe takes no context. If it ended with the request that started it, a client whose deadlines are shorter than
// probeTime would never leave a dead server.
func (c *Client) probe() <-chan struct{} {
	limit := probeTime + time.Duration(c.outstanding.Load())*time.Second/slowLink
	done := make(chan struct{})
	c.probes.Add(1)
	go func() {
		defer close(done)
		defer c.probes.Add(-1)
		conn := c.o.Conn
		connection, before := c.connection(), linkProgress(conn)
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		// On a slow link the reply may be queued behind other messages.
		if conn.FlushWithContext(ctx) == nil || ctx.Err() == nil || linkProgress(conn) != before {
			return
		}
		c.reconnecting.Lock()
		defer c.reconnecting.Unlock()
		if c.connection() == connection && conn.IsConnected() {
			c.o.Logger.Debug("the NATS server does not reply; reconnecting")
			conn.ForceReconnect() // fails only if the connection is closed
		}
	}()
	return done
}

// awaitProbe starts a probe and waits until it or ctx ends.
func (c *Client) awaitProbe(ctx context.Context) {
	select {
	case <-c.probe():
	case <-ctx.Done():
	}
}

// suspectServer starts a probe unless one is running.
func (c *Client) suspectServer() {
	if c.probes.Load() == 0 {
		c.probe()
	}
}
