package protocol

import (
	"errors"
	"net"
	"syscall"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// failStopConn closes the connection when a write fails.
//
// The client library discards the data of a failed write. If not a single byte was written, as
// when the socket's buffer was full until the deadline, the library keeps the connection and
// sends what comes next, without an error. The reply to a later ping would then seem to confirm
// messages that were never sent.
type failStopConn struct{ net.Conn }

var (
	_ tcpsock.Lingerer = failStopConn{}
	_ syscall.Conn     = failStopConn{}
)

func (c failStopConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		c.Conn.Close() // the client library notices at its next read, and reconnects
	}
	return n, err
}

// SetLinger is that of [net.TCPConn]. It does nothing for other connections.
func (c failStopConn) SetLinger(seconds int) error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.SetLinger(seconds)
	}
	return nil
}

// SyscallConn implements [syscall.Conn], which shows how much the server has received.
func (c failStopConn) SyscallConn() (syscall.RawConn, error) {
	if conn, ok := c.Conn.(syscall.Conn); ok {
		return conn.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

// FailStopDialer dials with Dialer and returns connections that close themselves when a write
// fails.
type FailStopDialer struct{ Dialer nats.CustomDialer }

// FailStop returns the option with which a TCP connection closes itself, and reconnects, when a
// write fails. The package comment explains why.
func FailStop() nats.Option {
	return nats.SetCustomDialer(FailStopDialer{&net.Dialer{Timeout: nats.DefaultTimeout}})
}

// Dial implements [nats.CustomDialer].
func (d FailStopDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := d.Dialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return failStopConn{conn}, nil
}

// InProcess returns the option that connects to a NATS server in the same process. As with
// [FailStop], the connection closes itself when a write fails. With [nats.InProcessServer] alone, a
// process that is suspended for seconds during a write may lose messages without an error.
func InProcess(broker nats.InProcessConnProvider) nats.Option {
	return nats.InProcessServer(failStopProvider{broker})
}

type failStopProvider struct{ under nats.InProcessConnProvider }

// InProcessConn implements [nats.InProcessConnProvider].
func (p failStopProvider) InProcessConn() (net.Conn, error) {
	conn, err := p.under.InProcessConn()
	if err != nil {
		return nil, err
	}
	return failStopConn{conn}, nil
}
