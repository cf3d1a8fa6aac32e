package transport

import (
	"net"
	"slices"
	"sync"
	"syscall"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// Sockets holds a node's TCP connections with other nodes, so that they can go first on a full link.
// The zero value is empty, and a nil pointer holds nothing.
type Sockets struct {
	mu   sync.Mutex
	open []net.Conn
}

// add adds a new connection, before any TLS handshake, unless the system does not report its state.
func (s *Sockets) add(conn net.Conn) {
	tcpsock.ResendSooner(conn)
	if s != nil && tcpsock.StateOf(conn).Window > 0 {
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

// isClosed needs no system call, and no wrapper around the connections of net/http.
func isClosed(conn net.Conn) bool {
	raw, err := conn.(syscall.Conn).SyscallConn() // only a socket has a state
	return err != nil || raw.Control(func(uintptr) {}) != nil
}
