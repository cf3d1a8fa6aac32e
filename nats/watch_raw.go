package nats

import (
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/chain"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// keptDeleted is how many deleted keys a raw watch remembers, the same as the store.
const keptDeleted = 65_536

// lossDetector handles the events of a [rawWatch]. Where any other watch would ask a node, it reports
// a loss and moves the position past it. Its resyncs request only the store's revision: the first
// shows where the watch starts, and later ones whether the store was replaced. It is guarded by
// Watch.mu.
type lossDetector struct {
	w *Watch

	// The last revision of each key shows which key a loss affects, for any pattern.
	live, deleted map[string]uint64
	floor         uint64 // stands in for the revisions of all other keys, once it is above 0

	reportedLost   Range // the last loss that was reported for all keys
	lossUnreported bool  // the backlog had no room for a change or a loss
	// excused means that the watch has just started, or reported a loss without a range. A gap
	// needs no report until the reply shows where the links continue.
	excused bool
}

func newLossDetector(w *Watch) *lossDetector {
	return &lossDetector{w: w, live: make(map[string]uint64), deleted: make(map[string]uint64), excused: true}
}

// handle passes an event on. last is true if it completes its revision.
func (r *lossDetector) handle(e *fanout.Event, l chain.Link, last bool) {
	w := r.w
	skipped := r.follow(e, l, last)
	previous := max(r.live[e.Key], r.deleted[e.Key])
	switch {
	case e.Revision <= previous:
		w.stats.Repeats++
		return
	case w.backlog.full():
		r.lossUnreported = true
		return
	}
	var lost Range
	if known := max(previous, r.floor); known > 0 && e.PrevRevision > known {
		lost = Range{From: known + 1, To: e.PrevRevision}
	} else if r.live[e.Key] > 0 && e.PrevRevision == 0 { // the store has already forgotten the deletion
		lost = Range{From: previous + 1, To: e.Revision - 1}
	}
	if lost.To > 0 || skipped.To > 0 {
		w.stats.Losses++
	}
	if lost.To > 0 {
		w.push(Update{Kind: Lost, Key: e.Key, Range: lost, Cause: "the previous change of the key did not arrive"})
	}
	if skipped.To > 0 {
		r.reportLoss(skipped, catchup.EventMissing)
	}
	w.push(Update{Kind: Changed, Event: e})
	r.record(e)
}

func (r *lossDetector) record(e *fanout.Event) {
	to, from := r.live, r.deleted
	if e.Op != fanout.Put {
		to, from = from, to
	}
	to[e.Key] = e.Revision
	delete(from, e.Key)
	if len(r.deleted) > keptDeleted {
		clear(r.deleted)
		r.floor = e.Revision
	}
	r.w.limitKeys(len(r.live))
}

// follow moves the position to an event, and returns the range of the changes that it skips, if
// any.
func (r *lossDetector) follow(e *fanout.Event, l chain.Link, last bool) (skipped Range) {
	w := r.w
	switch through := w.skipQuiet(); {
	case e.Revision <= through:
	case r.excused || !l.Known() || w.sub.broad || w.sub.oneKey:
		w.through = e.Revision
		r.excused = r.excused && w.resync.Pending() // otherwise the user may not request the revision
	default:
		forgotten := w.quiet.after < l.After && l.After <= w.quiet.until // the link is only an upper bound
		if l.After > through && !forgotten {
			skipped = Range{From: through + 1, To: l.After}
		}
		if w.through = max(through, l.After); last {
			w.through = e.Revision
		}
	}
	return skipped
}

// reportLoss queues [Lost] for all keys. If the backlog is full, roomFreed reports a loss later.
func (r *lossDetector) reportLoss(lost Range, reason catchup.Reason) {
	if r.w.backlog.full() {
		r.lossUnreported = true
		return
	}
	r.w.push(Update{Kind: Lost, Range: lost, Cause: reason.String()})
}

func (r *lossDetector) suspect(s suspicion) {
	w := r.w
	switch {
	case s.mayPredate && r.floor == 0:
		w.resync.DiscardReplies() // the watch starts after the loss, with the reply to its next request
	case s.loss:
		w.through = max(w.through, s.lostRange.To)
		r.excused = r.excused || s.lostRange == Range{}
		w.stats.Losses++
		if s.lostRange == (Range{}) || s.lostRange != r.reportedLost {
			r.reportedLost = s.lostRange
			r.reportLoss(s.lostRange, s.reason)
		}
	}
	w.scheduleResync(s.reason)
}

func (r *lossDetector) restart() {
	*r = *newLossDetector(r.w)
	r.reportLoss(Range{}, catchup.StoreChanged)
}

// finishReply gets revision 0 if the user may not request it.
func (r *lossDetector) finishReply(revision uint64) {
	if revision == 0 {
		return
	}
	if r.floor == 0 {
		r.floor = revision
	}
	if r.excused {
		r.w.through, r.excused = max(r.w.through, revision), false
	}
	r.w.notifySynced(r.floor)
}

func (r *lossDetector) roomFreed() {
	if r.lossUnreported {
		r.lossUnreported = false
		r.w.stats.Losses++
		r.reportLoss(Range{}, catchup.BacklogFull)
	}
}
