package nats

import (
	"sync/atomic"
	"time"
)

// schedule decides when a watch resyncs, and what it requests. A resync is due while one is pending, and at verifyAt.
// It is guarded by Watch.mu.
type schedule struct {
	kind     resyncKind  // of the next resync
	wanted   uint64      // number of reasons to resync so far
	done     uint64      // value of wanted that the last resync has satisfied
	mayLack  uint64      // the next reply needs another resync if its revision is lower; see resyncReason.upTo
	verifyAt time.Time   // when to verify; zero for never
	urgency  urgency     // of that verification
	queued   bool        // the [resyncer] has the watch in its queue, or is resyncing it
	paced    atomic.Bool // the first resync is over, so a pause follows each further one; needs no lock
	thawed   bool        // the pending resync follows a freeze, and nothing suggests a loss; see [Watch.awaitEvents]

	epoch   uint64    // a reply is obsolete unless it was requested in this epoch
	staleAt time.Time // when to report Stale unless a resync succeeds first; zero if none is due
	failure error     // why the last resync failed
}

// resyncKind is what a resync requests.
type resyncKind uint8

const (
	fetchList     resyncKind = iota // all keys
	fetchChanges                    // the changes since keys.Floor, which are enough after a complete list
	fetchRevision                   // only the store's revision; a raw watch never requests anything else
)

// urgency is how much a watch needs its next verification. It only rises until a resync succeeds.
type urgency uint8

const (
	routine  urgency = iota // skipped if beacons show that no key of the watch has changed
	required                // needed whatever beacons show, and only the leader's revision will do
	overdue                 // staleAt has passed, so the watch is stale until a resync succeeds
)

// pending reports whether there is a reason to resync that no reply has satisfied yet.
func (s *schedule) pending() bool { return s.wanted != s.done }

// needList makes the next resync a list instead of the changes.
func (s *schedule) needList() {
	if s.kind == fetchChanges {
		s.kind = fetchList
	}
}

// discardReplies makes the replies in flight obsolete.
func (s *schedule) discardReplies() { s.epoch++ }

// obsolete reports whether the reply for a task must not be applied.
func (s *schedule) obsolete(t resyncTask) bool { return t.epoch != s.epoch }

// expectReply arranges for the watch to become stale if no reply arrives within maxSilence.
func (s *schedule) expectReply() {
	if s.staleAt.IsZero() {
		s.staleAt = time.Now().Add(maxSilence)
	}
}

// succeeded records that the reply for a task was applied.
func (s *schedule) succeeded(t resyncTask) {
	s.done, s.urgency, s.staleAt, s.failure = t.wanted, routine, time.Time{}, nil
	s.thawed = s.thawed && s.pending()
	if s.pending() {
		s.expectReply()
	}
}

// resyncTask describes a resync that is due.
type resyncTask struct {
	kind         resyncKind
	wanted       uint64 // value of schedule.wanted that the resync will satisfy
	epoch        uint64 // value of schedule.epoch
	first        bool   // the first resync of the watch
	verification bool   // no resync was pending
	routine      bool   // a verification that needs only the changes up to until, not the leader's revision
	floor        uint64
	until        uint64 // of a verification: events after this revision may still be in flight; otherwise 0
	newest       uint64 // highest revision seen; a reply below it comes from another store

	connection uint64 // number of the connection just before the request was sent
}

// inFlight reports whether a verification has found a change whose event may still arrive.
func (t resyncTask) inFlight(c Change) bool {
	return t.kind != fetchList && t.until > 0 && c.Revision > t.until
}
