package fanout

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestCursorNextMakesRoom: Next grows a full buffer instead of looping forever.
func TestCursorNextMakesRoom(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(0)
	defer c.Close()
	r.Push(change("a", 1))
	r.Push(change("a", 2))
	r.Flush()
	var got []*Event
	for len(got) < 2 {
		var err error
		if got, err = c.Next(wait.Bounded(t), got[:len(got):len(got)]); err != nil {
			t.Fatal(err)
		}
	}
	wantEvents(t, got, 1, 2)
}

func TestCursorNextWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRing(t, 4)
		c := r.Cursor(0)
		defer c.Close()
		enough := errors.New("enough")
		ctx, cancel := context.WithCancelCause(t.Context())
		var got []*Event
		var err error
		next := func() { got, err = c.Next(ctx, make([]*Event, 0, 4)) }

		go next()
		synctest.Wait()
		if r.parked.Load() != 1 {
			t.Fatalf("%d readers are parked, want 1", r.parked.Load())
		}
		r.Push(change("a", 1))
		synctest.Wait()
		if got != nil {
			t.Fatalf("Next returned %v before Flush, want it to wait", revisions(got))
		}
		r.Flush()
		synctest.Wait()
		if len(got) != 1 || got[0].Revision != 1 || err != nil {
			t.Fatalf("Next() = %v, %v; want revision 1", revisions(got), err)
		}

		go next()
		synctest.Wait()
		cancel(enough)
		synctest.Wait()
		if len(got) != 0 || !errors.Is(err, enough) {
			t.Fatalf("Next() = %v, %v; want the context's cause", revisions(got), err)
		}
		if r.parked.Load() != 0 {
			t.Fatalf("%d readers are parked after Next returned, want 0", r.parked.Load())
		}
	})
}

// TestCursorSurvivesSpuriousSignal: a late signal, whose event was read already, must not leave the
// cursor marked as parked.
func TestCursorSurvivesSpuriousSignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRing(t, 4)
		c := r.Cursor(0)
		defer c.Close()
		c.wake <- struct{}{}
		var got []*Event
		go func() { got, _ = c.Next(t.Context(), make([]*Event, 0, 4)) }()
		synctest.Wait()
		if got != nil || r.parked.Load() != 1 {
			t.Fatalf("Next returned %v with %d readers parked, want it to wait", revisions(got), r.parked.Load())
		}
		r.Push(change("a", 1))
		r.Flush()
		synctest.Wait()
		if len(got) != 1 || r.parked.Load() != 0 {
			t.Fatalf("Next returned %v with %d readers parked, want one event and none parked", revisions(got), r.parked.Load())
		}
	})
}

// TestParkedCountIncludesFlags: while a cursor's parked flag is set, the ring's count must include
// the cursor. Otherwise waking another cursor reduces the count to 0, and the writer overlooks the
// next one that parks. Each call of wait sets the flag once, so a flag that is seen set twice
// within one call was set throughout.
func TestParkedCountIncludesFlags(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(0)
	defer c.Close()
	const waits = 500_000
	var calls atomic.Uint64 // incremented on entry and on return, so it is odd during a call
	var reader sync.WaitGroup
	reader.Go(func() {
		for range waits {
			c.wake <- struct{}{} // a stale signal, so that wait returns immediately
			calls.Add(1)
			if err := c.wait(context.Background()); err != nil {
				t.Error(err)
			}
			calls.Add(1)
		}
	})
	for call := uint64(0); call < 2*waits; call = calls.Load() {
		if !c.parked.Load() {
			continue
		}
		count := r.parked.Load()
		if c.parked.Load() && call == calls.Load() && call%2 == 1 && count != 1 {
			t.Errorf("the parked count is %d while a cursor is parked, want 1", count)
			break
		}
	}
	reader.Wait()
}

// TestClosedCursorIsForgotten: the writer no longer checks a closed cursor.
func TestClosedCursorIsForgotten(t *testing.T) {
	r := newTestRing(t, 4)
	a, b := r.Cursor(0), r.Cursor(0)
	a.Close()
	if list := *r.cursors.Load(); len(list) != 1 || list[0] != b {
		t.Fatalf("the ring lists %d cursors, want only the open one", len(list))
	}
	b.Close()
	b.Close()
	if list := *r.cursors.Load(); len(list) != 0 {
		t.Fatalf("the ring lists %d cursors, want none", len(list))
	}
}

