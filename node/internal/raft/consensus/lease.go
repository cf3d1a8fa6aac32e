package consensus

import (
	"runtime"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// lateVoter is what a leader logs about a voter that has not responded within the lease.
const lateVoter = "failed to contact"

// leaseOf returns the leader's lease, which covers several heartbeats; see [leaderPace].
func leaseOf(electionTimeout time.Duration) time.Duration { return electionTimeout * 9 / 10 }

// leaseGrace keeps an overloaded leader from blaming its followers for its own backlog.
//
// One beacon or event for thousands of clients fills Go's run queue. Responses to heartbeats then
// wait at its end, whereas the lease timer goes first, so Raft would step down just when an
// election costs the most. Raft has no hook for this, but it logs a late voter before it examines
// the next one, so leaseGrace is a logger that pauses there. Reads do not depend on the lease; see
// [Participant.ProveLeadership].
type leaseGrace struct {
	hclog.Logger
	p          *Participant
	started    func() *raft.Raft // returns nil until Raft has been created
	overloaded func() bool
	limit      time.Duration

	// Used only by Raft's main goroutine.
	gaveUp time.Time                   // when a pause last reached the limit
	down   map[raft.ServerID]time.Time // when Raft last found that a voter had been silent for three leases
}

// withLeaseGrace returns the logger for Raft's configuration.
func (p *Participant) withLeaseGrace(logger hclog.Logger, started func() *raft.Raft) *leaseGrace {
	return &leaseGrace{
		Logger: logger, p: p, started: started, overloaded: isOverloaded,
		limit: 2 * p.options.ElectionTimeout, down: make(map[raft.ServerID]time.Time),
	}
}

// lateVoterIn returns the voter that a line of Raft's log reports as late.
//
// WORKAROUND(hashicorp/raft): Raft has no other hook in its lease check.
// TestOverloadedLeaderKeepsItsLease pins the line.
func lateVoterIn(msg string, args []any) (id raft.ServerID, ok bool) {
	if msg == lateVoter && len(args) >= 2 {
		id, ok = args[1].(raft.ServerID)
	}
	return id, ok
}

// Debug implements [hclog.Logger]. Raft logs a late voter at this level after three leases without
// a response.
func (g *leaseGrace) Debug(msg string, args ...any) {
	g.Logger.Debug(msg, args...)
	if late, ok := lateVoterIn(msg, args); ok {
		g.down[late] = time.Now()
		g.pauseAfter(late)
	}
}

// Warn implements [hclog.Logger].
func (g *leaseGrace) Warn(msg string, args ...any) {
	g.Logger.Warn(msg, args...)
	if late, ok := lateVoterIn(msg, args); ok {
		g.pauseAfter(late)
	}
}

// pauseAfter waits for the other voters if that can save the lease. Raft examines the voters in the
// order of its configuration, so it is too late for those that it has already counted as missing.
func (g *leaseGrace) pauseAfter(late raft.ServerID) {
	if g.started() == nil || time.Since(g.gaveUp) < g.limit || g.hasQuorum(late) { // a partitioned leader pauses only once
		return
	}
	servers := g.p.Configuration()
	position := func(id raft.ServerID) int {
		return slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == id })
	}
	mayCount := func(id raft.ServerID) bool {
		if position(id) > position(late) {
			return time.Since(g.down[id]) > g.limit
		}
		return id != late && g.heardWithin(id, leaseOf(g.p.options.ElectionTimeout))
	}
	if g.p.majority(mayCount) && g.overloaded() {
		g.awaitQuorum(late)
	}
}

// hasQuorum reports whether enough other voters have responded, well within the lease.
func (g *leaseGrace) hasQuorum(without raft.ServerID) bool {
	return g.p.majority(func(id raft.ServerID) bool { return id != without && g.heardWithin(id, g.p.options.ElectionTimeout/2) })
}

func (g *leaseGrace) heardWithin(id raft.ServerID, d time.Duration) bool {
	k, ok := g.p.Heartbeats.Of(id, g.started().CurrentTerm())
	return ok && time.Since(k.Heard) <= d
}

func (g *leaseGrace) awaitQuorum(without raft.ServerID) {
	limit := time.After(g.limit)
	for next := g.p.Heartbeats.Next(); !g.hasQuorum(without); next = g.p.Heartbeats.Next() {
		select {
		case <-next:
		case <-limit:
			g.gaveUp = time.Now()
			return
		}
	}
	runtime.Gosched() // Raft records a response just after the transport does
}

// isOverloaded lets all runnable goroutines go first, and reports whether that took long.
func isOverloaded() bool {
	began := time.Now()
	runtime.Gosched()
	return time.Since(began) > 5*time.Millisecond
}
