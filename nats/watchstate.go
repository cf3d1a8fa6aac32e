package nats

import (
	"cmp"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// The functions in this file change the state of a watch and queue updates for its consumer.
// They must not block, because they run on the goroutines of the client library and of the
// leaderMonitor.

// resyncReason is a reason to ask the leader for changes that a watch may have missed.
type resyncReason struct {
	cause     string
	loss      bool  // changes were probably lost, so a raw watch reports a loss
	lostRange Range // revisions of the lost changes, if known
	later     bool  // probably nothing was lost, so the next verification is soon enough
	perhaps   bool  // the loss may be older than the watch, which then knows all of lostRange
}

// receive handles a published event.
func (w *Watch) receive(m *nats.Msg) {
	e, err := w.client.o.Subjects.DecodeEvent(m)
	if err != nil {
		w.client.malformed(err)
		return
	}
	w.lockForEvents()
	defer w.mu.Unlock()
	if w.bundled {
		return
	}
	w.handle(e)
	if w.skipped != nil && inBatch(e, w.skipped.Revision, int(w.skipped.Batch)) {
		w.useBundles() // the next bundle continues after this event
	}
}

// receiveBundle handles several published events.
func (w *Watch) receiveBundle(m *nats.Msg) {
	events := make([]*fanout.Event, 0, 16)
	for e, err := range protocol.DecodeBundle(m) {
		if err != nil {
			w.client.malformed(err)
			return
		}
		events = append(events, e)
	}
	if len(events) == 0 {
		return
	}
	w.lockForEvents()
	defer w.mu.Unlock()
	if !w.bundled {
		// Begin with a bundle whose changes come after what the events have shown, without a gap. Those of earlier
		// ones come as events, too.
		if first := events[0]; first.Batch > 0 || first.Revision > w.newest {
			w.skipped = events[len(events)-1]
			return
		}
		if w.useBundles(); !w.bundled {
			return
		}
	}
	for _, e := range events {
		w.handle(e)
	}
}

// handle handles a published event. The caller must hold w.mu.
func (w *Watch) handle(e *fanout.Event) {
	w.stats.Events++
	w.newest = max(w.newest, e.Revision)
	if w.err != nil || w.overflowed {
		return
	}
	switch {
	case w.gate != nil:
		w.hold(e)
		return
	case w.backlog.full() && w.o.Raw:
		w.lossUnreported = true
		return
	case w.backlog.full():
		w.overflow()
		return
	case !w.o.Raw && w.keys.countLiving()-w.o.MaxKeys > w.o.MaxKeys:
		// Many of these keys may have been deleted by changes that the watch has missed. Only the
		// leader knows how many exist.
		w.scheduleResync()
		return
	}
	isNew, lost, before := w.keys.applyEvent(e)
	if !isNew {
		w.stats.Repeats++
		return
	}
	if lost != nil && (w.settled || w.o.Raw && before.revision > 0) {
		w.stats.Losses++
		if w.o.Raw {
			w.push(Update{Kind: Lost, Key: e.Key, Range: *lost, Cause: "the previous change of the key did not arrive"})
		} else {
			w.scheduleResync()
		}
	}
	w.push(Update{Kind: Changed, Event: e})
	w.keysChanged()
}

// keysChanged is called after events have been queued. The caller must hold w.mu.
func (w *Watch) keysChanged() {
	w.limitKeys()
	if w.kept && time.Until(w.verify) > verifySoon {
		w.verify = time.Now().Add(verifySoon) // the cluster may have enough keys now
	}
}

// push queues an update for the consumer. The caller must hold w.mu. The same applies to all
// functions below, unless their comments say otherwise.
func (w *Watch) push(u Update) {
	w.backlog.push(u)
	wake(w.ready)
}

// overflow is called when the queue has no room for an event. Events are dropped from then on,
// until the consumer has emptied the queue. Then a resync returns the difference. What is in the
// queue remains, and a reply of the leader is queued to its end: otherwise a slow consumer would
// get the first keys again and again, and never the last ones.
func (w *Watch) overflow() {
	w.overflowed = true
	w.settled = false // later events name previous changes that were dropped here; these are not losses
	w.scheduleResync()
}

// notify queues an update about the watch itself. If the queue is full, a raw watch reports a
// loss later, and notifyState repeats the other kinds.
func (w *Watch) notify(u Update) {
	if w.backlog.full() {
		w.lossUnreported = w.lossUnreported || u.Kind == Lost // only raw watches report losses
		return
	}
	switch u.Kind {
	case Synced:
		w.synced = true
	case Stale:
		if w.stale {
			return
		}
		w.stale = true
	case Fresh:
		w.stale = false
	}
	w.push(u)
}

// limitKeys enforces the limits for the number of remembered keys.
func (w *Watch) limitKeys() {
	living, dead := w.keys.countLiving(), len(w.keys.deleted)
	switch {
	case living > w.o.MaxKeys && w.o.Raw, w.keys.existing-w.o.MaxKeys > w.o.MaxKeys:
		w.endWith(ErrTooManyKeys)
	case living > w.o.MaxKeys:
		// Deletions may have been lost, or may arrive after the new keys. A resync will show
		// that.
		if w.done == w.wanted {
			w.scheduleResync()
		}
	case dead <= keptDeleted:
	case w.o.Raw:
		w.keys.forgetDeleted()
	case dead > max(2*keptDeleted, w.o.MaxKeys-living):
		w.keys.forgetDeleted()
		w.listed = false
		w.round++ // replies that are on their way are void now
		w.scheduleResync()
	case w.verify.After(time.Now()):
		w.verify = time.Now()
		w.client.resyncs.add(w)
	}
}

// scheduleResync makes the watch ask for changes.
func (w *Watch) scheduleResync() {
	w.wanted++
	w.expectAnswer()
	w.client.resyncs.add(w)
}

// ask schedules a resync, unless one is due already. It locks w.mu.
func (w *Watch) ask() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.wanted == w.done {
		w.scheduleResync()
	}
}

