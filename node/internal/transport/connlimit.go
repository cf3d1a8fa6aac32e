package transport

import (
	"log/slog"
	"net"
	"sync/atomic"
)

// ConnLimit limits the number of open connections at an address. [Port] uses it for connections
// whose peer has not proved to be a node.
type ConnLimit struct {
	Most int
	log  *slog.Logger
	open atomic.Int64
}

// NewConnLimit returns a limit of most connections. name stands for the address in the log.
func NewConnLimit(name string, most int, log *slog.Logger) *ConnLimit {
	return &ConnLimit{Most: most, log: log.With("at", name)}
}

// Enter counts a connection. Above the limit it does not count the connection, logs that it is refused, and returns false.
// After true the caller must call Leave when the connection no longer counts.
func (l *ConnLimit) Enter(conn net.Conn) bool {
	if int(l.open.Add(1)) <= l.Most {
		return true
	}
	l.Leave()
	l.log.Warn("refused a connection: too many are open", "address", conn.RemoteAddr().String(), "limit", l.Most)
	return false
}

// Leave subtracts a connection that [ConnLimit.Enter] has counted.
func (l *ConnLimit) Leave() { l.open.Add(-1) }

// Count returns the number of connections that are counted now.
func (l *ConnLimit) Count() int { return int(l.open.Load()) }
