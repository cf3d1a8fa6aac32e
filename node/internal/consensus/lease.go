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
	responses  *Heartbeats
	limit      time.Duration
	gaveUp     time.Time // when a pause last reached the limit; used only by Raft's main goroutine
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
		Logger: logger, overloaded: isOverloaded, hasQuorum: hasQuorum, responses: p.Heartbeats, limit: 2 * p.options.ElectionTimeout,
	}
}

// Warn implements [hclog.Logger]. Raft warns only during the first three leases without a response, so a voter that stays
// down causes no further pauses.
func (g *leaseGrace) Warn(msg string, args ...any) {
	g.Logger.Warn(msg, args...)
	if msg != lateVoter || len(args) < 2 {
		return
	}
	if time.Since(g.gaveUp) < g.limit {
		return // otherwise a partitioned leader would pause once for each voter
	}
	if late, ok := args[1].(raft.ServerID); ok && !g.hasQuorum(late) && g.overloaded() {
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
