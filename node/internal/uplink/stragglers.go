package uplink

import (
	"net"
	"time"

	"github.com/watchcast/watchcast/internal/tcpsock"
)

const (
	// maxBackoff is the lowest limit that Linux accepts for the pause between retransmissions.
	maxBackoff = time.Second

	// With that limit, the kernel would close a connection after 14 s without an acknowledgement.
	// So it is lifted after this many timeouts in a row, and an outage has its usual effect.
	maxTimeouts = 10

	// searchPeriod is the time between searches for stragglers. They begin after a large Raft
	// message, and end once no client has a backlog.
	searchPeriod = time.Second
)

// stragglers are the clients whose retransmissions are being lost. TCP doubles its pause after each
// loss, so on a full link a few of them would sleep for seconds after all others have finished.
type stragglers struct {
	clients *group
	limit   func(conn net.Conn, backoff time.Duration)
	limited map[net.Conn]bool
	due     time.Time // of the next search; zero if there is none
}

// expect schedules a search, unless one is due already.
func (s *stragglers) expect(now time.Time) {
	if s.due.IsZero() {
		s.due = now.Add(searchPeriod)
	}
}

// search limits the backoff of new stragglers, and lifts it for former ones, if that is due.
func (s *stragglers) search(now time.Time) {
	if s.due.IsZero() || now.Before(s.due) {
		return
	}
	s.due = time.Time{}
	limited := make(map[net.Conn]bool)
	for _, conn := range s.clients.list() {
		state := s.clients.read(conn)
		if state.Timeouts > 0 && state.Timeouts < maxTimeouts {
			limited[conn] = true
			s.limit(conn, maxBackoff)
		} else if s.limited[conn] {
			s.limit(conn, tcpsock.DefaultBackoff)
		}
		if state.Waiting || limited[conn] {
			s.expect(now)
		}
	}
	s.limited = limited
}
