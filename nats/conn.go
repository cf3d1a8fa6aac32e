package nats

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
)

// ClientConn returns the options that the connection of a [Client] needs. With them the connection
//
//   - reconnects without a limit, after a random pause that grows to a few seconds;
//   - skips a server that stays silent for [nats.Timeout], but gives one that has responded ten times as long, at most
//     20 s, to complete the handshake;
//   - keeps a slow link that is busy with a large message;
//   - closes itself when a write fails, because the write may have been a subscription;
//   - rejects requests while it is disconnected. Buffered requests would be sent when their callers have
//     given up, and a write could take effect twice.
//
// The dialer is one of these options. If you replace it ([nats.SetCustomDialer]), large values may not get
// through a slow link, and handshakes with a busy server may time out. A client that waits for a reply, or has a
// [Watch], notices within seconds that a NATS server has disappeared; a connection without either takes a minute.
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

// maxHangUps is how often a first connection is retried after a server has closed it without a reason. A node does that
// when it reloads its users, or has too many passwords to check. So does a proxy without a backend, which should not take
// long to report.
const maxHangUps = 2

// connect is nats.Connect, but retries while a server may only be busy.
func connect(ctx context.Context, url string, options []nats.Option) (*nats.Conn, error) {
	web := isHTTP(url) // an HTTP server never speaks first
	var timeout time.Duration
	var dialer *slowDialer
	options = append(options, func(o *nats.Options) error {
		timeout, dialer = cmp.Or(o.Timeout, nats.DefaultTimeout), slowDialerOf(o)
		return nil
	})
	for began, hangUps := time.Now(), 0; ; {
		conn, err := nats.Connect(url, options...)
		switch failed, _ := errors.AsType[*net.OpError](err); {
		case web, time.Since(began)+timeout > busyTimeout(timeout):
			return conn, err
		case errors.Is(err, nats.ErrNoServers) && dialer != nil && dialer.timedOut.Load(): // only the last server is down
		case errors.Is(err, io.EOF) && hangUps < maxHangUps:
			hangUps++
		case failed == nil || !failed.Timeout():
			return conn, err
		}
		if !timing.Sleep(ctx, timing.Between(0, timeout/2)) {
			return nil, err
		}
	}
}

func isHTTP(url string) bool {
	return strings.HasPrefix(url, "http://") || strings.HasPrefix(url, "https://")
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
		grown := min(spread<<min(max(rounds-1, 0), 8), maxReconnectJitter)
		return o.ReconnectWait + timing.Between(0, max(spread, grown))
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

// withSlowDialer is the option that sets the dialer. Each connection gets its own, even if several share the same
// options.
func withSlowDialer(o *nats.Options) error {
	o.CustomDialer = protocol.FailStopDialer{Dialer: new(slowDialer)}
	return nil
}

// Just after a connection is lost, a host gets dialFactor times as long as the last dial took, but at least minDialTimeout.
const (
	dialFactor     = 4
	minDialTimeout = 250 * time.Millisecond
)

// slowDialer dials the successive connections of one client.
type slowDialer struct {
	progress atomic.Uint64 // shared by the connections
	worked   atomic.Bool   // the last connection has received data after its handshake
	timedOut atomic.Bool   // a dial or a read has timed out
	postpone atomic.Bool   // dials fail with errPostponed; see dialing.inBackground

	mu         sync.Mutex
	took       time.Duration // by the last successful dial
	hurryUntil time.Time
}

// Dial implements [nats.CustomDialer].
func (d *slowDialer) Dial(network, address string) (net.Conn, error) {
	if d.postpone.Load() {
		return nil, errPostponed
	}
	began := time.Now()
	c, err := dialWithin(d.timeout(began), network, address)
	if err != nil {
		d.noteTimeout(err)
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.took = time.Since(began)
	return &slowConn{Conn: c, dialer: d}, nil
}

func (d *slowDialer) noteTimeout(err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		d.timedOut.Store(true)
	}
}

// dialWithin is [net.DialTimeout], except that it keeps a connection that was established in time while this process was
// too busy to notice.
func dialWithin(timeout time.Duration, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(timeout, func() {
		for range graceTicks {
			runtime.Gosched() // the dial goes first if it can continue
		}
		cancel()
	}).Stop()
	c, err := new(net.Dialer).DialContext(ctx, network, address)
	if failed, ok := errors.AsType[*net.OpError](err); ok && errors.Is(err, context.Canceled) {
		failed.Err = os.ErrDeadlineExceeded
	}
	return c, err
}

// timeout returns the limit for a dial that starts now. Just after a working connection is lost, it skips hosts that
// take much longer than the last one did. nats.go tries all other addresses before the one that worked, and behind a
// load balancer or NAT, none of those that the servers advertise may be reachable.
func (d *slowDialer) timeout(now time.Time) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.worked.Swap(false) {
		d.hurryUntil = now.Add(nats.DefaultTimeout)
	}
	if now.Before(d.hurryUntil) {
		return min(max(dialFactor*d.took, minDialTimeout), nats.DefaultTimeout)
	}
	return nats.DefaultTimeout
}

