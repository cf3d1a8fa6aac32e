package transport

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/node/internal/listen"
)

// Port listens on a node's Raft address, which Raft shares with the HTTP requests between nodes.
// Those need no separate address or secret, because a peer with access to Raft can change anything
// in the cluster anyway.
//
// Connections are routed by their first byte: Raft's start with [HandshakeMagic], and HTTP requests
// with a letter.
type Port struct {
	listener  net.Listener
	tls       *TLS
	auth      *PeerAuth
	Strangers *ConnLimit
	Accepted  Sockets
	Raft      *Half
	HTTP      *Half
	done      chan struct{} // closed by Close
	wg        sync.WaitGroup

	mu       sync.Mutex
	unsorted map[net.Conn]struct{} // accepted, but the first byte has not arrived yet
	closed   bool
}

const (
	// firstByteTimeout is how long a connection may take to send its first byte and to be accepted
	// by its [Half].
	firstByteTimeout = 10 * time.Second
	lastControl      = ' ' // the first byte of an HTTP request is greater
)

const acceptPause = 100 * time.Millisecond

// Listen listens on addr. Raft connections wait until [Port.Raft] is opened. All connections are
// encrypted if secure is not nil. strangers limits HTTP connections and those that have not
// authenticated as a node. auth, unless it is nil, sees the handshakes of the waiting connections.
func Listen(addr string, secure *TLS, auth *PeerAuth, strangers *ConnLimit) (*Port, error) {
	l, err := listen.TCP(addr)
	if err != nil {
		return nil, err
	}
	p := &Port{listener: l, tls: secure, auth: auth, Strangers: strangers, done: make(chan struct{}), unsorted: make(map[net.Conn]struct{})}
	p.Raft, p.HTTP = newHalf(l.Addr()), newHalf(l.Addr())
	p.HTTP.Open()
	p.wg.Go(p.accept)
	return p, nil
}

// Addr returns the address at which the port listens.
func (p *Port) Addr() net.Addr { return p.listener.Addr() }

// Unsorted returns the number of connections whose first byte has not arrived yet. It is for tests.
func (p *Port) Unsorted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.unsorted)
}

// Close closes both halves and the listener, and the connections that no half has accepted yet.
func (p *Port) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	close(p.done)
	unsorted := p.unsorted
	p.unsorted = nil
	p.mu.Unlock()
	ended := []error{p.Raft.Close(), p.HTTP.Close(), p.listener.Close()}
	for c := range unsorted {
		c.Close() // unblocks the Peek in route
	}
	p.wg.Wait()
	return errors.Join(ended...)
}

func (p *Port) accept() {
	for {
		conn, err := p.listener.Accept()
		select {
		case <-p.done:
			if err == nil {
				conn.Close()
			}
			return
		default:
		}
		if err != nil { // for example, there are too many open files
			select {
			case <-time.After(acceptPause):
			case <-p.done:
				return
			}
			continue
		}
		if !p.Strangers.Enter(conn) {
			conn.Close()
			continue
		}
		p.Accepted.add(conn)
		if p.tls != nil {
			conn = p.tls.server(conn)
		}
		peeked := &peekedConn{Conn: conn, leave: p.Strangers.Leave}
		if !p.admit(peeked) {
			peeked.Close()
			continue
		}
		p.wg.Go(func() { p.route(peeked) })
	}
}

func (p *Port) admit(conn net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.unsorted[conn] = struct{}{}
	return true
}

