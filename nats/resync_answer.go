package nats

import (
	"cmp"
	"errors"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// beginAnswer prepares the watch for the changes of an answer, which shows the state of a cluster at a revision. heard is
// the cluster that has sent the last beacon. It returns false if the watch cannot use the answer.
//
// If the revision is lower than the highest that was seen, the store was restored from earlier files. Once the store
// has passed that revision, a restore can no longer be detected like this.
func (w *Watch) beginAnswer(t resyncTask, revision uint64, cluster, heard string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.round != t.round {
		return false
	}
	w.cluster = cmp.Or(w.cluster, heard, cluster)
	if cluster != "" && cluster != w.cluster {
		w.enter(cluster)
		return false
	}
	if revision < t.newest {
		w.restart()
		return false
	}
	if w.gate != nil {
		w.gate.replying = true
	}
	w.keys.existing = 0
	if t.list {
		w.keys.beginList(revision)
	}
	return true
}

// answeredBy returns the id of the cluster that has answered last, or an empty text if no node has named it.
func (w *Watch) answeredBy() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cluster
}

// awaitRoom reports whether half of the queue is free. If not, the channel room tells when that is so.
func (w *Watch) awaitRoom(t resyncTask) (roomy bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.round != t.round {
		return false, errVoid
	}
	w.awaitsRoom, w.late = !w.backlog.roomy(), time.Time{}
	return !w.awaitsRoom, nil
}

// errFull is returned when the queue has no room for a change.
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
		case w.round != t.round || w.err != nil:
			return changes[i:], healed, errVoid
		case w.backlog.full():
			return changes[i:], healed, errFull
		case i == 0:
			w.late = time.Now().Add(maxSilence)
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
			if t.list || !t.inFlight(c) {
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
	case t.list && c.Op == fanout.Delete:
		return w.keys.applyUnlisted(c.Key, revision)
	case t.list:
		return w.keys.applyListed(c, revision)
	case t.inFlight(c) && w.gate == nil:
		// Taking it now would skip the changes before it that are on their way, too. If its event is
		// lost, the next verification finds that. A mirror takes it, because it needs the complete state.
		return false, keyState{}
	}
	return w.keys.applyChange(c)
}

// setEvent fills a zero event with a change. Before is the last known state of the key.
func setEvent(e *fanout.Event, c Change, before keyState) {
	e.Op, e.Key, e.Value, e.Revision, e.Time = c.Op, c.Key, c.Value, c.Revision, c.Time
	if before.revision < c.Revision {
		e.PrevRevision = before.revision
	}
}

// unlisted returns the known keys that the list does not contain, without those that the consumer keeps; see
// [WatchOptions.KeepKeys].
func (w *Watch) unlisted(t resyncTask, revision uint64) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.round != t.round {
		return nil
	}
	// Ignore late events of keys that were deleted again before the list: the deletions may be dropped if
	// the queue is full.
	w.keys.floor = revision
	missing := w.keys.missingFromList(revision)
	before, present := w.kept, w.keys.countLiving()-len(missing)
	if w.kept = w.former != "" && w.former != w.cluster && len(missing) > present; !w.kept {
		w.former = ""
		return missing
	}
	if !before && !w.backlog.full() {
		w.stale = false // it may be, but for another reason
	}
	return nil
}
