package uplink

import (
	"net"
	"time"

	"github.com/watchcast/watchcast/internal/tcpsock"
)

const (
	// maxBackoff is the lowest limit that Linux accepts for the pause between retransmissions.
	maxBackoff = time.Second

	// With that limit, the kernel closes a connection 14 s after its first retransmission. So only
	// a stall that has just begun gets the limit, and only for hurryTime.
	hurryTime = 8 * time.Second

	// searchPeriod is the time between searches for stragglers. They begin after a large Raft
	// message or a peer's backlog, and end once no client has a backlog, apart from those whose
	// stall is too old for the limit.
	searchPeriod = time.Second
)

// stragglers are the clients whose retransmissions are being lost. TCP doubles its pause after each
// loss, so on a full link a few of them would sleep for seconds after all others have finished.
type stragglers struct {
	clients *group
	limit   func(conn net.Conn, backoff time.Duration)
	found   map[net.Conn]time.Time // when each one's stall was first seen
	due     time.Time              // of the next search; zero if there is none
}

// expect schedules a search, unless one is scheduled already.
func (s *stragglers) expect(now time.Time) {
	if s.due.IsZero() {
		s.due = now.Add(searchPeriod)
	}
}

// searchIfDue limits the backoff of new stragglers, and lifts that limit for former ones.
func (s *stragglers) searchIfDue(now time.Time) {
	if s.due.IsZero() || now.Before(s.due) {
		return
	}
	s.due = time.Time{}
	found := make(map[net.Conn]time.Time)
	for _, conn := range s.clients.list() {
		state := s.clients.read(conn)
		since, known := s.found[conn]
		if !known {
			since = now
		}
		stalled := state.Backoff > 0
		if stalled && state.Backoff <= 2*maxBackoff {
			found[conn] = since
			if now.Sub(since) < hurryTime {
				s.limit(conn, maxBackoff)
				s.expect(now)
				continue
			}
		}
		if known {
			s.limit(conn, tcpsock.DefaultBackoff)
		}
		if state.Waiting && !stalled {
			s.expect(now)
		}
	}
	s.found = found
}

// release lifts all limits.
func (s *stragglers) release() {
	for conn := range s.found {
		s.limit(conn, tcpsock.DefaultBackoff)
	}
}