// TestCursorStartsExactly: revisions 10, 20, … 90 were pushed, two events each, and the ring holds
// the last eight events. A reader misses something only if a revision above its start was evicted.
func TestCursorStartsExactly(t *testing.T) {
	r := newTestRing(t, 8)
	var held []int64
	for rev := int64(10); rev <= 90; rev += 10 {
		for _, e := range batchOf(uint64(rev), "a", "b") {
			r.Push(e)
		}
		if rev > 50 {
			held = append(held, rev, rev)
		}
	}
	r.Flush()
	for after := range int64(100) {
		want := []int64{}
		if after < 50 {
			want = append(want, -(after + 1), -50)
		}
		for _, rev := range held {
			if rev > after {
				want = append(want, rev)
			}
		}
		wantPoll(t, r.Cursor(uint64(after)), want...)
	}
}

func TestCursorAheadOfRing(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(7)
	r.pushAll(1, 6)
	r.Flush()
	wantPoll(t, c)
	r.pushAll(7, 9)
	r.Flush()
	wantPoll(t, c, 8, 9)
	if c.Last() != 9 {
		t.Fatalf("Last is %d, want 9", c.Last())
	}
}

// TestSpinning: with one core, spinning would only keep the writer from running.
func TestSpinning(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(0)
	c.spin = time.Microsecond
	for _, n := range []int{1, 2} {
		before := runtime.GOMAXPROCS(n)
		if c.spinWait(t.Context()) {
			t.Errorf("with GOMAXPROCS=%d, spinWait found an event in an empty ring", n)
		}
		runtime.GOMAXPROCS(before)
	}
	r.Push(change("a", 1))
	r.Flush()
	for _, n := range []int{1, 2} {
		before := runtime.GOMAXPROCS(n)
		if found := c.spinWait(t.Context()); found != (n > 1) {
			t.Errorf("with GOMAXPROCS=%d, spinWait() = %v, want %v", n, found, n > 1)
		}
		runtime.GOMAXPROCS(before)
	}
}

// TestBatchEvictedDuringARead: the writer overtakes a reader that has only the first event of a
// batch.
func TestBatchEvictedDuringARead(t *testing.T) {
	r := newTestRing(t, 4)
	r.pushAll(1, 1)
	for _, e := range batchOf(2, "a", "b") {
		r.Push(e)
	}
	r.Flush()
	c := r.Cursor(1)
	c.load(c.pos) // as if it were paused in Poll
	r.pushAll(3, 6)
	r.Flush()
	wantPoll(t, c, -2, -2, 3, 4, 5, 6)
}

// TestBlockReplacedDuringARead: only the new block gets further events, so an overtaken reader must
// move to it.
func TestBlockReplacedDuringARead(t *testing.T) {
	r, err := NewRing(RingOptions{MaxBytes: 2 * change("k", 1).bytes()})
	if err != nil {
		t.Fatal(err)
	}
	r.pushAll(1, 2)
	r.Flush()
	c := r.Cursor(0)
	c.load(c.pos) // as if it were paused in Poll
	r.pushAll(3, 4)
	r.Flush()
	if marker, head := c.skipEvicted(); !same(marker, lagged(1, 2)) || c.load(head-1) == nil {
		t.Fatalf("the marker is %v, and the newest event %v; want the loss of 1 to 2, and revision 4", marker, c.load(head-1))
	}
	wantPoll(t, c, 3, 4)
}

// TestFlushJustBeforeParking: the writer saw no parked reader, so no signal will come.
func TestFlushJustBeforeParking(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(0)
	r.pushAll(1, 1)
	r.Flush()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.sleep(ctx); err != nil {
		t.Error("the cursor slept with an unread event")
	}
	if c.park() {
		t.Error("the cursor parked with an unread event")
	}
}

func TestSkippedEventsAreNotPending(t *testing.T) {
	r := newTestRing(t, 4)
	c := r.Cursor(0)
	r.pushAll(1, 3)
	r.Flush()
	if !c.skip(3) || !c.atHead() {
		t.Error("the cursor is not at the head after skipping all events")
	}
	if c.skip(2) {
		t.Error("the cursor moved backward")
	}
}

// TestShortBatchEndsAtTheHead: a batch may have fewer events than its BatchSize, and the next slot
// is not published.
func TestShortBatchEndsAtTheHead(t *testing.T) {
	r := newTestRing(t, 4)
	r.Push(batchOf(1, "a", "b")[0])
	r.Flush()
	wantPoll(t, r.Cursor(0), 1)
}
