package nats

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	// verifySoon is the time between a resync and the next verification. It is a little more
	// than two beacon periods. By then the subscription has reached all brokers, and a beacon
	// covers everything that was published before that.
	verifySoon = 2*protocol.BeaconPeriod + protocol.BeaconPeriod/4

	leastPause  = 50 * time.Millisecond  // between two resyncs of a watch
	failedPause = 500 * time.Millisecond // after a resync that has failed
)

// errVoid ends a resync whose reply can no longer be used, because the store was replaced, deleted
// keys were forgotten, or the watch has ended.
var errVoid = errors.New("nats: the reply is no longer valid")

// resyncTask describes a resync that is due.
type resyncTask struct {
	wanted uint64 // value of Watch.wanted that the resync will satisfy
	round  uint64 // value of Watch.round; in a later round the reply is void
	first  bool   // the first resync of the watch
	list   bool   // request a list, not the changes since floor
	floor  uint64
	until  uint64 // of a verification: events after this revision may still be on their way; otherwise 0
	newest uint64 // highest revision seen; a reply below it comes from another store

	connection uint64 // number of the connection just before the request was sent
}

// inFlight reports whether the event of a change that a verification has found may still arrive.
func (t resyncTask) inFlight(c Change) bool { return t.until > 0 && c.Revision > t.until }

// nextTask returns the next resync, and whether it is due. Published and heard are the state of the
// leaderMonitor. The caller must hold w.mu.
func (w *Watch) nextTask(now time.Time, published uint64, heard bool) (t resyncTask, due bool) {
	t = resyncTask{
		wanted: w.wanted, round: w.round, first: w.done == 0, list: !w.o.Raw && !w.listed,
		floor: w.keys.floor, newest: max(w.newest, w.keys.floor),
	}
	switch {
	case w.resyncsLater():
		return t, false
	case w.wanted != w.done:
		return t, true
	case w.verify.IsZero() || now.Before(w.verify):
		return t, false
	case w.o.Raw:
	case heard && published <= w.keys.floor && len(w.keys.deleted) == 0 && !w.doubted:
		w.verify = w.client.resyncs.nextVerification()
		w.gate.verified()
		return t, false // no need to verify: nothing was published since the last resync
	case heard && len(w.keys.deleted) <= keptDeleted:
		t.until = max(published, w.keys.floor)
	}
	return t, true
}

// resyncsLater reports whether the watch has ended, or has to wait until its consumer has emptied the queue. The
// caller must hold w.mu.
func (w *Watch) resyncsLater() bool { return w.err != nil || w.overflowed && w.backlog.len() > 0 }

// resynced notes the result of a resync. If there is another reason to resync, the watch returns to the queue.
func (w *Watch) resynced(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resyncing, w.failure = false, err
	switch {
	case w.resyncsLater():
	case err != nil || w.wanted != w.done:
		w.client.resyncs.add(w)
	default:
		w.late = time.Time{}
	}
}

// beginResync is nextTask for a request that is about to be sent. If events were dropped because the queue
// was full, that ends now, not earlier, or the queue could fill again before.
func (w *Watch) beginResync(published uint64, heard bool) (t resyncTask, due bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t, due = w.nextTask(time.Now(), published, heard); due {
		w.overflowed = false
		w.expectAnswer()
	}
	return t, due
}

// finishResync records that everything up to revision is known.
func (w *Watch) finishResync(t resyncTask, revision uint64, healed int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stats.CatchUps++
	// After a verification that has found changes, although no bundle has come, the watch returns to the events.
	w.deaf = w.bundled && t.wanted == w.done && healed > 0 && w.stats.Events == w.eventsAtResync
	w.eventsAtResync = w.stats.Events
	if w.round != t.round {
		return
	}
	if w.o.Raw {
		if !w.settled && revision > 0 {
			w.keys.settle(revision)
			w.settled = true
		}
		w.verify = time.Time{}
	} else {
		if !t.first {
			w.stats.Healed += uint64(healed)
		}
		w.listed, w.doubted = !w.kept, false
		w.verify = w.client.resyncs.nextVerification()
		if t.wanted != w.done || healed > 0 {
			w.verify = time.Now().Add(verifySoon + rand.N(protocol.BeaconPeriod/4))
		}
		if !w.keys.settle(revision) {
			w.scheduleResync()
		}
		w.settled = !w.overflowed
		w.checkKeyLimit(revision)
	}
	if w.gate != nil {
		w.replied(t, revision)
		defer w.admit() // after Fresh, which another catch-up would postpone
	}
	w.done, w.failure, w.late = t.wanted, nil, time.Time{}
	if w.done != w.wanted {
		w.late = time.Now().Add(maxSilence)
	}
	w.notifyState()
}

// checkKeyLimit ends the watch if at the given revision it had more keys than its limit. If only
// later changes exceed the limit, it schedules another resync.
func (w *Watch) checkKeyLimit(revision uint64) {
	switch {
	case w.keys.countLiving() <= w.o.MaxKeys, w.kept && w.keys.existing <= w.o.MaxKeys:
	case w.keys.countLivingAt(revision) > w.o.MaxKeys:
		w.endWith(ErrTooManyKeys)
	default:
		w.scheduleResync()
	}
}

// wake sends to a channel with one slot, and does nothing if the slot is taken.
func wake(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// sleep returns after d or when ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
