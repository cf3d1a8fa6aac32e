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

func (w *Watch) applyChange(t resyncTask, c Change, revision uint64) (isNew bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.round != t.round || w.err != nil:
		return false, errVoid
	case w.backlog.full():
		return false, errFull
	}
	w.late = time.Now().Add(maxSilence)
	if w.gate != nil {
		w.keys.mustReach = max(w.keys.mustReach, revision) // a resumed list may continue at a later revision
	}
	var before keyState
	switch {
	case t.list && c.Op == fanout.Delete:
		isNew, before = w.keys.applyUnlisted(c.Key, revision)
	case t.list:
		isNew, before = w.keys.applyListed(c, revision)
	case t.inFlight(c) && w.gate == nil:
		// Taking it now would skip the changes before it that are on their way, too. If its event is
		// lost, the next verification finds that. A mirror takes it, because it needs the complete state.
	default:
		isNew, before = w.keys.applyChange(c)
	}
	if isNew {
		w.push(Update{Kind: Changed, Event: eventOf(c, before), Asked: true})
	}
	w.limitKeys()
	return isNew, nil
}

// eventOf returns a change as an event. Before is the last known state of the key.
func eventOf(c Change, before keyState) *fanout.Event {
	e := &fanout.Event{Op: c.Op, Key: c.Key, Value: c.Value, Revision: c.Revision, Time: c.Time}
	if before.revision < c.Revision {
		e.PrevRevision = before.revision
	}
	return e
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
