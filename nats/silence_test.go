package nats

import (
	"net"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// heldConn is a connection that accepts no data for a while.
type heldConn struct {
	net.Conn
	held    atomic.Bool
	holding chan struct{} // receives a value when a write is blocked
	free    chan struct{}
}

func (c *heldConn) Write(p []byte) (int, error) {
	if c.held.CompareAndSwap(true, false) {
		c.holding <- struct{}{}
		<-c.free
	}
	return c.Conn.Write(p)
}

// Dial implements [nats.CustomDialer]. It can be called once.
func (c *heldConn) Dial(network, address string) (net.Conn, error) {
	var err error
	c.Conn, err = net.Dial(network, address)
	return c, err
}

// TestSilenceDuringLongWrite checks that the watch reports the silence of the leader although a
// long write is blocked. During the write the client library's methods block, too.
func TestSilenceDuringLongWrite(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, 0)
	held := &heldConn{holding: make(chan struct{}, 1), free: make(chan struct{})}
	conn := natstest.Dial(t, l.Broker.ClientURL(), append(ClientConn(), nats.SetCustomDialer(held))...)
	var err error
	if l.c, err = NewClient(ClientOptions{Conn: conn}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.c.Close)
	t.Cleanup(func() { close(held.free) })
	l.beacon()
	l.watch()
	l.until(Synced)
	held.held.Store(true)
	go conn.Publish("long", nil) // blocks if a write of the client is held before it
	natstest.Receive(t, l.ctx, "a write is blocked", held.holding)
	if u, err := l.w.Next(l.ctx); err != nil || u.Kind != Stale {
		t.Errorf("update %+v, %v; want Stale", u, err)
	}
}
