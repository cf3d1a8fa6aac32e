package nats

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// TestVerificationCoversEventsAheadOfTheBeacon: events can be newer than the last beacon. A
// follower that replied from the beacon's revision would look like a replaced store, so a shared
// request requires the newest revision of any of its watches.
func TestVerificationCoversEventsAheadOfTheBeacon(t *testing.T) {
	t.Parallel()
	const listed, published = 10, 20
	var group resyncGroup
	for _, seen := range []uint64{15, 30, 25} {
		w := newTestWatch(t, 10)
		list, _ := w.due()
		w.beginReply(list, listed, "c", "c")
		w.finishResync(list, listed, 0)
		w.sub.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: "k", Revision: seen, Time: time.Now()}))
		w.resync.verifyAt = time.Now()
		task, due := w.beginResync(published, true)
		if !due {
			t.Fatalf("no verification is due for the watch at revision %d", seen)
		}
		group.members = append(group.members, &member{w: w, task: task})
	}
	least := group.minRevision(published)
	if least != 30 {
		t.Errorf("minRevision(%d) = %d, want 30", published, least)
	}
	for _, p := range group.members {
		if !p.w.beginReply(p.task, least, "c", "c") {
			t.Errorf("the watch at revision %d takes a reply at revision %d for a replaced store", p.task.newest, least)
		}
	}
}

// TestMirrorVerifiesOnlyWhatLinksLeaveOpen: it requests nothing while linked events arrive, and
// then only what may follow them.
func TestMirrorVerifiesOnlyWhatLinksLeaveOpen(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		pattern, links string
		postponed      bool
		floor          uint64
	}{
		{"a.>", "10 10", true, 11},
		{"a.>", "", false, 10},
		{"*.b", "10 10", false, 10},
	} {
		w := linkedWatch(t, c.pattern, newMirrorMode)
		w.deliver(fanout.Event{Key: "a.b", Revision: 11}, c.links)
		verify := func() (resyncTask, bool) {
			w.resync.verifyNext(time.Now())
			return w.beginResync(20, true)
		}
		if _, due := verify(); due == c.postponed {
			t.Errorf("after an event with the links %q, the mirror of %s verifies: %v", c.links, c.pattern, due)
		}
		m := w.mode.(unconnectedMirror)
		m.linkedAt = m.linkedAt.Add(-lateBeaconTimeout)
		if task, due := verify(); !due || task.floor != c.floor {
			t.Errorf("without further events, the mirror of %s verifies: %v, from %d; want true and %d", c.pattern, due, task.floor, c.floor)
		}
	}
}

// TestPostponedVerificationAdvancesTheMirror: beacons show that no key has changed since the last
// event, so no request will follow.
func TestPostponedVerificationAdvancesTheMirror(t *testing.T) {
	t.Parallel()
	w := linkedWatch(t, "a.>", newMirrorMode)
	w.deliver(fanout.Event{Key: "a.b", Revision: 11}, "10 10")
	w.quiet.after, w.quiet.until = 11, 20
	for range 2 {
		w.resync.verifyNext(time.Now())
		if _, due := w.beginResync(20, true); due {
			t.Fatal("the mirror verifies although it has every change")
		}
	}
	if revision := w.backlog.newest().Revision; revision != 20 {
		t.Errorf("the mirror is at revision %d, want 20", revision)
	}
}

// TestMirrorDoesNotVerifyWhileItHoldsEvents: the rest of the batch is still on its way.
func TestMirrorDoesNotVerifyWhileItHoldsEvents(t *testing.T) {
	t.Parallel()
	w := linkedWatch(t, "a.>", newMirrorMode)
	w.deliver(fanout.Event{Key: "a.b", Revision: 11, BatchSize: 2 * MaxOperations}, "10 10")
	w.mu.Lock()
	w.resync.verifyNext(time.Now())
	w.mu.Unlock()
	if task, due := w.beginResync(20, true); due && task.verification {
		t.Error("the mirror verifies in the middle of a batch")
	}
}
