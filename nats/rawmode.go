package nats

import (
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/internal/keytracker"
)

// rawMode is the [watchMode] for [WatchOptions.Raw]. It reports losses instead of recovering from them, so its resyncs
// request only the store's revision: the first shows where the watch starts, and later ones whether the store was replaced.
type rawMode struct {
	w              *Watch
	reportedLost   Range // the last loss that was reported for all keys
	lossUnreported bool  // the backlog had no room for a change or a loss
}

func newRawMode(w *Watch) watchMode {
	w.keys = keytracker.New(true)
	w.resync.kind = fetchRevision
	w.sub.bundleSubject = "" // it would lose changes when the bundles stop
	return &rawMode{w: w}
}

func (r *rawMode) lockForEvents() { r.w.mu.Lock() }

func (r *rawMode) handle(e *fanout.Event) {
	w := r.w
	if w.backlog.full() {
		r.lossUnreported = true
		return
	}
	isNew, lost, previous := w.keys.ApplyEvent(e)
	if !isNew {
		w.stats.Repeats++
		return
	}
	if lost != nil && (w.phase == settled || previous > 0) {
		w.stats.Losses++
		w.push(Update{Kind: Lost, Key: e.Key, Range: *lost, Cause: "the previous change of the key did not arrive"})
	}
	w.push(Update{Kind: Changed, Event: e})
	switch {
	case w.keys.CountLive() > w.o.MaxKeys:
		w.endWith(ErrTooManyKeys)
	case w.keys.CountDeleted() > keptDeleted:
		w.keys.ForgetDeleted()
	}
}

// reportLoss queues [Lost] for all keys. If the backlog is full, roomFreed reports a loss later.
func (r *rawMode) reportLoss(lost Range, cause string) {
	if r.w.backlog.full() {
		r.lossUnreported = true
		return
	}
	r.w.push(Update{Kind: Lost, Range: lost, Cause: cause})
}

func (r *rawMode) dropped() {
	r.reportLoss(Range{}, "the client library dropped an event because its buffer was full")
}

func (r *rawMode) suspect(reason resyncReason) {
	w := r.w
	switch {
	case reason.mayPredate && w.phase != settled:
		w.resync.discardReplies() // the watch starts after the loss, with the reply to its next request
	case reason.loss:
		w.stats.Losses++
		if reason.lostRange == (Range{}) || reason.lostRange != r.reportedLost {
			r.reportedLost = reason.lostRange
			r.reportLoss(reason.lostRange, reason.cause)
		}
	}
	w.scheduleResync()
}

func (r *rawMode) resubscribed() {}

func (r *rawMode) restart() {
	r.w.keys = keytracker.New(true)
	r.reportLoss(Range{}, "the store was replaced, or restored from older files")
}

func (r *rawMode) planVerification(uint64, bool) (until uint64, needed bool) { return 0, true }

// The reply contains no changes.
func (r *rawMode) beginReply(resyncTask, uint64)                   {}
func (r *rawMode) track(resyncTask, Change, uint64) (bool, uint64) { return false, 0 }

// finishReply gets revision 0 if the user may not request it. The watch then stays unsettled.
func (r *rawMode) finishReply(t resyncTask, revision uint64, _ int) {
	w := r.w
	if w.phase != settled && revision > 0 {
		w.keys.Settle(revision)
		w.phase = settled
	}
	w.resync.verifyAt = time.Time{}
	w.resyncSucceeded(t)
}

func (r *rawMode) roomFreed() {
	if r.lossUnreported {
		r.lossUnreported = false
		r.w.stats.Losses++
		r.reportLoss(Range{}, "the consumer was too slow")
	}
}

func (r *rawMode) fresh() (revision uint64, ok bool) { return 0, true }
