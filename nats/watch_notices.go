package nats

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// This file is the way from a watch to its consumer: the backlog, and the notices that accompany
// the changes. The caller of each function must hold Watch.mu, unless its comment says that it
// locks it.

// maxWait is how long a change may wait in the backlog before the consumer counts as out of date.
const maxWait = 3 * time.Second

// consumer is what [Watch.Next] has returned.
type consumer struct {
	at    clusterid.Position // of the last complete state, with the whole ID of its cluster
	stale string             // the cause of the last Stale, until Fresh

	// A coarse clock, so that no update has to read the real one.
	began time.Time
	clock time.Duration
}

func (c *consumer) tick(now time.Time) { c.clock = now.Sub(c.began) }

// progress makes a watch report its position without a change, as [private.ProgressUpdate].
type progress struct {
	period     time.Duration // between the reports that no reply has caused; 0 for no reports at all
	next       time.Time
	unreported bool
}

// pushRevision queues the changes of a revision, and does not keep the slice. A mirror applies them
// together anyway, so it gets a large batch as one update.
func (w *Watch) pushRevision(events []*fanout.Event, asked bool) {
	if last := len(events) - 1; w.kind == mirrorWatch && last >= blockSize {
		w.push(Update{Kind: Changed, Event: events[last], Asked: asked}, slices.Clone(events[:last])...)
		return
	}
	for _, e := range events {
		w.push(Update{Kind: Changed, Event: e, Asked: asked})
	}
}

// push queues an update for the consumer, with the changes that precede its event, if any.
func (w *Watch) push(u Update, earlier ...*fanout.Event) {
	w.backlog.push(u, earlier...)
	if w.phase == synced && u.Kind == Changed {
		w.backlog.newest().lateAt = w.consumer.clock + maxWait
	}
	timing.Wake(w.ready)
}

// markPosition records that the queued updates lead to the state at the position.
func (w *Watch) markPosition() {
	at := clusterid.Position{Revision: w.through, Cluster: w.cluster}
	if w.start != nil {
		at.Cluster = cmp.Or(at.Cluster, w.start.Cluster)
	}
	if w.backlog.len() > 0 {
		w.backlog.newest().at = at
	} else {
		w.consumer.at = at
	}
}

// take returns the next update, or false if there is none. It locks w.mu.
func (w *Watch) take() (u queuedUpdate, ok bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := &w.consumer
	for w.backlog.len() > 0 {
		if c.stale == "" && w.consumerIsLate() {
			c.stale = catchup.BacklogFull.String()
			w.queuedStale = cmp.Or(w.queuedStale, c.stale) // Fresh then joins the end of the backlog
			return queuedUpdate{Update: Update{Kind: Stale, Cause: c.stale}}, true, nil
		}
		if u, _ = w.backlog.pop(); u.Kind == Fresh && w.consumerIsLate() {
			u.Update = Update{Kind: Stale, Cause: cmp.Or(c.stale, catchup.BacklogFull.String())}
			w.queuedStale = cmp.Or(w.queuedStale, u.Cause)
		}
		if w.backlog.halfEmpty() {
			w.roomFreed()
		}
		if w.flow() == dropping && w.backlog.len() == 0 {
			w.queueResync()
		}
		if c.note(&u) {
			return u, true, nil
		}
	}
	return queuedUpdate{}, false, w.err
}

// note records an update, and reports whether it is news to the consumer.
func (c *consumer) note(u *queuedUpdate) (news bool) {
	if u.at != (clusterid.Position{}) {
		c.at = u.at
	}
	if u.Kind != Stale && u.Kind != Fresh {
		return true
	}
	news, c.stale = u.Cause != c.stale, u.Cause
	return news
}

// consumerIsLate reports whether the next update is a change that has waited too long.
func (w *Watch) consumerIsLate() bool {
	return w.backlog.len() > 0 && w.backlog.oldest().lateAt > 0 && w.consumer.clock >= w.backlog.oldest().lateAt
}

