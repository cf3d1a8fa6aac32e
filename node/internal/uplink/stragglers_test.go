package uplink

import (
	"net"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/tcpsock"
)

func TestStragglersBackoffIsLimited(t *testing.T) {
	var state tcpsock.State
	var reads int
	backoff, now := tcpsock.DefaultBackoff, time.Now()
	s := stragglers{
		clients: &group{list: only(new(flow)), read: func(net.Conn) tcpsock.State { reads++; return state }},
		limit:   func(_ net.Conn, d time.Duration) { backoff = d },
	}
	s.expect(now)
	for _, step := range []struct {
		client string
		state  tcpsock.State
		want   time.Duration
	}{
		{"has a backlog", tcpsock.State{Waiting: true}, tcpsock.DefaultBackoff},
		{"loses packets", tcpsock.State{Waiting: true, Timeouts: 1}, maxBackoff},
		{"is unreachable", tcpsock.State{Waiting: true, Timeouts: maxTimeouts}, tcpsock.DefaultBackoff},
		{"loses its last packets", tcpsock.State{Timeouts: 2}, maxBackoff},
		{"has caught up", tcpsock.State{}, tcpsock.DefaultBackoff},
	} {
		state, now = step.state, now.Add(searchPeriod)
		if s.search(now); backoff != step.want {
			t.Errorf("the backoff of a client that %s is up to %v; want %v", step.client, backoff, step.want)
		}
	}
	reads = 0
	if s.search(now.Add(time.Hour)); reads > 0 {
		t.Error("the searches continue although no client has a backlog")
	}
}
