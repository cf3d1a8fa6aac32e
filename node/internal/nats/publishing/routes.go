package publishing

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const routePoll = 10 * time.Millisecond // how often the server's routes are checked

// announceRoutes sends this server's routes to the other nodes until the first beacon is accepted,
// which requires the leader to know them. Events that this node's clients miss until then must be
// announced as lost, so the exchange has to be quick.
func (p *Publishing) announceRoutes(ctx context.Context) {
	tick := time.NewTicker(routePoll)
	defer tick.Stop()
	var announced map[string]uint64
	var due time.Time
	var backoff timing.Backoff
	for !p.member.HearsLeader() {
		now, routes := time.Now(), p.Routes()
		p.since.note(routes, now)
		if !maps.Equal(routes, announced) {
			announced, due = routes, now
			backoff.Reset()
		}
		// Resend with backoff: the other nodes may not be listening yet, and there may be no leader
		// for a long time.
		if cluster, ok := p.cluster.Cluster(); ok && len(routes) > 0 && !now.Before(due) {
			p.member.Send(protocol.Ack{Cluster: cluster.ID, Node: p.options.Node, Routes: routes})
			due = now.Add(backoff.Next(routePoll, protocol.BeaconPeriod))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// Routes returns the NATS server's routes to the other members' servers.
func (p *Publishing) Routes() map[string]uint64 {
	all := p.broker.Routes()
	if all == nil {
		return nil
	}
	routes := make(map[string]uint64)
	for _, id := range p.cluster.MemberIDs() {
		if all[id] != 0 {
			routes[id] = all[id]
		}
	}
	return routes
}

// SeesRoute reports whether the server had a route to another node's server at the last check. The
// checks end with the first accepted beacon. It is for tests.
func (p *Publishing) SeesRoute(node string) bool {
	p.since.mu.Lock()
	defer p.since.mu.Unlock()
	return p.since.routes[node].number != 0
}

// routeTimes records when each current route was first seen.
type routeTimes struct {
	mu     sync.Mutex
	routes map[string]route
}

type route struct {
	number uint64 // see [broker.Broker.Routes]
	since  time.Time
}

func (t *routeTimes) note(routes map[string]uint64, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := make(map[string]route, len(routes))
	for node, number := range routes {
		next[node] = t.routes[node]
		if next[node].number != number {
			next[node] = route{number, now}
		}
	}
	t.routes = next
}

// of returns when the route to a node was first seen, or the current time if there is none.
func (t *routeTimes) of(node string) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if known, ok := t.routes[node]; ok {
		return known.since
	}
	return time.Now()
}
