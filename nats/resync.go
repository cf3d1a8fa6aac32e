package nats

import (
	"cmp"
	"errors"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	// verifySoon is the delay from a resync to the next verification, a little over two beacon periods. By then the
	// subscription has reached all NATS servers, and a beacon covers everything that was published before it did.
	verifySoon = 2*protocol.BeaconPeriod + protocol.BeaconPeriod/4

	minResyncPause    = 50 * time.Millisecond  // between two resyncs of a watch
	failedResyncPause = 500 * time.Millisecond // after a resync that has failed
)

// errObsolete ends a resync whose reply is useless, because the store was replaced, deleted keys were forgotten, or
// the watch has ended.
var errObsolete = errors.New("nats: the reply is no longer valid")

// Replies that a watch cannot use, so it retries.
var (
	// The known cluster's leader still sends beacons, so two clusters share the subjects.
	errOtherCluster = errors.New("nats: another cluster with the same subjects replied")
	// Only the next beacon can tell which cluster this is.
	errUnknownCluster = errors.New("nats: a node running an older version replied, and no beacon from its leader has arrived yet")
)

// The methods in this file decide when a watch resyncs, and apply the reply; [resyncer] sends the requests. They must
// not block, because they run on the goroutines of nats.go and the leaderMonitor.

// resyncReason is a reason to request the changes that a watch may have missed.
type resyncReason struct {
	cause      string
	loss       bool  // changes were probably lost, so a raw watch reports a loss
	lostRange  Range // revisions of the lost changes, if known
	canWait    bool  // probably nothing was lost, so the next verification is soon enough
	mayPredate bool  // the loss may be older than the watch, which then knows all of lostRange
}

// scheduleResync queues a resync. The caller must hold w.mu.
func (w *Watch) scheduleResync() {
	w.resync.wanted++
	w.resync.expectReply()
	w.client.resyncer.add(w)
}

// requestResync schedules a resync unless one is already due. It locks w.mu.
func (w *Watch) requestResync() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.resync.pending() {
		w.scheduleResync()
	}
}

