package httpapi

import (
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
)

// limit bounds the number of connections. On the last quarter of them (at most 64), most requests
// get 503; see rejectLate. Connections above the limit are closed immediately.
type limit struct {
	most int
	log  *slog.Logger
	open atomic.Int64

	meter meter
}

// Requests returns how many connections serve requests, given the limit for all of them.
func Requests(most int) int { return most - min((most+3)/4, 64) }

func (l *limit) logRefusal(conn net.Conn) {
	l.log.Warn("refused a connection: too many are open", "address", conn.RemoteAddr().String(), "limit", l.most)
}

// limitedListener accepts connections up to a limit.
type limitedListener struct {
	net.Listener
	limit *limit
}

// Accept implements [net.Listener].
func (l limitedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		open := int(l.limit.open.Add(1))
		if open <= l.limit.most {
			c := &limitedConn{Conn: conn, limit: l.limit, late: open > Requests(l.limit.most)}
			l.limit.meter.conns.Store(c, nil)
			return c, nil
		}
		l.limit.open.Add(-1)
		l.limit.logRefusal(conn)
		conn.Close()
	}
}

// limitedConn is a connection of a limitedListener.
type limitedConn struct {
	net.Conn
	limit *limit
	late  bool // it was accepted in the last quarter of the limit
	once  sync.Once

	sender         atomic.Pointer[sender] // of the latest request, or nil
	received, sent atomic.Int64           // bytes that the meter has not counted yet
}

func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

func (c *limitedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.sent.Add(int64(n))
	return n, err
}

// writeAll writes several slices, with one system call if the socket has room for them.
func (c *limitedConn) writeAll(parts *net.Buffers) (int64, error) {
	n, err := parts.WriteTo(c.Conn)
	c.sent.Add(n)
	return n, err
}

func (c *limitedConn) Close() error {
	c.once.Do(func() {
		c.limit.meter.settle(c, c.sender.Load())
		c.limit.meter.conns.Delete(c)
		c.limit.open.Add(-1)
	})
	return c.Conn.Close()
}

var _ interface{ CloseWrite() error } = (*limitedConn)(nil) // net/http finds it by a type assertion

// CloseWrite lets net/http half-close a connection. Otherwise the client might lose the last
// response.
func (c *limitedConn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// rejectLate responds with 503 on connections in the last quarter of the limit, except to health
// checks and the requests with which an operator finds the cause.
func (l *limit) rejectLate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connKey{}).(*limitedConn)
		if conn == nil || !conn.late {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Connection", "close")
		if isHealthCheck(r) || r.URL.Path == clientsPath || r.URL.Path == usagePath {
			next.ServeHTTP(w, r)
			return
		}
		l.logRefusal(conn)
		http.Error(w, "too many connections; close some, or retry later", http.StatusServiceUnavailable)
	})
}

// LimitSendBuffer bounds how many bytes the system buffers for the client of a request. By default
// Linux buffers up to 4 MiB for a client that does not read.
func LimitSendBuffer(r *http.Request, bytes int) {
	if conn, _ := r.Context().Value(connKey{}).(*limitedConn); conn != nil {
		if tcp, ok := conn.Conn.(*net.TCPConn); ok && !limitUnsent(tcp, bytes) {
			tcp.SetWriteBuffer(bytes) // an error means that the connection is gone
		}
	}
}

type connKey struct{}

// connOf returns the limitedConn of a connection, which may be encrypted.
func connOf(conn net.Conn) *limitedConn {
	if encrypted, ok := conn.(*tls.Conn); ok {
		conn = encrypted.NetConn()
	}
	c, _ := conn.(*limitedConn)
	return c
}
