package consensus

import (
	"runtime"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// lateVoter is what a leader logs about a voter that has not responded within the lease.
const lateVoter = "failed to contact"

// leaseGrace keeps an overloaded leader from blaming its followers for its own backlog.
//
// One beacon or event for thousands of clients fills Go's run queue. Responses to heartbeats then wait at its end, whereas
// the lease timer goes first, so Raft would step down just when an election costs the most. Raft has no hook for this, but it
// logs a late voter before it examines the next one, so leaseGrace is a logger that pauses there. Reads do not depend on the
// lease; see [Participant.Prove].
type leaseGrace struct {
	hclog.Logger
	overloaded func() bool
	hasQuorum  func(without raft.ServerID) bool // whether enough other voters have responded recently
	majority   func(has func(raft.ServerID) bool) bool
	responses  *Heartbeats
	limit      time.Duration

	// Used only by Raft's main goroutine.
	gaveUp time.Time                   // when a pause last reached the limit
	down   map[raft.ServerID]time.Time // when Raft last found that a voter had been silent for three leases
}

// withLeaseGrace returns the logger for Raft's configuration. started returns nil until Raft has been created.
func (p *Participant) withLeaseGrace(logger hclog.Logger, started func() *raft.Raft) *leaseGrace {
	hasQuorum := func(without raft.ServerID) bool {
		r := started()
		return r != nil && p.majority(func(id raft.ServerID) bool {
			k, ok := p.Heartbeats.Of(id, r.CurrentTerm())
			return id != without && ok && time.Since(k.Heard) <= p.options.ElectionTimeout/2 // well within the lease
		})
	}
	return &leaseGrace{
		Logger: logger, overloaded: isOverloaded, hasQuorum: hasQuorum, majority: p.majority,
		responses: p.Heartbeats, limit: 2 * p.options.ElectionTimeout, down: make(map[raft.ServerID]time.Time),
	}
}

// lateVoterIn returns the voter that a line of Raft's log reports as late.
//
// WORKAROUND(hashicorp/raft): Raft has no other hook in its lease check. TestOverloadedLeaderKeepsItsLease pins the line.
func lateVoterIn(msg string, args []any) (id raft.ServerID, ok bool) {
	if msg == lateVoter && len(args) >= 2 {
		id, ok = args[1].(raft.ServerID)
	}
	return id, ok
}

// Debug implements [hclog.Logger]. Raft logs a late voter at this level after three leases without a response.
func (g *leaseGrace) Debug(msg string, args ...any) {
	g.Logger.Debug(msg, args...)
	if id, ok := lateVoterIn(msg, args); ok {
		g.down[id] = time.Now()
	}
}

// Warn implements [hclog.Logger].
func (g *leaseGrace) Warn(msg string, args ...any) {
	g.Logger.Warn(msg, args...)
	late, ok := lateVoterIn(msg, args)
	if !ok || time.Since(g.gaveUp) < g.limit { // otherwise a partitioned leader would pause once for each voter
		return
	}
	// Raft has already counted the late voter as missing. If too many others are down, a pause only delays the election.
	mayRespond := func(id raft.ServerID) bool { return id != late && time.Since(g.down[id]) > g.limit }
	if !g.hasQuorum(late) && g.majority(mayRespond) && g.overloaded() {
		g.awaitQuorum(late)
	}
}

func (g *leaseGrace) awaitQuorum(without raft.ServerID) {
	limit := time.After(g.limit)
	for next := g.responses.Next(); !g.hasQuorum(without); next = g.responses.Next() {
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
