package natslink

import (
	"context"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

const (
	// DefaultLimit is a limit for [Link.Monitor] that leaves enough of five seconds for a
	// reconnect.
	DefaultLimit = 3 * time.Second

	tick         = 250 * time.Millisecond
	pingPeriod   = 2 * tick
	pongTimeout  = 20 * time.Second
	probeTimeout = time.Second
	calm         = time.Minute // without a late reply, after which a raised limit is lowered again
)

// Monitor pings the server of a connection over TCP until ctx ends. If nothing at all arrives for
// limit while another of its servers responds, Monitor closes the socket, so that nats.go
// reconnects.
//
// The pings of nats.go have a fixed limit, and [nats.Conn.ForceReconnect] waits for a write that is
// blocked.
//
// Leaving a server that is merely slow loses the requests in flight, and duplicates the unconfirmed
// events. The limit doubles each time, so that does not repeat until the servers have kept up for a
// while.
//
// A server that has sent its greeting may have frozen since, or its login may be slow. Monitor
// leaves only one such login until a connection works again, because the other servers probably
// share the cause. That does not raise the limit.
func (l *Link) Monitor(ctx context.Context, conn *nats.Conn, limit time.Duration, log *slog.Logger) {
	var others atomic.Pointer[[]*url.URL]
	others.Store(new([]*url.URL))
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // apart from the loop below, because any call of conn may block
		for ctx.Err() == nil {
			if current, err := url.Parse(conn.ConnectedUrl()); err == nil && current.Host != "" {
				others.Store(new(otherServers(conn, current)))
				wg.Go(func() { l.ping(ctx, conn) }) // on a slow link, pongs are late but keep arriving
			}
			timing.Sleep(ctx, pingPeriod)
		}
	})
	l.leaveSilent(ctx, limit, log, func() bool {
		servers := *others.Load()
		results := make(chan bool, len(servers))
		for _, server := range servers {
			wg.Go(func() { results <- l.responds(server, conn.Opts.TLSHandshakeFirst) })
		}
		for range servers {
			if <-results {
				return true
			}
		}
		return false
	})
}

func (l *Link) ping(ctx context.Context, conn *nats.Conn) {
	ctx, cancel := context.WithTimeout(ctx, pongTimeout)
	defer cancel()
	s := l.socket.Load()
	if written := s.written.Load(); conn.FlushWithContext(ctx) == nil {
		s.confirmed.Store(written)
		l.ponged.Store(true)
	}
}

func otherServers(conn *nats.Conn, current *url.URL) (others []*url.URL) {
	for _, server := range conn.Servers() {
		if u, err := url.Parse(server); err == nil && u.Host != current.Host {
			others = append(others, u)
		}
	}
	return others
}

// responds reports whether a server greets a new connection. If the client would speak first,
// accepting it is enough.
func (l *Link) responds(server *url.URL, tlsFirst bool) bool {
	conn, err := l.dialer.Dial("tcp", server.Host)
	if err != nil {
		return false
	}
	defer conn.Close()
	if tlsFirst || slices.Contains([]string{"ws", "wss"}, server.Scheme) {
		return true
	}
	if err := conn.SetReadDeadline(time.Now().Add(probeTimeout)); err != nil {
		return false
	}
	_, err = conn.Read(make([]byte, 1))
	return err == nil
}

// leaveSilent counts ticks instead of reading the clock, so that a pause of this process is not
// blamed on the server.
func (l *Link) leaveSilent(ctx context.Context, limit time.Duration, log *slog.Logger, anotherResponds func() bool) {
	var (
		current           *socket
		silence, onSocket time.Duration // since anything arrived; the part of that on the current socket
		pongs             pongTimer
		keptUp            time.Duration // since a reply was last late
		leaving           bool          // another server has responded; the current one gets one more tick
		leftLogin         bool          // since the last pong
		raised            = limit
	)
	for timing.Sleep(ctx, tick) {
		silence, onSocket, keptUp = silence+tick, onSocket+tick, keptUp+tick
		s := l.socket.Load()
		if s == nil || s.heard.Swap(false) {
			silence, onSocket = 0, 0
		}
		if s != current {
			current, onSocket = s, 0
			pongs.last = traffic{}
		}
		ponged := l.ponged.Swap(false)
		leftLogin = leftLogin && !ponged
		l.unanswered.Store(int64(max(pongs.tick(ponged, s.traffic())-pingPeriod, 0)))
		l.silence.Store(int64(max(min(silence, pongs.still)-pingPeriod, 0))) // nats.go may stop reading during a slow write
		if silence >= limit {
			keptUp = 0
		} else if keptUp > calm {
			raised = limit
		}
		switch {
		case onSocket < raised || current.open.Err() != nil || leftLogin && current.login.Extended():
			leaving = false
		case !leaving:
			leaving = anotherResponds()
		default:
			log.Warn("the NATS server does not respond, so this node is reconnecting to another one", "server", current.RemoteAddr(), "waited", onSocket)
			if leftLogin = current.login.Extended(); !leftLogin {
				raised *= 2
			}
			current.abort()
		}
	}
}

// Silence returns how long a reply has been owed without anything arriving, even across reconnects,
// while [Link.Monitor] runs. It does not block.
func (l *Link) Silence() time.Duration { return time.Duration(l.silence.Load()) }

// Unanswered is like [Link.Silence], but for a pong, because other data does not show that the
// server receives anything. It omits the time that a slow link explains; see [pongTimer].
func (l *Link) Unanswered() time.Duration { return time.Duration(l.unanswered.Load()) }

// socket is a connection that notes when data arrives.
type socket struct {
	net.Conn
	address string          // as dialed
	open    context.Context // canceled by Close
	cancel  context.CancelFunc
	login   LoginDeadline
	early   EarlyPing
	heard   atomic.Bool
	skip    atomic.Bool // the next attempt to dial address fails; see [Link.Dial]

	received, written atomic.Int64 // bytes
	confirmed         atomic.Int64 // written before the last ping that got its pong
}

func newSocket(conn net.Conn, address string) *socket {
	tcpsock.ResendSooner(conn) // or a full link could make a server seem silent
	s := &socket{Conn: conn, address: address}
	s.open, s.cancel = context.WithCancel(context.Background())
	return s
}

func (s *socket) Read(p []byte) (int, error) {
	n, err := s.early.Read(s.Conn, p)
	if n > 0 {
		s.login.Received(s.Conn)
		s.heard.Store(true)
		s.received.Add(int64(n))
	}
	return n, err
}

func (s *socket) Write(p []byte) (int, error) {
	s.written.Add(int64(len(p)))
	return s.Conn.Write(p)
}

func (s *socket) SetDeadline(at time.Time) error { return s.login.Set(s.Conn, at) }

func (s *socket) traffic() (t traffic) {
	if s != nil {
		t.received, t.unconfirmed = s.received.Load(), s.written.Load()-s.confirmed.Load()
		t.acknowledged, t.queued = tcpsock.StateOf(s.Conn).Acknowledged, tcpsock.Queued(s.Conn)
	}
	return t
}

func (s *socket) Close() error {
	s.cancel()
	return s.Conn.Close()
}

// abort closes the socket and discards what it has not sent. The kernel would otherwise keep trying
// for minutes, and deliver old events after newer ones.
func (s *socket) abort() {
	s.skip.Store(true)
	if tcp, ok := s.Conn.(tcpsock.Lingerer); ok {
		_ = tcp.SetLinger(0) // this fails only if the socket is closed
	}
	s.Close()
}
