package uplink

import (
	"net"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/tcpsock"
)

const unlimited = 2 * time.Minute

// oneClient returns stragglers whose only client has the given state and longest backoff.
func oneClient(state *tcpsock.State, backoff *time.Duration) *stragglers {
	return &stragglers{
		clients: &group{list: only(new(flow)), read: func(net.Conn) tcpsock.State { return *state }},
		limit: func(_ net.Conn, d time.Duration) (lift func()) {
			before := *backoff
			*backoff = d
			return func() { *backoff = before }
		},
	}
}

func TestStragglersBackoffIsLimited(t *testing.T) {
	var state tcpsock.State
	backoff, now := unlimited, time.Now()
	s := oneClient(&state, &backoff)
	stalled := func(backoff time.Duration) tcpsock.State { return tcpsock.State{Waiting: true, Backoff: backoff} }
	for _, step := range []struct {
		client      string
		after       time.Duration
		state       tcpsock.State
		want        time.Duration
		searchAgain bool
	}{
		{"has been unreachable for long", searchPeriod, stalled(6400 * time.Millisecond), unlimited, false},
		{"has a backlog", searchPeriod, tcpsock.State{Waiting: true}, unlimited, true},
		{"loses packets", searchPeriod, stalled(400 * time.Millisecond), maxBackoff, true},
		{"has become unreachable", hurryTime, stalled(maxBackoff), unlimited, false},
		{"stays unreachable", searchPeriod, stalled(2 * maxBackoff), unlimited, false},
		{"is back", searchPeriod, tcpsock.State{Waiting: true}, unlimited, true},
		{"loses its last packets", searchPeriod, tcpsock.State{Backoff: maxBackoff}, maxBackoff, true},
		{"has caught up", searchPeriod, tcpsock.State{}, unlimited, false},
		{"loses packets again", searchPeriod, stalled(maxBackoff), maxBackoff, true},
		{"has made progress between two stalls", hurryTime, tcpsock.State{Acknowledged: 1, Backoff: maxBackoff}, maxBackoff, true},
		{"has made none since", hurryTime, tcpsock.State{Acknowledged: 1, Backoff: maxBackoff}, unlimited, false},
		{"stalls again long after the last search", time.Hour, tcpsock.State{Acknowledged: 2, Backoff: maxBackoff}, maxBackoff, true},
	} {
		s.expect(now)
		state, now = step.state, now.Add(step.after)
		s.searchIfDue(now)
		if again := !s.due.IsZero(); backoff != step.want || again != step.searchAgain {
			t.Errorf("for a client that %s, the backoff is up to %v, and another search follows: %v; want %v and %v",
				step.client, backoff, again, step.want, step.searchAgain)
		}
	}
	if s.release(); backoff != unlimited {
		t.Errorf("after a stop, the backoff is up to %v; want %v", backoff, unlimited)
	}
}

// TestUnlistedStragglerLosesItsLimit: the NATS server keeps sending to a client that it no longer
// lists, and then closes the socket. The second stall is too old to have had a limit.
func TestUnlistedStragglerLosesItsLimit(t *testing.T) {
	for _, pause := range []time.Duration{maxBackoff, time.Minute} {
		backoff, now := unlimited, time.Now()
		s := oneClient(&tcpsock.State{Backoff: pause}, &backoff)
		for range 2 {
			s.expect(now)
			now = now.Add(searchPeriod)
			s.searchIfDue(now)
			s.clients.list = only()
		}
		if backoff != unlimited {
			t.Errorf("after a stall with pauses of %v, the backoff is up to %v; want %v", pause, backoff, unlimited)
		}
	}
}