// overflow is called when the backlog has no room for an event. Events are dropped until the
// consumer has emptied the backlog, and then a resync returns the difference. Queued updates are
// kept, and a reply is queued to its end. Otherwise a slow consumer would get the first keys over
// and over, and never the last ones.
func (w *Watch) overflow() {
	w.overflowed = true
	w.scheduleResync(catchup.BacklogFull)
}

// roomFreed is called when the consumer has taken an update and the backlog is at most half full.
func (w *Watch) roomFreed() {
	if w.room != nil {
		close(w.room)
		w.room = nil
	}
	if w.kind == rawWatch {
		w.losses.roomFreed()
	}
	w.notifyState()
}

// notifySynced queues Synced, unless it has done that before.
func (w *Watch) notifySynced(revision uint64) {
	if w.phase != synced {
		w.phase = synced
		w.push(Update{Kind: Synced, Revision: revision})
	}
}

// notifyStale queues Stale, unless the watch is stale already.
func (w *Watch) notifyStale(cause string) {
	if w.queuedStale == "" {
		w.notifyCause(cause)
	}
}

// notifyCause queues Stale, even to replace an earlier cause. If the backlog is full, a later check
// tries again.
func (w *Watch) notifyCause(cause string) {
	if cause != w.queuedStale && !w.backlog.full() {
		w.queuedStale = cause
		w.push(Update{Kind: Stale, Cause: cause})
	}
}

// notifyState queues Stale or Fresh if the state of the watch has changed.
func (w *Watch) notifyState() {
	switch cause := w.staleCause(); {
	case w.err != nil:
	case cause != "":
		w.notifyStale(cause)
	case w.queuedStale != "" && w.flow() == delivering && !w.resync.Urgent() && !w.backlog.full():
		u := Update{Kind: Fresh}
		if w.kind != rawWatch {
			u.Revision = w.through
		}
		w.queuedStale = ""
		w.push(u)
	}
}

// notifyProgress reports the position if that is due.
func (w *Watch) notifyProgress(now time.Time) {
	if p := &w.progress; p.period > 0 && p.unreported && !now.Before(p.next) && w.flow() == delivering && !w.backlog.full() {
		p.next = now.Add(p.period)
		w.pushProgress()
	}
}

// pushProgress queues a progress update. It merges consecutive ones, so that they do not pile up
// while the consumer is blocked.
func (w *Watch) pushProgress() {
	if w.backlog.len() == 0 || w.backlog.newest().Kind != private.ProgressUpdate {
		w.push(Update{Kind: private.ProgressUpdate})
	}
	w.backlog.newest().Revision, w.progress.unreported = w.through, false
	w.markPosition()
}

// reportOverdue reports Stale because no resync succeeds. A stale watch keeps its first cause,
// unless a value is too large: that outlasts an outage, and somebody has to learn the key.
func (w *Watch) reportOverdue() {
	failure := w.resync.Failure()
	if w.queuedStale != "" && !errors.Is(failure, ErrTooLarge) {
		return
	}
	if failure == nil {
		failure = fmt.Errorf("no reply to requests under %q, or only a part, for %v", w.client.o.Subjects.KV, maxSilence)
	}
	w.notifyCause("cannot resync: " + failure.Error())
}

// checkDropped reacts to messages that nats.go has dropped, and reports whether there were any.
func (w *Watch) checkDropped() bool {
	if !w.sub.feed.pollDropped() {
		return false
	}
	w.stats.Losses++
	if w.kind == rawWatch {
		w.losses.reportLoss(Range{}, catchup.MessageDropped)
	} else {
		w.scheduleResync(catchup.MessageDropped)
	}
	return true
}

// leaderSilent marks the watch stale because beacons have stopped. It locks w.mu.
func (w *Watch) leaderSilent(cause string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.silence = cause
	w.notifyStale(cause)
}

// setRevoked marks the watch stale because the NATS server revoked its event subscription. An empty
// cause means that the subscription is back, and the next resync makes the watch fresh. It locks
// w.mu.
func (w *Watch) setRevoked(cause string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.revoked = cause
	if cause != "" {
		w.notifyState()
	}
}
