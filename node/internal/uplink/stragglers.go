package uplink

import (
	"net"
	"time"
)

const (
	// maxBackoff is the lowest limit that Linux accepts for the pause between retransmissions.
	maxBackoff = time.Second

	// Only a stall that has just begun gets that limit, until hurryTime passes without progress. A
	// client that stays silent for longer has probably vanished, and is left to the kernel.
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
	limit   func(conn net.Conn, backoff time.Duration) (lift func())
	found   map[net.Conn]stall
	due     time.Time // of the next search; zero if there is none
}

// stall is a time in which a client acknowledges nothing.
type stall struct {
	since        time.Time // when it was first seen
	acknowledged int64     // bytes before it
	lift         func()    // ends the limit; nil if there is none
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
	found := make(map[net.Conn]stall)
	for _, conn := range s.clients.list() {
		state := s.clients.read(conn)
		current, known := s.found[conn]
		delete(s.found, conn)
		if !known || state.Acknowledged > current.acknowledged {
			current.since, current.acknowledged = now, state.Acknowledged
		}
		stalled := state.Backoff > 0
		recent := stalled && state.Backoff <= 2*maxBackoff && now.Sub(current.since) < hurryTime
		switch {
		case recent && current.lift == nil:
			current.lift = s.limit(conn, maxBackoff)
		case !recent && current.lift != nil:
			current.lift()
			current.lift = nil
		}
		if stalled {
			found[conn] = current
		}
		if recent || state.Waiting && !stalled {
			s.expect(now)
		}
	}
	s.release() // a client that is being disconnected is no longer listed, but still gets its backlog
	s.found = found
}

// release lifts all limits.
func (s *stragglers) release() {
	for _, current := range s.found {
		if current.lift != nil {
			current.lift()
		}
	}
}
