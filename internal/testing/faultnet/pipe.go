package faultnet

import "net"

// Pipe returns one end of a [net.Pipe], and a listener that accepts only the other end. Unlike a
// socket, it lets a test stall a connection on synctest's fake clock.
func Pipe() (net.Conn, net.Listener) {
	client, server := net.Pipe()
	l := make(oneConn, 1)
	l <- server
	return client, l
}

type oneConn chan net.Conn

func (l oneConn) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l oneConn) Close() error { close(l); return nil }
func (oneConn) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
