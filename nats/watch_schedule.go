package nats

import (
	"sync/atomic"
	"time"
)

// schedule decides when a watch resyncs, and what it requests. A resync is due while one is
// pending, and at verifyAt. Only its methods change it. It is guarded by Watch.mu.
type schedule struct {
	kind     resyncKind  // of the next resync
	wanted   uint64      // number of reasons to resync so far
	done     uint64      // value of wanted that the last resync has satisfied
	mayLack  uint64      // the next reply needs another resync if its revision is lower; see suspicion.upTo
	verifyAt time.Time   // when to verify; zero for never
	urgency  urgency     // of that verification
	queued   bool        // the [resyncer] has the watch in its queue, or is resyncing it
	paced    atomic.Bool // the first resync is over, so a pause follows each further one; needs no lock
	thawed   bool        // the pending resync follows a freeze, and nothing suggests a loss; see [Watch.awaitEvents]

	reason  resyncReason // the latest one
	epoch   uint64       // a reply is obsolete unless it was requested in this epoch
	staleAt time.Time    // when to report Stale unless a resync succeeds first; zero if none is due
	failure error        // why the last resync failed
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

// isRoutine reports whether the next verification needs only the recent changes, and follows no
// failure.
func (s *schedule) isRoutine() bool {
	return s.urgency == routine && s.kind == fetchChanges && s.failure == nil
}

// request records a reason to resync.
func (s *schedule) request(reason resyncReason) {
	s.wanted, s.reason = s.wanted+1, reason
	if resyncReasons[reason].list {
		s.needList()
	}
	if resyncReasons[reason].obsolete {
		s.discardReplies()
	}
	s.expectReply()
}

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

// expectMore restarts that time, because a part of the reply has arrived.
func (s *schedule) expectMore() { s.staleAt = time.Now().Add(maxSilence) }

// expectNothing stops it.
func (s *schedule) expectNothing() { s.staleAt = time.Time{} }

// checkOverdue reports whether it has run out. The watch is then stale until a resync succeeds.
func (s *schedule) checkOverdue() bool {
	late := !s.staleAt.IsZero() && time.Now().After(s.staleAt)
	if late {
		s.urgency = overdue
	}
	return late
}

// noteFreeze tracks whether a freeze is the only suspicion.
func (s *schedule) noteFreeze(latest suspicion) {
	s.thawed = latest.reason == processFrozen || s.thawed && !latest.loss
}

// expectRevision notes that the pending resync is not enough unless it reaches a revision.
func (s *schedule) expectRevision(revision uint64) { s.mayLack = max(s.mayLack, revision) }

// verifyNext sets the time of the next verification, or zero for never.
func (s *schedule) verifyNext(at time.Time) { s.verifyAt = at }

// verifyBy brings the next verification forward, and reports whether it was planned for a later
// time.
func (s *schedule) verifyBy(at time.Time) bool {
	later := s.verifyAt.After(at)
	if later {
		s.verifyAt = at
	}
	return later
}

// requireVerification keeps the next verification from being skipped. If none is planned, next
// provides its time.
func (s *schedule) requireVerification(next func() time.Time) {
	s.urgency = max(s.urgency, required)
	if s.verifyAt.IsZero() {
		s.verifyAt = next()
	}
}

// enqueue reports whether the resyncer has yet to queue the watch, which it then must.
func (s *schedule) enqueue() bool {
	was := s.queued
	s.queued = true
	return !was
}

// dequeue records that the resyncer has finished with the watch.
func (s *schedule) dequeue(err error) { s.queued, s.failure = false, err }

// startPacing reports whether the resync that has just ended was the first. It needs no lock.
func (s *schedule) startPacing() bool { return !s.paced.Swap(true) }

// settle records that the watch has the state at a revision, and reports whether that is as recent
// as expected. With list, the next resync is a list again.
func (s *schedule) settle(revision uint64, list bool) (enough bool) {
	enough, s.mayLack, s.kind = revision >= s.mayLack, 0, fetchChanges
	if list {
		s.needList()
	}
	return enough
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
	wanted       uint64       // value of schedule.wanted that the resync will satisfy
	epoch        uint64       // value of schedule.epoch
	reason       resyncReason // noReason for a verification
	first        bool         // the first resync of the watch
	verification bool         // no resync was pending
	routine      bool         // a verification that needs only the changes up to until, not the leader's revision
	floor        uint64
	until        uint64 // of a verification: events after this revision may still be in flight; otherwise 0
	newest       uint64 // highest revision seen; a reply below it comes from another store

	connection uint64 // number of the connection just before the request was sent
}

// inFlight reports whether a verification has found a change whose event may still arrive.
func (t resyncTask) inFlight(c Change) bool {
	return t.kind != fetchList && t.until > 0 && c.Revision > t.until
}
