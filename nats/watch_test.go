package nats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// newTestWatch returns a watch without a connection or goroutine. The test does what these would
// do.
func newTestWatch(t testing.TB, room int) *Watch {
	t.Helper()
	o := ClientOptions{Logger: slog.New(slog.DiscardHandler), Verify: time.Hour}
	if err := o.Subjects.Check(); err != nil {
		t.Fatal(err)
	}
	c := &Client{o: o, watches: make(map[*Watch]struct{})}
	c.monitor, c.resyncs = newLeaderMonitor(c), newResyncs(c)
	c.resyncs.lists, c.resyncs.ended = make(chan struct{}, 1), true
	return &Watch{
		client: c, pattern: ">", o: WatchOptions{MaxKeys: 1000}, keys: newKeyTracker(false), cancel: func() {},
		backlog: backlog{maxItems: room, maxBytes: 1 << 20},
		room:    make(chan struct{}, 1), ready: make(chan struct{}, 1), wanted: 1,
	}
}

// due returns the next resync of the watch, and whether it is due, and begins it if it is.
func (w *Watch) due() (resyncTask, bool) {
	return w.beginResync(w.client.monitor.state())
}

func putAt(key string, revision uint64) Change {
	return Change{Op: fanout.Put, Key: key, Revision: revision}
}

// applyChange is applyChanges for a single change.
func (w *Watch) applyChange(t resyncTask, c Change, revision uint64) (healed int, err error) {
	_, healed, err = w.applyChanges(t, []Change{c}, revision)
	return healed, err
}

// taken takes all updates. It returns the keys of puts, the operation and key of other changes,
// and the kind of other updates.
func (w *Watch) taken() (all []string) {
	for {
		u, ok, _ := w.take()
		switch {
		case !ok:
			return all
		case u.Kind == Changed && u.Event.Op == fanout.Put:
			all = append(all, u.Event.Key)
		case u.Kind == Changed:
			all = append(all, u.Event.Op.String()+" "+u.Event.Key)
		default:
			all = append(all, u.Kind.String())
		}
	}
}

func wantTaken(t *testing.T, w *Watch, want ...string) {
	t.Helper()
	got := w.taken()
	if len(got) != len(want) {
		t.Fatalf("the consumer received %q; want %q", got, want)
	}
	for i := range got {
		if got[i] != want[i] {
			t.Fatalf("the consumer received %q; want %q", got, want)
		}
	}
}

// TestResyncWaitsForConsumer checks that a watch whose queue has overflowed does not resync before the consumer
// has emptied the queue: events are dropped until then, so the reply would soon be out of date. The queue must
// not fill again before the request is sent.
func TestResyncWaitsForConsumer(t *testing.T) {
	w := newTestWatch(t, 4)
	w.wanted, w.done = 2, 1
	for i := range uint64(5) {
		w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: string('a' + rune(i)), Revision: i + 1, Time: time.Now()}))
	}
	if !w.overflowed {
		t.Fatal("the queue has not overflowed")
	}
	if _, due := w.due(); due {
		t.Error("the watch resyncs before the consumer has emptied the queue")
	}
	w.resyncing = true
	w.resynced(nil)
	w.taken()
	if !w.resyncing {
		t.Error("the watch does not ask for a resync when the consumer has emptied the queue")
	}
	w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: "f", Revision: 6, Time: time.Now()}))
	if w.taken() != nil {
		t.Error("the queue fills again while the watch waits for its turn to resync")
	}
	if _, due := w.due(); !due || w.overflowed {
		t.Error("the watch does not resync after the consumer has emptied the queue")
	}
}

