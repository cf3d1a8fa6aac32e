package loops

import (
	"context"
	"slices"
	"time"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const (
	// nats-server reports no closed route, so the node polls. It does so rarely while it has no loops.
	pollPeriod     = 50 * time.Millisecond
	idlePollPeriod = 250 * time.Millisecond
	sweepPeriod    = 2 * time.Second

	// electionWait is how long the requests for a lost leader wait for the next one. A client that
	// retried during the election would back off, and return late.
	electionWait = time.Second

	// A route is flapping if it closes again within flapTime. Its requests are then rejected only if they
	// are overdue: after twice their loop's last interval and minOverdue, but at most after maxOverdue,
	// which leaves time to hear within five seconds.
	flapTime   = 30 * time.Second
	minOverdue = 250 * time.Millisecond
	maxOverdue = 4500 * time.Millisecond
)

// View is what a node knows about the nodes that can serve its clients' requests.
type View struct {
	// Routes has a number for the route to each other node. A new route has a new number.
	Routes map[string]uint64
	// Leaders are the nodes that may have requests for the leader.
	Leaders []string
	// Term is the last one whose leader is known to serve requests, or 0. Requests have reached that
	// leader since Began.
	Term  uint64
	Began time.Time
	// Leaderless is set if the node has had no leader for longer than an election takes.
	Leaderless bool
}

// Run rejects the requests that changes of the view may have left without a reply, and removes ended
// loops, until ctx is done.
func (t *Table) Run(ctx context.Context, conn Replier, view func() View) {
	m, swept := monitor{last: view(), closed: make(map[string]time.Time)}, time.Now()
	for lifecycle.Tick(ctx, t.pollPeriod()) {
		next := view()
		now := time.Now()
		for _, lost := range m.observe(next, now) {
			t.release(lost)
		}
		t.rejectDue(conn, now)
		if now.Sub(swept) >= sweepPeriod {
			t.sweep(now)
			swept = now
		}
	}
}

func (t *Table) pollPeriod() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.loops) == 0 {
		return idlePollPeriod
	}
	return pollPeriod
}

// monitor turns the changes of a view into losses.
type monitor struct {
	last   View
	closed map[string]time.Time // when the route to a node last closed
}

func (m *monitor) observe(next View, now time.Time) (losses []loss) {
	last := m.last
	m.last = next
	// A node that is merely silent does not count. Until its route closes, a retry could reach it again.
	for node, route := range last.Routes {
		if next.Routes[node] == route {
			continue
		}
		flapping := now.Sub(m.closed[node]) < flapTime
		m.closed[node] = now
		losses = append(losses, loss{why: lostRoute, stale: true, before: now, due: now, onlyOverdue: flapping})
		if slices.Contains(next.Leaders, node) || next.Term == last.Term && slices.Contains(last.Leaders, node) {
			losses = append(losses, loss{why: lostRoute, leader: true, before: now, due: now.Add(electionWait), onlyOverdue: flapping})
		}
	}
	// A leader rejects its requests when its term ends, but not those that are still on their way to it.
	if next.Term != last.Term && last.Term != 0 {
		losses = append(losses, loss{why: newLeader, leader: true, before: next.Began, due: now})
	}
	if next.Leaderless && !last.Leaderless {
		losses = append(losses, loss{why: leaderless, leader: true, before: now, due: now})
	}
	return losses
}
