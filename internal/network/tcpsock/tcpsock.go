// Package tcpsock reads and limits the sending side of TCP connections. Only Linux supports that.
// Elsewhere, and for a connection that is closed or is no socket, the functions do nothing and
// return zeros.
package tcpsock

import (
	"net"
	"time"
)

// State is the state of a connection, mostly of its sending side. All sizes are bytes.
type State struct {
	Acknowledged int64 // by the other end's host, since the connection was opened
	Received     int64 // from the other end, since then
	Window       int64 // the most that the kernel sends without waiting for an acknowledgement
	// Backoff is the pause before the next retransmission. It is 0 unless one has timed out,
	// nothing was acknowledged since, and the other end's window is open.
	Backoff time.Duration
	// Waiting means that data waits for the network, and not for the other end to read. It needs
	// Linux 5.4.
	Waiting bool
}

// Unlimited is the rate with which [LimitRate] lifts a limit.
const Unlimited = 0

// Under returns the connection under a TLS connection, and any other connection unchanged.
func Under(conn net.Conn) net.Conn {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return secure.NetConn()
	}
	return conn
}

// Lingerer is a connection that can discard its unsent data when it closes, as [net.TCPConn] can.
type Lingerer interface{ SetLinger(seconds int) error }