// TestOverflowDuringResync checks that a reply remains valid if the queue has no room for an event
// meanwhile. The consumer gets all of the reply, is told that it is behind, and gets the
// difference after that.
func TestOverflowDuringResync(t *testing.T) {
	w := newTestWatch(t, 4)
	task, _ := w.due()
	if !w.beginAnswer(task, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	apply := func(task resyncTask, revision uint64, changes ...Change) {
		t.Helper()
		for _, c := range changes {
			if _, err := w.applyChange(task, c, revision); err != nil {
				t.Fatal(err)
			}
		}
	}
	apply(task, 20, putAt("a", 6), putAt("b", 7), putAt("c", 8), putAt("d", 9))
	for revision := range uint64(3) {
		w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: "x", Revision: 21 + revision, PrevRevision: 20 + revision, Time: time.Now()}))
	}
	if _, err := w.applyChange(task, putAt("e", 10), 20); !errors.Is(err, errFull) {
		t.Fatalf("a change is queued although there is no room: %v", err)
	}
	if _, due := w.due(); due {
		t.Error("another resync is due before the consumer has emptied the queue")
	}
	wantTaken(t, w, "a", "b", "c", "d", "stale")
	apply(task, 20, putAt("e", 10))
	w.finishResync(task, 20, 5)
	wantTaken(t, w, "e", "synced")
	again, due := w.due()
	if !due || again.list || again.floor != 20 {
		t.Fatalf("the next task is %+v, due: %v; want the changes since revision 20", again, due)
	}
	if !w.beginAnswer(again, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	apply(again, 23, putAt("x", 23))
	w.finishResync(again, 23, 1)
	wantTaken(t, w, "x", "fresh")
	if n := w.Stats().Losses; n != 0 {
		t.Errorf("%d losses are counted, although nothing was lost on the way", n)
	}
}

// TestLateEventAfterList checks that an event which arrives after a list does not bring back a key
// that was deleted before the list. Its deletion may be dropped because the queue is full.
func TestLateEventAfterList(t *testing.T) {
	w := newTestWatch(t, 1)
	task, _ := w.due()
	if !w.beginAnswer(task, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	if keys := w.unlisted(task, 20); len(keys) != 0 {
		t.Fatalf("%q are deleted", keys)
	}
	for _, e := range []fanout.Event{{Op: fanout.Put, Key: "k", Revision: 10}, {Op: fanout.Delete, Key: "k", Revision: 11, PrevRevision: 10}} {
		e.Time = time.Now()
		w.receive(w.client.o.Subjects.EncodeEvent(&e))
	}
	w.finishResync(task, 20, 0)
	wantTaken(t, w, "synced")
}

// TestNoRoomForSynced checks that Synced follows later if the queue has no room for it.
func TestNoRoomForSynced(t *testing.T) {
	w := newTestWatch(t, 2)
	task, _ := w.due()
	if !w.beginAnswer(task, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	for i, key := range []string{"a", "b"} {
		if _, err := w.applyChange(task, putAt(key, uint64(6+i)), 20); err != nil {
			t.Fatal(err)
		}
	}
	w.finishResync(task, 20, 2)
	wantTaken(t, w, "a", "b", "synced")
}

// TestBeaconDuringSilenceReport checks that a watch becomes fresh if a beacon arrives while the
// watches are being told that none does.
func TestBeaconDuringSilenceReport(t *testing.T) {
	w := newTestWatch(t, 100)
	p := w.client.monitor
	now := time.Now()
	p.observe(protocol.Beacon{Cluster: "c", Term: 1, Seq: 1}, now)
	p.mu.Lock()
	p.silent = true
	p.mu.Unlock()
	d, _ := p.observe(protocol.Beacon{Cluster: "c", Term: 1, Seq: 2, After: 1}, now)
	w.resyncFor(d)
	w.leaderSilent("no beacons from the leader")
	w.check()
	task, due := w.due()
	if !due {
		t.Fatal("the watch does not resync")
	}
	w.finishResync(task, 5, 0)
	wantTaken(t, w, "stale", "synced", "fresh")
}

// TestDeletedKeysAreBounded checks that a watch with few existing keys works however many keys
// were deleted since the last verification. It remembers only a limited number of them. A late
// event or reply must not bring back a deleted key that was forgotten.
func TestDeletedKeysAreBounded(t *testing.T) {
	t.Parallel()
	w := newTestWatch(t, 10)
	before, _ := w.due()
	if !w.beginAnswer(before, 1<<40, "c", "") {
		t.Fatal("the answer is void")
	}
	key := func(i uint64) string { return fmt.Sprintf("k%d", i) }
	event := func(op fanout.Op, i, revision, previous uint64) {
		w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: op, Key: key(i), Revision: revision, PrevRevision: previous, Time: time.Now()}))
	}
	for i := range uint64(2 * keptDeleted) {
		w.keys.set(key(i), keyState{revision: 2*i + 2})
	}
	const last = 2 * keptDeleted
	event(fanout.Put, last, 2*last+1, 0)
	event(fanout.Delete, last, 2*last+2, 2*last+1)
	wantTaken(t, w, key(last), "delete "+key(last))
	if w.err != nil {
		t.Fatalf("the watch has ended: %v", w.err)
	}
	if n := len(w.keys.deleted); n > 2*keptDeleted {
		t.Errorf("%d deleted keys are remembered", n)
	}
	event(fanout.Put, 0, 1, 0)
	wantTaken(t, w)
	if _, err := w.applyChange(before, putAt(key(0), 1), 1); !errors.Is(err, errVoid) {
		t.Errorf("the reply to an earlier request is not void: %v", err)
	}
	again, due := w.due()
	if !due {
		t.Fatal("the watch does not resync")
	}
	w.finishResync(again, 2*last+2, 0)
	if n := w.Stats().Keys; n != 0 {
		t.Errorf("%d keys are remembered after the resync", n)
	}
	for i := range uint64(w.o.MaxKeys + 1) {
		event(fanout.Put, i, 3*last+i, 0)
		w.taken()
	}
	if again, due = w.due(); !due {
		t.Fatal("a watch with too many keys does not resync")
	}
	w.finishResync(again, 4*last, 0)
	if !errors.Is(w.err, ErrTooManyKeys) {
		t.Errorf("a watch with too many keys ends with %v", w.err)
	}
}