// route waits for the first byte of a connection, and hands the connection to Raft or HTTP.
func (p *Port) route(conn *peekedConn) {
	deadline := time.Now().Add(firstByteTimeout)
	conn.SetReadDeadline(deadline)
	r := bufio.NewReaderSize(conn.Conn, 16) // the smallest size: Raft and net/http have buffers
	first, err := r.Peek(1)
	isHTTP := err == nil && first[0] > lastControl
	if err == nil && !isHTTP && p.auth != nil && !p.Raft.isOpen() {
		var seen bytes.Buffer
		p.auth.previewHandshake(io.TeeReader(r, &seen), conn.RemoteAddr())
		r = bufio.NewReaderSize(io.MultiReader(&seen, r), 16)
	}
	p.mu.Lock()
	delete(p.unsorted, conn)
	p.mu.Unlock()
	conn.r = r
	if err == nil {
		err = conn.SetReadDeadline(time.Time{})
	}
	if err != nil {
		conn.Close()
		return
	}
	to := p.Raft
	if isHTTP {
		to = p.HTTP
	}
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	select {
	case to.conns <- conn:
	case <-timeout.C: // Raft is not accepting: the node is starting, or is not a member yet
		conn.Close()
	case <-to.done:
		conn.Close()
	case <-p.done:
		conn.Close()
	}
}

// Half is the [net.Listener] for the Raft or the HTTP connections of a [Port].
type Half struct {
	addr   net.Addr
	conns  chan net.Conn
	Opened chan struct{} // closed by Open
	done   chan struct{} // closed by Close
	first  sync.Once
	once   sync.Once
}

func newHalf(addr net.Addr) *Half {
	return &Half{addr: addr, conns: make(chan net.Conn), Opened: make(chan struct{}), done: make(chan struct{})}
}

// Open lets Accept return connections. Until then, Accept blocks.
func (h *Half) Open() { h.first.Do(func() { close(h.Opened) }) }

func (h *Half) isOpen() bool {
	select {
	case <-h.Opened:
		return true
	default:
		return false
	}
}

// Accept implements [net.Listener].
func (h *Half) Accept() (net.Conn, error) {
	select {
	case <-h.Opened:
	case <-h.done:
		return nil, net.ErrClosed
	}
	select {
	case conn := <-h.conns:
		return conn, nil
	case <-h.done:
		return nil, net.ErrClosed
	}
}

// Addr implements [net.Listener].
func (h *Half) Addr() net.Addr { return h.addr }

// Close closes this half. The other one stays open.
func (h *Half) Close() error {
	h.once.Do(func() { close(h.done) })
	return nil
}

// peekedConn is a connection whose first byte was read ahead into r.
type peekedConn struct {
	net.Conn
	r     *bufio.Reader
	leave func() // stops counting the connection in Port.Strangers
	once  sync.Once
}

func (c *peekedConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// leaveLimit is called when the peer has authenticated as a node, and when the connection is
// closed.
func (c *peekedConn) leaveLimit() { c.once.Do(c.leave) }

func (c *peekedConn) Close() error {
	c.leaveLimit()
	return c.Conn.Close()
}

type connKey struct{}

// WithConn is the ConnContext of an HTTP server on [Port.HTTP]. It enables [LeaveLimit].
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// LeaveLimit exempts the connection of an HTTP request from the port's limit. It is for the
// connection that each peer keeps open, like its Raft connections.
func LeaveLimit(ctx context.Context) {
	if conn, ok := ctx.Value(connKey{}).(*peekedConn); ok {
		conn.leaveLimit()
	}
}

// ConnLimit limits the number of open connections on an address. [Port] uses it for connections
// that have not authenticated as a node.
type ConnLimit struct {
	Max  int
	log  *slog.Logger
	open atomic.Int64
}

// NewConnLimit returns a ConnLimit that admits limit connections. name identifies the address in
// the log.
func NewConnLimit(name string, limit int, log *slog.Logger) *ConnLimit {
	return &ConnLimit{Max: limit, log: log.With("at", name)}
}

// Enter admits a connection, or logs a refusal and returns false if the limit is reached. After a
// successful Enter, the caller must call Leave when the connection no longer counts.
func (l *ConnLimit) Enter(conn net.Conn) bool {
	if int(l.open.Add(1)) <= l.Max {
		return true
	}
	l.Leave()
	l.log.Warn("refused a connection: too many are open", "address", conn.RemoteAddr().String(), "limit", l.Max)
	return false
}

// Leave releases a connection that [ConnLimit.Enter] admitted.
func (l *ConnLimit) Leave() { l.open.Add(-1) }

// Count returns the number of connections that currently count toward the limit.
func (l *ConnLimit) Count() int { return int(l.open.Load()) }
