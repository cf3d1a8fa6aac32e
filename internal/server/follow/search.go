package follow

import (
	"context"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// maxSearches limits the reads in progress that may need several turns. Thousands of them would take
	// turns until all their clients had left, and each would hold a page meanwhile.
	maxSearches = 32
	// shortSearch is how many events a loop can be behind, and still count as keeping up.
	shortSearch = 1 << 14
)

// places is a semaphore for searches, which serves its waiters in the order of arrival.
//
// A listing or a long catch-up takes a place before its first turn. So a returning fleet waits here, and
// not among the turns, where it would delay the loops that keep up. Those have other places, which they
// need only from their second turn.
type places chan struct{}

// isShort reports whether the next read takes only a few turns.
func (p *poll) isShort() bool {
	from := p.cursor.from
	if from == nil || from.After != "" || from.IsForeign(p.cluster()) {
		_, oneKey := p.cursor.filter.Key()
		return oneKey
	}
	return p.idle || from.Revision >= p.Store.Applied() || p.Store.EventsAfter(from.Revision) <= shortSearch
}

// tryPlace takes a place unless the poll has one, and returns false if none is free.
func (p *poll) tryPlace(among places) bool {
	if p.place == nil {
		select {
		case among <- struct{}{}:
			p.place = among
		default:
		}
	}
	return p.place != nil
}

// awaitPlace waits for a place, or until every request is overdue.
func (p *poll) awaitPlace(among places) {
	p.await(func(ctx context.Context) error {
		if timing.Acquire(ctx, among) {
			p.place = among
		}
		return nil
	})
}

func (p *poll) leavePlace() {
	if p.place != nil {
		<-p.place
		p.place = nil
	}
}
