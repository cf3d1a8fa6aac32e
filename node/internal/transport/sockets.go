package transport

import (
	"net"
	"slices"
	"sync"
	"syscall"

	"github.com/watchcast/watchcast/internal/tcpsock"
)

// Sockets holds a node's TCP connections with other nodes, so that they can go first on a full link.
// The zero value is empty, and a nil pointer holds nothing.
type Sockets struct {
	mu   sync.Mutex
	open []net.Conn
}

// add adds a new connection, before any TLS handshake.
func (s *Sockets) add(conn net.Conn) {
	tcpsock.ResendSooner(conn)
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.open = append(slices.DeleteFunc(s.open, isClosed), conn)
	}
}

// List returns the connections that are still open.
func (s *Sockets) List() []net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = slices.DeleteFunc(s.open, isClosed)
	return slices.Clone(s.open)
}

// isClosed needs no system call, and no wrapper around the connections of net/http. It is also true
// for a connection that is no socket.
func isClosed(conn net.Conn) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := socket.SyscallConn()
	return err != nil || raw.Control(func(uintptr) {}) != nil
}