// expectAnswer makes the watch stale if it has no answer after maxSilence.
func (w *Watch) expectAnswer() {
	if w.late.IsZero() {
		w.late = time.Now().Add(maxSilence)
	}
}

// listAgain makes the next resync a list: changes that the watch lacks are no longer known, or its queue had no room for
// the rest of a shared answer. It locks w.mu.
func (w *Watch) listAgain(full bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.listed = false
	if !full {
		w.scheduleResync()
	} else if !w.overflowed {
		w.overflow()
	}
}

// resyncFor schedules a resync for a reason that the leaderMonitor has found. It locks w.mu.
func (w *Watch) resyncFor(d resyncReason) {
	// Log before w.mu is locked: the logger's handler may be slow, or call the watch.
	w.client.o.Logger.Debug("watch has to resync", "pattern", w.pattern, "cause", d.cause)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.silence = ""
	if d.perhaps && w.settled && w.keys.floor >= d.lostRange.To {
		return
	}
	if d.later {
		w.doubted = true
		if w.verify.IsZero() {
			w.verify = w.client.resyncs.nextVerification()
		}
		return
	}
	if w.o.Raw && d.perhaps && !w.settled {
		w.round++ // the watch begins after the loss, with the answer to its next request
		w.scheduleResync()
		return
	}
	if d.loss {
		w.stats.Losses++
	}
	if w.o.Raw && d.loss && (d.lostRange == Range{} || d.lostRange != w.reportedLost) {
		w.reportedLost = d.lostRange
		w.notify(Update{Kind: Lost, Range: d.lostRange, Cause: d.cause})
	}
	w.scheduleResync()
}

// leaderSilent makes the watch stale because no beacon comes. It locks w.mu.
func (w *Watch) leaderSilent(cause string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.silence = cause
	w.notify(Update{Kind: Stale, Cause: cause})
}

