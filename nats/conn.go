package nats

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/nats/protocol"
)

// ClientConn returns the options that the connection of a [Client] needs. With them the connection
//
//   - reconnects without a limit, after a random pause that grows to a few seconds;
//   - keeps a slow link that is busy with a large message;
//   - closes itself when a write fails, because the write may have been a subscription;
//   - rejects requests while it is disconnected. Buffered requests would be sent when their callers have
//     given up, and a write could take effect twice.
//
// The dialer is one of these options. If you replace it ([nats.SetCustomDialer]), large values may not get
// through a slow link. A client that waits for a reply, or has a [Watch], notices within seconds that a NATS
// server has disappeared; a connection without either takes a minute.
func ClientConn() []nats.Option {
	return []nats.Option{
		withSlowDialer,
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(), // the server may accept the credentials again later
		nats.ReconnectBufSize(-1),
		nats.ReconnectWait(200 * time.Millisecond),
		nats.ReconnectJitter(200*time.Millisecond, 500*time.Millisecond),
		withReconnectBackoff,
		nats.PingInterval(15 * time.Second),
		nats.MaxPingsOutstanding(4), // on a slow link, a pong is queued behind other messages
		nats.FlusherTimeout(5 * time.Second),
		quiet,
	}
}

// maxReconnectJitter limits the random part of the pause between two rounds of connection attempts.
const maxReconnectJitter = 3 * time.Second

// withReconnectBackoff doubles the reconnect jitter after each round of failed attempts, so that a fleet does not swamp
// the nodes while they restart. It reads o late, to honor the options that the application adds after [ClientConn].
func withReconnectBackoff(o *nats.Options) error {
	if o.CustomReconnectDelayCB != nil {
		return nil
	}
	o.CustomReconnectDelayCB = func(rounds int) time.Duration {
		spread := o.ReconnectJitter
		if o.Secure || o.TLSConfig != nil {
			spread = o.ReconnectJitterTLS
		}
		return o.ReconnectWait + jitter(max(spread, min(spread<<min(max(rounds-1, 0), 8), maxReconnectJitter)))
	}
	return nil
}

// quiet keeps nats.go from printing errors that the client already handles or returns. It does not replace the
// application's own [nats.ErrorHandler].
func quiet(o *nats.Options) error {
	if o.AsyncErrorCB == nil {
		o.AsyncErrorCB = func(*nats.Conn, *nats.Subscription, error) {}
	}
	return nil
}

// CheckCreds returns an error if the file does not contain the credentials of a user in the form that
// [nats.UserCredentials] needs. That option itself reads the file only when it connects, and its errors do
// not mention the file.
func CheckCreds(path string) error { return reload.CheckCreds(path) }

// withSlowDialer is the option that sets the dialer. Each connection gets its own progress counter, even if several
// share the same options.
func withSlowDialer(o *nats.Options) error {
	o.CustomDialer = protocol.FailStopDialer{Dialer: slowDialer{net.Dialer{Timeout: nats.DefaultTimeout}, new(atomic.Uint64)}}
	return nil
}

// slowDialer dials the successive connections of one client.
type slowDialer struct {
	net.Dialer
	progress *atomic.Uint64 // shared by the connections
}

// Dial implements [nats.CustomDialer].
func (d slowDialer) Dial(network, address string) (net.Conn, error) {
	c, err := d.Dialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return &slowConn{Conn: c, progress: d.progress}, nil
}

// writeTick is the interval at which a blocked write checks whether some bytes were sent.
const writeTick = protocol.BeaconPeriod / 4

// slowConn is a connection whose writes may take any time, as long as they make progress.
//
// nats.go drops a connection if a write misses its deadline. On a slow link, a large value would then fail again on
// every new connection.
type slowConn struct {
	net.Conn
	progress *atomic.Uint64 // grows when bytes are received, and when a blocked write sends some

	// stallTimeout is nats.go's write timeout, or 0 for none. Only the writing goroutine uses it.
	stallTimeout time.Duration
}

func (c *slowConn) Read(p []byte) (n int, err error) {
	if n, err = c.Conn.Read(p); n > 0 {
		c.progress.Add(1)
	}
	return n, err
}

// Write restarts the timeout whenever part of p is sent. Bytes that the kernel accepts immediately are not added to
// c.progress.
func (c *slowConn) Write(p []byte) (n int, err error) {
	if c.stallTimeout <= 0 {
		return c.Conn.Write(p)
	}
	moved, waited := time.Now(), false
	for {
		now := time.Now()
		left := c.stallTimeout - now.Sub(moved)
		c.Conn.SetWriteDeadline(now.Add(min(left, writeTick))) // fails only if the connection is closed
		m, err := c.Conn.Write(p[n:])
		n += m
		if m > 0 {
			moved = time.Now()
			if waited {
				c.progress.Add(1)
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(moved) >= c.stallTimeout {
			return n, err
		}
		waited = true
	}
}

// SetWriteDeadline implements [net.Conn]. The time until the deadline limits how long a write
// may make no progress.
func (c *slowConn) SetWriteDeadline(at time.Time) error {
	if c.stallTimeout = 0; !at.IsZero() {
		c.stallTimeout = time.Until(at)
	}
	return c.Conn.SetWriteDeadline(at)
}

// linkProgress returns a number that changes when bytes are received or sent. If the connection has
// another dialer, it changes only when messages are received.
func linkProgress(c *nats.Conn) uint64 {
	if d, ok := c.Opts.CustomDialer.(protocol.FailStopDialer); ok {
		if d, ok := d.Dialer.(slowDialer); ok {
			return d.progress.Load()
		}
	}
	return c.Stats().InBytes
}
