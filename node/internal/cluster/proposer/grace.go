package proposer

import (
	"slices"
	"time"
)

const (
	stallPoll = 100 * time.Millisecond // the longest sleep of [Term.Expire] while a key has a TTL
	minStall  = 400 * time.Millisecond // a lock with the shortest TTL, a second, survives any shorter one

	minGrace       = 3 * time.Second  // time to reconnect, even for a key that was about to expire
	maxGrace       = 30 * time.Second // the longest that one stall postpones expiry
	inheritedGrace = 5 * time.Second  // for a stall that this term did not observe
	maxPostponed   = 2 * maxGrace     // for any series of stalls
)

// grace postpones expiry after a stall: a time in which the cluster's clock ran, but no renewal could
// commit, because the process was paused or its disk hung. The clock itself must keep running, because
// the deadlines of writes rely on it.
//
// A key gets back the TTL that it had left when the stall began, as it would after a crash, but never
// more than the stall has lasted. An entry in the log removes whichever keys are due, so all of them
// wait for the one that deserves the most. Renewed keys are no longer due, and delay nothing.
//
// Only the goroutine of [Term.Expire] uses it.
type grace struct {
	seen     time.Time     // the previous call of observe; zero if no key had a TTL then
	seenTime time.Duration // the cluster's time then
	running  time.Duration // total time outside stalls, in which grace periods are measured
	noneDue  time.Duration // the value of running when no key was last due
	stalls   []stall       // those whose grace period may not have ended
}

type stall struct {
	from  time.Duration // cluster time; a key that was due by then owes it nothing
	ended time.Duration // the value of [grace.running]
	limit time.Duration // of its grace period
}

// observe takes the first deadline, or 0, and the cluster's time. While there is a deadline, a long
// gap between two calls is a stall.
func (g *grace) observe(first, now time.Duration) {
	seen := time.Now()
	switch gap := seen.Sub(g.seen); {
	case first == 0:
		*g = grace{}
		return
	case g.seen.IsZero():
		if now-first >= minStall { // an earlier leader has stalled, or the put of the first key
			g.stalls = append(g.stalls, stall{from: first - inheritedGrace, limit: inheritedGrace})
		}
	case gap < minStall:
		g.running += gap
	default:
		g.running += stallPoll // so that grace periods end even if every gap is a stall
		g.stalls = append(g.stalls, stall{g.seenTime, g.running, min(gap, maxGrace)})
	}
	g.seen, g.seenTime = seen, now
	if first > now {
		g.noneDue = g.running
	}
	g.stalls = slices.DeleteFunc(g.stalls, func(s stall) bool { return g.running-s.ended >= s.limit })
}

// postpones reports whether the keys that are due must stay, given the latest of their deadlines.
func (g *grace) postpones(lastDue time.Duration) bool {
	return g.running-g.noneDue < maxPostponed && slices.ContainsFunc(g.stalls, func(s stall) bool {
		return lastDue > s.from && g.running-s.ended < max(lastDue-s.from, minGrace)
	})
}