// TestNextAfterItsContext: Next returns when its context has ended, although updates are queued. They are not lost.
func TestNextAfterItsContext(t *testing.T) {
	w := newTestWatch(t, 10)
	w.push(Update{Kind: Synced})
	why := errors.New("enough")
	ended, end := context.WithCancelCause(t.Context())
	end(why)
	if u, err := w.Next(ended); err != why {
		t.Errorf("Next returns %v, %v", u, err)
	}
	wantTaken(t, w, Synced.String())
}

// TestLateEventDuringAList: after a restore the keys have lower revisions. An event from before it that comes while the watch
// lists the restored keys does not replace what the list has shown.
func TestLateEventDuringAList(t *testing.T) {
	w := newTestWatch(t, 100)
	task, _ := w.due()
	const restored = 105
	if !w.beginAnswer(task, restored, "c", "") {
		t.Fatal("the watch does not take the list")
	}
	if _, err := w.applyChange(task, Change{Op: fanout.Put, Key: "k", Value: []byte("restored"), Revision: 50}, restored); err != nil {
		t.Fatal(err)
	}
	w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("before"), Revision: 100, PrevRevision: 50}))
	w.receive(w.client.o.Subjects.EncodeEvent(&fanout.Event{Op: fanout.Put, Key: "k", Value: []byte("after"), Revision: 106, PrevRevision: 50}))
	var got []string
	for u, ok, _ := w.take(); ok; u, ok, _ = w.take() {
		if u.Kind == Changed {
			got = append(got, string(u.Event.Value))
		}
	}
	if !slices.Equal(got, []string{"restored", "after"}) {
		t.Errorf("the consumer gets %q", got)
	}
}

// TestReplacedStore: a key that is the same in the store that has replaced another one is not returned again.
func TestReplacedStore(t *testing.T) {
	k := newKeyTracker(false)
	same, value, revision := Change{Op: fanout.Put, Key: "same", Revision: 5}, Change{Op: fanout.Put, Key: "value", Revision: 6}, Change{Op: fanout.Put, Key: "revision", Revision: 7}
	list := func() (got []string) {
		k.beginList(10)
		for _, c := range []Change{same, value, revision} {
			if isNew, _ := k.applyListed(c, 10); isNew {
				got = append(got, c.Key)
			}
		}
		return got
	}
	if got := list(); len(got) != 3 {
		t.Errorf("the first list has %q", got)
	}
	k.restart()
	value.Value, revision.Revision = []byte("another"), 8
	if got := list(); !slices.Equal(got, []string{"value", "revision"}) {
		t.Errorf("new in the other store: %q", got)
	}
}