// listAgain makes the next resync a list, because the missing changes are gone, or because the backlog had no room
// for the rest of a shared reply. It locks w.mu.
func (w *Watch) listAgain(full bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resync.needList()
	if !full {
		w.scheduleResync()
	} else if w.phase != overflowed {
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
	if d.mayPredate && w.phase == settled && w.keys.floor >= d.lostRange.To {
		return
	}
	if d.canWait {
		w.resync.urgency = max(w.resync.urgency, required)
		if w.resync.verifyAt.IsZero() {
			w.resync.verifyAt = w.client.resyncer.nextVerification()
		}
		return
	}
	if w.o.Raw && d.mayPredate && w.phase != settled {
		w.resync.discardReplies() // the watch starts after the loss, with the reply to its next request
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

// nextTask returns the next resync and whether it is due. published and heard come from [leaderMonitor.state]. The
// caller must hold w.mu.
func (w *Watch) nextTask(now time.Time, published uint64, heard bool) (t resyncTask, due bool) {
	t = resyncTask{
		kind: w.resync.kind, wanted: w.resync.wanted, epoch: w.resync.epoch, first: w.resync.done == 0, verification: !w.resync.pending(),
		floor: w.keys.floor, newest: max(w.origin.newest, w.keys.floor),
	}
	switch {
	case w.resyncBlocked():
		return t, false
	case w.resync.pending():
		return t, true
	case w.resync.verifyAt.IsZero() || now.Before(w.resync.verifyAt):
		return t, false
	case w.o.Raw:
	case heard && published <= w.keys.floor && len(w.keys.deleted) == 0 && w.resync.urgency == routine:
		w.resync.verifyAt = w.client.resyncer.nextVerification()
		w.gate.verified()
		return t, false // no need to verify: nothing was published since the last resync
	case heard && len(w.keys.deleted) <= keptDeleted && w.resync.urgency != overdue:
		t.until = max(published, w.keys.floor)
	}
	return t, true
}

// resyncBlocked reports whether the watch has ended, or must wait for its consumer to empty the backlog. The caller
// must hold w.mu.
func (w *Watch) resyncBlocked() bool {
	return w.err != nil || w.phase == overflowed && w.backlog.len() > 0
}

// beginResync is nextTask for a request that is about to be sent. After an overflow, events are accepted again from
// here on. Any earlier, and the backlog could fill up again before the request.
func (w *Watch) beginResync(published uint64, heard bool) (t resyncTask, due bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	t, due = w.nextTask(time.Now(), published, heard)
	if !due {
		return t, false
	}
	if w.phase == overflowed {
		w.phase = unsettled
	}
	w.resync.expectReply()
	return t, true
}

// beginReply prepares the watch for a reply with the state of a cluster at a revision. heard is the cluster of the
// last beacon. It returns false if the watch cannot use the reply.
//
// If the revision is lower than the highest that was seen, the store was restored from earlier files. Once the store
// has passed that revision, a restore can no longer be detected like this.
func (w *Watch) beginReply(t resyncTask, revision uint64, cluster, heard string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.resync.obsolete(t) {
		return false
	}
	w.origin.cluster = cmp.Or(w.origin.cluster, heard, cluster)
	if cluster != "" && cluster != w.origin.cluster {
		w.switchCluster(cluster)
		return false
	}
	w.origin.report()
	if revision < t.newest {
		w.restart()
		return false
	}
	if w.gate != nil {
		w.gate.replying = true
	}
	w.keys.existing = 0
	if t.kind == fetchList {
		w.keys.beginList(revision)
	}
	return true
}

// awaitRoom returns a channel that is closed when the backlog is at most half full, or nil if it already is.
func (w *Watch) awaitRoom(t resyncTask) (room <-chan struct{}, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.resync.obsolete(t) {
		return nil, errObsolete
	}
	w.resync.staleAt = time.Time{}
	if w.backlog.halfEmpty() {
		return nil, nil
	}
	w.room = make(chan struct{})
	return w.room, nil
}

// errFull means that the backlog has no room for a change.
var errFull = errors.New("nats: the backlog is full")

// applyChanges applies changes from the state at a revision, and counts those that the watch had missed. If it stops
// with an error, it returns the changes that are left.
func (w *Watch) applyChanges(t resyncTask, changes []Change, revision uint64) (rest []Change, healed int, err error) {
	// The initial state takes one allocation for many events; see also Changes.shareValues.
	var events []fanout.Event
	if t.first {
		events = make([]fanout.Event, len(changes))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, c := range changes {
		switch {
		case w.resync.obsolete(t) || w.err != nil:
			return changes[i:], healed, errObsolete
		case w.backlog.full():
			return changes[i:], healed, errFull
		case i == 0:
			w.resync.staleAt = time.Now().Add(maxSilence)
		}
		if isNew, before := w.track(t, c, revision); isNew {
			var e *fanout.Event
			if events != nil {
				e = &events[i]
			} else {
				e = new(fanout.Event)
			}
			setEvent(e, c, before)
			w.push(Update{Kind: Changed, Event: e, Asked: true})
			if !t.inFlight(c) {
				healed++
			}
		}
		w.limitKeys()
	}
	return nil, healed, nil
}

// track passes a change to the keyTracker, and reports whether the consumer gets it. The caller must hold w.mu.
func (w *Watch) track(t resyncTask, c Change, revision uint64) (isNew bool, before keyState) {
	if w.gate != nil {
		w.keys.mustReach = max(w.keys.mustReach, revision) // a resumed list may continue at a later revision
	}
	switch {
	case t.kind == fetchList && c.Op == fanout.Delete:
		return w.keys.applyUnlisted(c.Key, revision)
	case t.kind == fetchList:
		return w.keys.applyListed(c, revision)
	case t.inFlight(c) && w.gate == nil:
		// Applying it now would skip earlier changes that are also in flight. If its event is lost, the next
		// verification finds it. A mirror applies it anyway, because it needs the complete state.
		return false, keyState{}
	}
	return w.keys.applyChange(c)
}

// setEvent fills a zero event with a change. before is the last known state of the key.
func setEvent(e *fanout.Event, c Change, before keyState) {
	e.Op, e.Key, e.Value, e.Revision, e.Time = c.Op, c.Key, c.Value, c.Revision, c.Time
	if before.revision < c.Revision {
		e.PrevRevision = before.revision
	}
}

// unlisted returns the known keys that are missing from the list, unless their deletion is withheld; see
// [WatchOptions.KeepKeys].
func (w *Watch) unlisted(t resyncTask, revision uint64) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.resync.obsolete(t) {
		return nil
	}
	// Ignore late events for keys that were deleted again before the list, because those deletions may be dropped if
	// the backlog is full.
	w.keys.floor = revision
	missing := w.keys.missingFromList(revision)
	keptBefore := w.origin.keepsKeys
	w.origin.judgeList(len(missing), w.keys.countLive()-len(missing))
	if !w.origin.keepsKeys {
		return missing
	}
	if !keptBefore && !w.backlog.full() {
		w.stale = false // report Stale again, with the new cause
	}
	return nil
}

// finishResync records that everything up to revision is known.
func (w *Watch) finishResync(t resyncTask, revision uint64, healed int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stats.CatchUps++
	w.sub.checkBundles(t.verification && healed > 0)
	if w.resync.obsolete(t) {
		return
	}
	if w.o.Raw {
		if w.phase != settled && revision > 0 {
			w.keys.settle(revision)
			w.phase = settled
		}
		w.resync.verifyAt = time.Time{}
	} else {
		if !t.first {
			w.stats.Healed += uint64(healed)
		}
		w.resync.kind = fetchChanges
		if w.origin.keepsKeys {
			w.resync.needList() // only a list shows when the cluster has enough keys
		}
		w.resync.verifyAt = w.client.resyncer.nextVerification()
		if !t.verification || healed > 0 {
			spread := min(w.client.congestion.slack(), w.client.o.Verify) // others may still be starting
			w.resync.verifyAt = time.Now().Add(verifySoon + jitter(protocol.BeaconPeriod/4+spread))
		}
		if !w.keys.settle(revision) {
			w.scheduleResync()
		}
		if w.phase == unsettled {
			w.phase = settled
		}
		w.checkKeyLimit(revision)
	}
	if w.gate != nil {
		w.replied(t, revision)
		defer w.admit() // after Fresh, which another catch-up would postpone
	}
	w.resync.succeeded(t)
	w.notifyState()
}

// checkKeyLimit ends the watch if at the given revision it had more keys than its limit. If only
// later changes exceed the limit, it schedules another resync.
func (w *Watch) checkKeyLimit(revision uint64) {
	switch {
	case w.keys.countLive() <= w.o.MaxKeys, w.origin.keepsKeys && w.keys.existing <= w.o.MaxKeys:
	case w.keys.countLiveAt(revision) > w.o.MaxKeys:
		w.endWith(ErrTooManyKeys)
	default:
		w.scheduleResync()
	}
}

// resynced records the result of a resync, and queues the watch again if another one is needed.
func (w *Watch) resynced(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resync.queued, w.resync.failure = false, err
	switch {
	case w.resyncBlocked():
	case err != nil || w.resync.pending():
		w.client.resyncer.add(w)
	default:
		w.resync.staleAt = time.Time{}
	}
}
