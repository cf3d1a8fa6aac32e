package unexported

import (
	"net"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// This file has a client's sending side. Its methods need the client's lock. Apart from Lock, Unlock
// and Wake, they also need [Exact].

// Lock takes the lock under which nats-server delivers to the client, and changes its state.
func (c Client) Lock() { clientMu.of(c.p).Lock() }

// Unlock releases that lock.
func (c Client) Unlock() { clientMu.of(c.p).Unlock() }

// Wakeup returns the condition on which the client's writer sleeps, or nil once that has exited.
func (c Client) Wakeup() *sync.Cond { return *clientWakeup.of(c.p) }

// Wake makes the client's writer flush the backlog.
func (c Client) Wake() {
	if wakeup := c.Wakeup(); wakeup != nil {
		wakeup.Signal()
	}
}

// Closed reports whether the connection is closed, or about to be after a last flush.
func (c Client) Closed() bool { return *clientClosing.of(c.p) != 0 || c.Wakeup() == nil }

// DropAsSlow logs that the backlog exceeds [Client.MaxPending], as nats-server would, and closes the
// socket, so that nothing more is sent. nats-server then fails to read from it.
func (c Client) DropAsSlow() {
	types.notice(c, "Slow Consumer Detected: MaxPending of %d Exceeded", c.MaxPending())
	tcpsock.Under(*clientConn.of(c.p)).Close()
}

// InProcess reports whether the client has no socket.
func (c Client) InProcess() bool { return *clientInProcess.of(c.p) }

// Stream returns the connection that takes the backlog as it is, or nil if nats-server adds
// WebSocket frames.
func (c Client) Stream() net.Conn {
	if clientWebSocket.pointer(c.p) != nil {
		return nil
	}
	return *clientConn.of(c.p)
}

// Headers reports whether the client receives headers.
func (c Client) Headers() bool { return *clientHeaders.of(c.p) }

// Buffers returns the part of the backlog that no flush has taken. nats-server fills the free
// capacity of the last buffer, and recycles all of them, so they must not be shared.
func (c Client) Buffers() *net.Buffers { return clientBuffers.of(c.p) }

// Pending returns the size of the backlog, including the flush in progress.
func (c Client) Pending() *int64 { return clientPending.of(c.p) }

// MaxPending returns the largest backlog that nats-server allows.
func (c Client) MaxPending() int64 { return *clientMaxPending.of(c.p) }

// WriteDeadline returns how long a flush may take.
func (c Client) WriteDeadline() time.Duration { return *clientDeadline.of(c.p) }
