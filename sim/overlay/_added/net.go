package net

import (
	"context"
	"slices"
	"syscall"
	_ "unsafe" // for go:linkname
)

// simSocket is a connection or a listener of package kernel.
type simSocket interface {
	Conn
	Accept() (any, error)
	SetKeepAlive(bool) error
	SetLinger(seconds int) error
	Shutdown(how int) error
}

// simOpen dials or listens. It fails until package kernel replaces it, because a dependency opens a
// socket in its init.
//
//go:linkname simOpen
var simOpen = func(ctx context.Context, local, remote Addr) (any, error) { return nil, ErrClosed }

func simFD(socket any, err error) (*netFD, error) {
	if err != nil {
		return nil, mapErr(err)
	}
	fd, _ := newFD(-1, syscall.AF_INET, syscall.SOCK_STREAM, "tcp")
	fd.sim = socket.(simSocket)
	fd.laddr, fd.raddr = fd.sim.LocalAddr(), fd.sim.RemoteAddr()
	return fd, nil
}

// simWritev makes a single write, so that a filter sees whole messages.
func simWritev(s simSocket, v *Buffers) (int64, error) {
	n, err := s.Write(slices.Concat(*v...))
	v.consume(int64(n))
	return int64(n), err
}