// maxHandshakeTimeout is less than the time that a node gives its clients.
const maxHandshakeTimeout = 20 * time.Second

// busyTimeout returns how long connecting to a busy server may take, given [nats.Timeout].
func busyTimeout(timeout time.Duration) time.Duration {
	return max(timeout, min(10*timeout, maxHandshakeTimeout))
}

// writeTick is the interval at which a blocked write checks whether some bytes were sent.
const writeTick = protocol.BeaconPeriod / 4

// slowConn is a connection whose writes may take any time, as long as they make progress.
//
// nats.go drops a connection if a write misses its deadline. On a slow link, a large value would then fail again on
// every new connection.
//
// Its handshake also gets more time once the server has sent something. When a fleet connects, TLS handshakes queue up
// for many seconds, and starting over would only lengthen the queue. A frozen server accepts connections too, but it
// sends nothing.
type slowConn struct {
	net.Conn
	dialer *slowDialer // its progress grows when bytes are received, and when a blocked write sends some

	mu       sync.Mutex // orders the changes of the deadline, because nats.go starts its reader before it clears that
	extendTo time.Time  // the deadline once data arrives; zero if there is none, or it was extended
	ready    bool       // the handshake is over

	// stallTimeout is nats.go's write timeout, or 0 for none. Only the writing goroutine uses it.
	stallTimeout time.Duration
}

func (c *slowConn) Read(p []byte) (n int, err error) {
	if n, err = c.Conn.Read(p); n > 0 {
		c.received()
	}
	c.dialer.noteTimeout(err)
	return n, err
}

func (c *slowConn) received() {
	c.dialer.progress.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ready {
		c.dialer.worked.Store(true)
	} else if !c.extendTo.IsZero() {
		c.Conn.SetDeadline(c.extendTo) // fails only if the connection is closed
		c.extendTo = time.Time{}
	}
}

// SetDeadline implements [net.Conn]. nats.go sets this deadline only for the handshake.
func (c *slowConn) SetDeadline(at time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ready = at.IsZero()
	if !c.ready {
		c.extendTo = time.Now().Add(busyTimeout(time.Until(at)))
	}
	return c.Conn.SetDeadline(at)
}

// Write restarts the timeout whenever part of p is sent. Bytes that the kernel accepts immediately do not count as
// progress.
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
				c.dialer.progress.Add(1)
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
	c.stallTimeout = 0
	if !at.IsZero() {
		c.stallTimeout = time.Until(at)
	}
	return c.Conn.SetWriteDeadline(at)
}

// linkProgress returns a number that changes when bytes are received or sent. If the connection has
// another dialer, it changes only when messages are received.
func linkProgress(c *nats.Conn) uint64 {
	if d := slowDialerOf(&c.Opts); d != nil {
		return d.progress.Load()
	}
	return c.Stats().InBytes
}

// slowDialerOf returns the dialer of [ClientConn], or nil if the application has replaced it.
func slowDialerOf(o *nats.Options) *slowDialer {
	dialer := o.CustomDialer
	if d, ok := dialer.(tlsFirstDialer); ok {
		dialer = d.CustomDialer
	}
	outer, _ := dialer.(protocol.FailStopDialer)
	d, _ := outer.Dialer.(*slowDialer)
	return d
}
