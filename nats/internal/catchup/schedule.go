package catchup

import (
	"sync/atomic"
	"time"
)

// need is what a reply has to provide.
type need struct {
	kind   Kind
	leader bool // the leader's current revision, and not just one that the watch has heard of
	urgent bool // the watch is stale until then
}

func (n need) and(other need) need {
	return need{max(n.kind, other.kind), n.leader || other.leader, n.urgent || other.urgent}
}

// Schedule decides when a watch resyncs, and what it requests. The watch's lock guards it.
type Schedule struct {
	asked  need   // of the requests since the last successful one
	wanted need   // what has come up since the last request was sent
	reason Reason // the latest one since then

	verifyAt time.Time // when to verify, unless the position reaches doubted first; zero for never
	doubted  uint64

	queued     bool          // the [Resyncer] has the watch in its queue, or is resyncing it
	paced      atomic.Bool   // the first resync is over, so a pause follows each further one; needs no lock
	generation uint64        // a reply is obsolete unless it was requested in this one
	staleAt    time.Time     // when to report Stale unless a resync succeeds first; zero if none is due
	timeout    time.Duration // from a reason to staleAt
	failure    error         // why the last resync failed
}

// NewSchedule returns the schedule of a watch that needs its initial state, and is stale if a resync
// takes longer than timeout. It counts as queued, so nothing is requested before [Schedule.Dequeue].
func NewSchedule(timeout time.Duration) Schedule {
	return Schedule{wanted: need{kind: FetchList}, queued: true, timeout: timeout}
}

// need returns what no reply has provided yet.
func (s *Schedule) need() need { return s.asked.and(s.wanted) }

// Kind returns what the watch has to request.
func (s *Schedule) Kind() Kind { return s.need().kind }

// Pending reports whether the watch has to catch up. A verification does not count.
func (s *Schedule) Pending() bool { return max(s.asked.kind, s.wanted.kind) > FetchProof }

// NeedsLeader reports whether only the leader's current revision will do.
func (s *Schedule) NeedsLeader() bool { return s.asked.leader || s.wanted.leader }

func (s *Schedule) Urgent() bool   { return s.need().urgent } // the watch is stale until a reply arrives
func (s *Schedule) Reason() Reason { return s.reason }        // the latest since the last request
func (s *Schedule) Queued() bool   { return s.queued }        // the Resyncer has the watch
func (s *Schedule) Failure() error { return s.failure }       // of the last resync

// Deadlines returns when a verification is due, and when a reply is overdue. Zero means never.
func (s *Schedule) Deadlines() (verifyAt, staleAt time.Time) { return s.verifyAt, s.staleAt }

// Request records a reason to resync. Any node that has the newest event can fill a gap before it.
func (s *Schedule) Request(reason Reason) {
	kind := reasons[reason].kind
	s.wanted = s.wanted.and(need{kind: kind, leader: kind != FetchEvents, urgent: reason == ProcessFrozen})
	s.reason = reason
	if reason == StoreChanged {
		s.DiscardReplies()
	}
	s.expectReply()
}

// RequireLeader makes the next request ask for the leader's current revision.
func (s *Schedule) RequireLeader() { s.wanted.leader = true }

// Doubt plans a verification, in case the position does not reach a revision by then.
func (s *Schedule) Doubt(revision uint64, at time.Time) {
	if s.verifyAt.IsZero() || at.Before(s.verifyAt) {
		s.verifyAt, s.doubted = at, revision
	}
}

// DropDoubt cancels that verification if the position has made it unnecessary.
func (s *Schedule) DropDoubt(through uint64) {
	if through >= s.doubted && !s.wanted.leader {
		s.verifyAt = time.Time{}
	}
}

// VerificationDue reports whether the time of that verification has come. A doubt about a specific
// revision waits longer, by grace. Another resync may make it unnecessary.
func (s *Schedule) VerificationDue(now time.Time, grace time.Duration) bool {
	if s.doubted > 0 {
		now = now.Add(-grace)
	}
	return !s.verifyAt.IsZero() && !now.Before(s.verifyAt) && s.Kind() == FetchNothing
}

// Verify makes the next resync at least a verification.
func (s *Schedule) Verify() { s.verifyAt, s.wanted.kind = time.Time{}, max(s.wanted.kind, FetchProof) }

// Begin records that the request for a task is about to be sent. Its reply settles the doubts so far.
// It returns the task with its Reason set, and without Published if the leader has to be asked.
func (s *Schedule) Begin(t Task) Task {
	t.Reason, t.generation = s.reason, s.generation
	if s.NeedsLeader() || s.Urgent() || s.failure != nil {
		t.Published = 0
	}
	s.asked, s.wanted, s.reason, s.verifyAt = s.need(), need{}, NoReason, time.Time{}
	s.expectReply()
	return t
}

// Succeeded records that the reply was applied.
func (s *Schedule) Succeeded() {
	s.asked, s.staleAt, s.failure = need{}, time.Time{}, nil
	if s.Pending() {
		s.expectReply()
	}
}

// Dequeue records the result of a resync. From then on, [Resyncer.Add] accepts the watch again.
func (s *Schedule) Dequeue(failure error) { s.queued, s.failure = false, failure }

// DiscardReplies makes the replies in flight obsolete.
func (s *Schedule) DiscardReplies() { s.generation++ }

// Obsolete reports whether the reply for a task must not be applied.
func (s *Schedule) Obsolete(t Task) bool { return t.generation != s.generation }

// expectReply arranges for the watch to become stale if no resync succeeds in time.
func (s *Schedule) expectReply() {
	if s.staleAt.IsZero() {
		s.staleAt = time.Now().Add(s.timeout)
	}
}

// SetStaleAt moves that time. The zero time cancels it.
func (s *Schedule) SetStaleAt(at time.Time) { s.staleAt = at }

// CheckOverdue reports whether that time has run out. The watch is then stale until a resync succeeds.
func (s *Schedule) CheckOverdue(now time.Time) bool {
	late := !s.staleAt.IsZero() && now.After(s.staleAt)
	s.asked.urgent = s.asked.urgent || late
	return late
}

// Task describes a resync that is due.
type Task struct {
	Kind       Kind
	Reason     Reason // NoReason for a verification or a retry
	generation uint64 // value of Schedule.generation
	First      bool   // the watch has no state yet
	Resumes    bool   // the consumer needs the changes since the position that it started from
	Probe      bool   // the watch only inspects the reply
	Floor      uint64 // the changes after this revision are needed
	Newest     uint64 // highest revision that the watch has seen
	Published  uint64 // if not 0, a node that has this revision and Newest need not ask the leader
}
