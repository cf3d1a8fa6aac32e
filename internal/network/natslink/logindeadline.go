package natslink

import (
	"net"
	"sync"
	"time"
)

// MaxLoginTimeout is less than the time that a node gives its clients.
const MaxLoginTimeout = 20 * time.Second

// BusyLoginTimeout returns how long connecting to a busy server may take, given the timeout of
// nats.go.
func BusyLoginTimeout(timeout time.Duration) time.Duration {
	return max(timeout, min(10*timeout, MaxLoginTimeout))
}

// LoginDeadline decides how long a client, a node or raftwatch waits for a NATS server to complete
// a login. It manages the deadline of one connection, which all its methods must be passed. The
// zero value is ready to use.
//
// A server gets more time than the timeout of nats.go once it has sent something. When a fleet
// connects, TLS handshakes and auth callouts queue up for many seconds, and starting over would
// only lengthen the queue. A frozen server accepts connections too, but it sends nothing.
type LoginDeadline struct {
	mu       sync.Mutex // held while the deadline is changed, because nats.go starts its reader before it clears that
	usual    time.Time  // as set by nats.go; zero outside the handshake
	busy     time.Time  // replaces usual once data arrives
	extended bool       // it has done so
	hurried  bool       // see Hurry
	over     bool       // the handshake has ended
}

// Set replaces conn.SetDeadline, which nats.go calls only for the handshake.
func (d *LoginDeadline) Set(conn net.Conn, at time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.usual, d.extended, d.over = at, false, at.IsZero()
	if !d.over {
		d.busy = time.Now().Add(BusyLoginTimeout(time.Until(at)))
	}
	return conn.SetDeadline(at)
}

// Received must be called when data arrives. It reports whether the handshake had already ended.
func (d *LoginDeadline) Received(conn net.Conn) (over bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.usual.IsZero() && !d.extended && !d.hurried {
		d.extended = true
		conn.SetDeadline(d.busy) // fails only if the connection is closed
	}
	return d.over
}

// Extended reports whether a handshake is in progress that has been given more time.
func (d *LoginDeadline) Extended() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.extended
}

// Hurry withdraws the extra time permanently. It does not affect a connection whose handshake has
// ended.
func (d *LoginDeadline) Hurry(conn net.Conn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.extended {
		conn.SetDeadline(d.usual) // fails only if the connection is closed
	}
	d.extended, d.hurried = false, true
}