// refuse notes that the broker has ended the subscription to the events, which makes the watch stale. If the cause is
// empty, the broker allows it again, and the next resync makes the watch fresh. It locks w.mu.
func (w *Watch) refuse(cause string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refused = cause; cause != "" {
		w.notifyState()
	}
}

// storeReplaced starts again because a beacon shows another store, of the same cluster as before or of another one. The
// watch may know the other one already. It locks w.mu.
func (w *Watch) storeReplaced(before, cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.silence = ""
	w.cluster = cmp.Or(w.cluster, before)
	switch {
	case cluster != w.cluster:
		w.enter(cluster)
	case cluster == before:
		w.restart()
	}
}

// enter starts again with another cluster.
func (w *Watch) enter(cluster string) {
	if w.o.KeepKeys {
		w.former = cmp.Or(w.former, w.cluster)
	}
	w.cluster = cluster
	w.restart()
}

// restart starts again because another store with its own revisions has replaced the known one.
func (w *Watch) restart() {
	w.newest, w.settled = 0, false
	w.round++
	if w.o.Raw {
		w.keys = newKeyTracker(true)
		w.notify(Update{Kind: Lost, Cause: "the store was replaced, or restored from older files"})
	} else {
		w.keys.restart()
		w.listed = false
	}
	w.gate.restart()
	w.scheduleResync()
}

// check detects events that the client library has dropped, starts verifications that are due, and tells the consumer
// if no resync succeeds. It returns when the next verification or answer is due, or zero. It locks w.mu.
func (w *Watch) check() (next time.Time) {
	_, heard := w.client.monitor.state()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return next
	}
	if heard {
		w.silence = ""
	}
	w.checkDropped()
	if !w.verify.IsZero() && time.Now().After(w.verify) {
		w.client.resyncs.add(w)
	}
	if !w.late.IsZero() && time.Now().After(w.late) && !w.overflowed {
		if w.done == w.wanted {
			w.wanted++ // this was a verification; the watch stays stale until a resync succeeds
		}
		why := w.failure
		if why == nil {
			why = fmt.Errorf("no reply to requests under %q for %v", w.client.o.Subjects.KV, maxSilence)
		}
		w.notify(Update{Kind: Stale, Cause: "cannot resync: " + why.Error()})
	}
	w.notifyState()
	if next = w.verify; next.IsZero() || !w.late.IsZero() && w.late.Before(next) {
		next = w.late
	}
	return next
}

// notifyState queues Synced, Stale or Fresh if the state of the watch has changed.
func (w *Watch) notifyState() {
	if w.err != nil {
		return
	}
	if !w.synced && (w.settled || w.listed) {
		w.notify(Update{Kind: Synced, Revision: w.keys.floor})
	}
	switch {
	case w.silence != "":
		w.notify(Update{Kind: Stale, Cause: w.silence})
	case w.refused != "":
		w.notify(Update{Kind: Stale, Cause: w.refused})
	case w.kept:
		w.notify(Update{Kind: Stale, Cause: "the nodes belong to another cluster that lacks many of the keys; keeping the keys"})
	case w.overflowed:
		w.notify(Update{Kind: Stale, Cause: "the consumer was too slow"})
	case w.stale && (w.settled || w.o.Raw) && w.done == w.wanted:
		u := Update{Kind: Fresh}
		if !w.o.Raw {
			u.Revision = w.keys.floor
		}
		w.notify(u)
	}
}

// roomFreed is called when an update was taken and at least half of the queue is free.
func (w *Watch) roomFreed() {
	if w.awaitsRoom {
		w.awaitsRoom = false
		wake(w.room)
	}
	if w.lossUnreported {
		w.lossUnreported = false
		w.stats.Losses++
		w.notify(Update{Kind: Lost, Cause: "the consumer was too slow"})
	}
	w.notifyState()
}
