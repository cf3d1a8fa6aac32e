package natstest

import (
	"net"
	"os"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// stuckConn is a connection whose next write can be made to fail as if the socket's buffer was
// full until the deadline: nothing is written, and the connection continues to work.
type stuckConn struct {
	net.Conn

	mu       sync.Mutex
	stick    bool
	Stuck    chan struct{} // receives a value for each write that has failed
	deadline time.Time
}

// SetWriteDeadline applies only to the write that is stuck. Tests use short deadlines, which other
// writes would miss on a busy host.
func (c *stuckConn) SetWriteDeadline(at time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = at
	return nil
}

func (c *stuckConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	stick, deadline := c.stick, c.deadline
	c.stick = false
	c.mu.Unlock()
	if !stick {
		return c.Conn.Write(p)
	}
	full := time.NewTimer(time.Until(deadline))
	<-full.C
	c.Stuck <- struct{}{}
	return 0, os.ErrDeadlineExceeded
}

// StickNext makes the next write fail.
func (c *stuckConn) StickNext() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stick = true
}

// StuckDialer creates connections that can get stuck, over TCP or to an in-process server, and
// remembers the last one.
type StuckDialer struct {
	Pipes nats.InProcessConnProvider

	mu     sync.Mutex
	newest *stuckConn
}

// Dial implements [nats.CustomDialer].
func (d *StuckDialer) Dial(network, address string) (net.Conn, error) {
	return d.keep(net.Dial(network, address))
}

// InProcessConn implements [nats.InProcessConnProvider].
func (d *StuckDialer) InProcessConn() (net.Conn, error) { return d.keep(d.Pipes.InProcessConn()) }

func (d *StuckDialer) keep(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.newest = &stuckConn{Conn: conn, Stuck: make(chan struct{}, 1)}
	return d.newest, nil
}

// Conn returns the last connection that was made.
func (d *StuckDialer) Conn() *stuckConn {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.newest
}
