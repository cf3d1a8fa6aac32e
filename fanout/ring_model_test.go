package fanout

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// ringModel predicts what a ring holds and what a cursor reads. It remembers every event ever
// pushed.
type ringModel struct {
	slots     int
	maxBytes  int64
	groups    [][]*Event // every revision ever pushed, each with its events
	published int        // number of published groups
	floor     int        // groups below it were removed by Reset

	tail func() int // first group that the ring has; large blocks evict more than necessary
}

// add records a revision. Nil events are ignored. A batch whose BatchSize exceeds the slots becomes
// a Lagged event.
func (m *ringModel) add(group ...*Event) {
	if group = nonNil(group); len(group) == 0 {
		return
	}
	if len(group) > m.slots || int(group[0].BatchSize) > m.slots {
		group = []*Event{lagged(group[0].Revision, group[0].Revision)}
	}
	m.groups = append(m.groups, group)
}

// nonNil returns the events that are not nil.
func nonNil(group []*Event) (events []*Event) {
	for _, e := range group {
		if e != nil {
			events = append(events, e)
		}
	}
	return events
}

// dropSome replaces some events of a batch, or all, by nil.
func dropSome(t *rapid.T, batch []*Event) []*Event {
	if rapid.IntRange(0, 2).Draw(t, "whole") > 0 {
		return batch
	}
	for i := range batch {
		if rapid.Bool().Draw(t, "nil") {
			batch[i] = nil
		}
	}
	return batch
}

// held returns the first group that the ring has.
func (m *ringModel) held() int {
	if m.tail != nil {
		return m.tail()
	}
	return m.fits()
}

// fits returns the first group of the newest ones that fit together.
func (m *ringModel) fits() int {
	first, events, bytes := len(m.groups), 0, int64(0)
	for first > m.floor {
		group := m.groups[first-1]
		events += len(group)
		for _, e := range group {
			bytes += e.bytes()
		}
		if events > m.slots || (bytes > m.maxBytes && first < len(m.groups)) {
			break
		}
		first--
	}
	return first
}

// heldEvents returns the number of published events that the ring has.
func (m *ringModel) heldEvents() (n int) {
	for i := m.held(); i < m.published; i++ {
		n += len(m.groups[i])
	}
	return n
}

// poll returns what a cursor at revision last must read into a buffer of room events, and the
// cursor's next revision.
func (m *ringModel) poll(last uint64, room int) (events []*Event, through uint64) {
	held := m.held()
	if held >= m.published {
		return nil, last // published events were evicted for staged ones
	}
	for i, group := range m.groups[:m.published] {
		if revision := group[0].Revision; revision <= last || i < held || len(events) >= room {
			continue
		}
		if i == held && i > 0 && m.groups[i-1][0].Revision > last {
			marker := lagged(last+1, m.groups[i-1][0].Revision)
			events, last = append(events, marker), marker.Revision
			if len(events) >= room {
				continue
			}
		}
		events, last = append(events, group...), group[0].Revision
	}
	return events, last
}

// reader is a cursor with the revision that it must have.
type reader struct {
	cursor *Cursor
	last   uint64
}

func TestRingModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		testRingModel(t, &ringModel{
			slots:    1 << rapid.IntRange(0, 4).Draw(t, "slots"),
			maxBytes: rapid.SampledFrom([]int64{1, 600, 1500, 1 << 20}).Draw(t, "bytes"),
		}, 8)
	})
}

// TestRingModelBlocks: a ring whose blocks have several slots may evict a little more than
// necessary. Otherwise the model applies to it as well.
func TestRingModelBlocks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		slots := 1 << rapid.IntRange(7, 9).Draw(t, "slots")
		testRingModel(t, &ringModel{
			slots:    slots,
			maxBytes: rapid.SampledFrom([]int64{1, 10_000, 60_000, 1 << 20}).Draw(t, "bytes"),
		}, slots)
	})
}

// keptFrom returns the first group that r has. It checks that r has evicted at most a block, or a
// 64th of MaxBytes, more than necessary, and the rest of a revision.
func (m *ringModel) keptFrom(t *rapid.T, r *Ring) int {
	pos, kept := uint64(0), 0
	for kept < len(m.groups) && pos < r.oldest {
		pos += uint64(len(m.groups[kept]))
		kept++
	}
	if pos != r.oldest {
		t.Fatalf("the tail is at %d, in the middle of the batch that ends at %d", r.oldest, pos)
	}
	fits := m.fits()
	if kept < fits {
		t.Fatalf("the ring keeps everything from revision %d on, which exceeds its limits", m.groups[kept][0].Revision)
	}
	early, fit, bytes := 0, 0, int64(0)
	for i, group := range m.groups[fits:] {
		fit += len(group)
		i += fits
		if i >= kept-1 {
			continue
		}
		for _, e := range group {
			early++
			bytes += e.bytes()
		}
	}
	if crowded := fit > m.slots-int(r.evictStride); early >= int(r.evictStride) || !crowded && bytes > r.maxBytes/64 {
		t.Fatalf("%d events (%d bytes) were evicted too early; %d events would fit", early, bytes, fit)
	}
	return kept
}

func testRingModel(t *rapid.T, m *ringModel, most int) {
	r, err := NewRing(RingOptions{Slots: m.slots, MaxBytes: m.maxBytes})
	if err != nil {
		t.Fatal(err)
	}
	r.evictStride *= rapid.Uint64Range(1, min(4, r.size/r.evictStride)).Draw(t, "blocks evicted at a time")
	if r.evictStride > 1 {
		m.tail = func() int { return m.keptFrom(t, r) }
	}
	revision := uint64(0)
	step := func() uint64 {
		revision += rapid.Uint64Range(1, 3).Draw(t, "step")
		return revision
	}
	push := func(group []*Event) {
		m.add(group...)
		for _, e := range group {
			if e != nil {
				e.Value = make([]byte, rapid.IntRange(0, 400).Draw(t, "size"))
			}
			r.Push(e)
		}
	}
	var readers []*reader
	t.Repeat(map[string]func(*rapid.T){
		"push": func(t *rapid.T) {
			for range rapid.IntRange(1, most).Draw(t, "count") {
				push([]*Event{change("k", step())})
			}
		},
		"batch": func(t *rapid.T) {
			keys := make([]string, rapid.IntRange(2, most+10).Draw(t, "count"))
			push(dropSome(t, batchOf(step(), keys...)))
		},
		"flush": func(*rapid.T) {
			r.Flush()
			m.published = len(m.groups)
		},
		"reset": func(t *rapid.T) {
			m.floor = len(m.groups)
			m.add(&Event{Op: Reset, Revision: step()})
			r.Reset(revision)
			m.published = len(m.groups)
		},
		"cursor": func(t *rapid.T) {
			after := rapid.Uint64Range(0, revision+2).Draw(t, "after")
			readers = append(readers, &reader{cursor: r.Cursor(after), last: after})
		},
		"poll": func(t *rapid.T) {
			if len(readers) == 0 {
				t.Skip("there is no reader")
			}
			rd := rapid.SampledFrom(readers).Draw(t, "reader")
			room := rapid.IntRange(1, 20).Draw(t, "room")
			from := rd.last
			var want []*Event
			want, rd.last = m.poll(from, room)
			readable := rd.cursor.readable()
			got := rd.cursor.Poll(make([]*Event, 0, room))
			if !slices.EqualFunc(got, want, same) {
				t.Fatalf("Poll after revision %d = %v, want %v", from, revisions(got), revisions(want))
			}
			if len(got) > 0 && !readable {
				t.Fatal("readable() = false, but Poll returned events")
			}
			if rd.cursor.Last() != rd.last {
				t.Fatalf("the cursor is at revision %d, want %d", rd.cursor.Last(), rd.last)
			}
		},
		"": func(t *rapid.T) { m.check(t, r) },
	})
}

// check compares the ring's methods and internal counts with the model.
func (m *ringModel) check(t *rapid.T, r *Ring) {
	newest := uint64(0)
	if m.published > 0 {
		newest = m.groups[m.published-1][0].Revision
	}
	if r.Revision() != newest || r.Len() != m.heldEvents() {
		t.Fatalf("Revision %d, Len %d; want %d, %d", r.Revision(), r.Len(), newest, m.heldEvents())
	}
	var bytes, counted int64
	held := uint64(0)
	for i := range r.blocks {
		b := r.blocks[i].Load()
		if n := b.readers.Load(); n != 0 {
			t.Fatalf("a block counts %d readers, want none", n)
		}
		for _, e := range b.slots {
			if e != nil {
				held++
				bytes += e.bytes()
			}
		}
		counted += r.bytes(&r.blockInfos[i])
	}
	if held := r.pushedBytes - (r.byteLimit - r.maxBytes); held != bytes || counted != bytes {
		t.Fatalf("the ring counts %d bytes and its blocks count %d, want the %d that its slots hold", held, counted, bytes)
	}
	if bytes > r.maxBytes && r.oldest < r.newestStart {
		t.Fatalf("the ring holds %d bytes, the limit is %d", bytes, r.maxBytes)
	}
	if held != r.next-r.oldest || held > r.size {
		t.Fatalf("%d slots hold an event, want those of positions %d..%d and at most %d", held, r.oldest, r.next, r.size)
	}
}

// tally sums up what one receiver got, if revisions have no gaps.
type tally struct {
	through         uint64 // of the last event
	events          int    // number of events received
	received, lost  uint64 // number of revisions received, and in lost ranges
	batch, batchLen uint32 // position in a batch that is not complete yet
}

// add checks that e directly follows the last event.
func (s *tally) add(e *Event) error {
	s.events++
	if s.batch < s.batchLen {
		if e.Revision != s.through || e.Batch != s.batch {
			return fmt.Errorf("within the batch of revision %d: got %v of revision %d with batch index %d", s.through, e.Op, e.Revision, e.Batch)
		}
		s.batch++
		return nil
	}
	from := e.Revision
	if e.Op == Lagged {
		from = e.PrevRevision
		s.lost += e.Revision - from + 1
	} else {
		s.received++
	}
	if from != s.through+1 || e.Revision < from || e.Batch != 0 {
		return fmt.Errorf("after revision %d: got %v of %d..%d with batch index %d", s.through, e.Op, from, e.Revision, e.Batch)
	}
	s.through = e.Revision
	s.batch, s.batchLen = min(1, e.BatchSize), e.BatchSize
	return nil
}

// whole checks that every revision up to last was received or reported as lost.
func (s *tally) whole(last uint64) error {
	if s.batch < s.batchLen {
		return fmt.Errorf("the batch of revision %d ends after %d of %d events", s.through, s.batch, s.batchLen)
	}
	if s.received+s.lost != last || s.through != last {
		return fmt.Errorf("received %d and lost %d revisions, %d in total, through revision %d; want %d", s.received, s.lost, s.received+s.lost, s.through, last)
	}
	return nil
}

// TestRingHammer: readers that often park miss no event without a Lagged event, and no wake-up. The
// writer overtakes them, waits until they have caught up, and continues just when they park.
func TestRingHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const readers, last = 3, 20_000
		ctx, cancel := context.WithTimeoutCause(t.Context(), hangTimeout,
			fmt.Errorf("a reader is still waiting although events are available"))
		defer cancel()
		r := newTestRing(t, 16)
		var reached [readers]atomic.Uint64
		var wg sync.WaitGroup
		for i := range readers {
			c := r.Cursor(0)
			c.spin = time.Duration(i) * 5 * time.Microsecond // the first reader does not spin
			wg.Go(func() {
				defer c.Close()
				var s tally
				buf := make([]*Event, 0, 1+4*i)
				for s.through < last {
					events, err := c.Next(ctx, buf[:0])
					if err != nil {
						t.Errorf("reader %d at revision %d of %d: %v", i, s.through, r.Revision(), err)
						return
					}
					for _, e := range events {
						if err := s.add(e); err != nil {
							t.Errorf("reader %d: %v", i, err)
							cancel()
							return
						}
					}
					reached[i].Store(s.through)
				}
				if err := s.whole(last); err != nil {
					t.Errorf("reader %d: %v", i, err)
				}
			})
		}
		for revision := uint64(1); revision <= last; {
			for n := rand.N(12); n >= 0 && revision <= last; n-- {
				keys := [5]string{}
				for _, e := range batchOf(revision, keys[:1+rand.N(5)]...) {
					r.Push(e)
				}
				revision++
			}
			r.Flush()
			if parked := r.parked.Load(); parked < 0 {
				t.Fatalf("the parked count is %d, so a parked reader would not be woken", parked)
			}
			if rand.N(2) == 0 {
				continue
			}
			for i := range readers {
				for reached[i].Load() < revision-1 && ctx.Err() == nil {
					runtime.Gosched()
				}
			}
		}
		wg.Wait()
		if parked := r.parked.Load(); parked != 0 {
			t.Errorf("the parked count is %d after all readers returned, want 0", parked)
		}
	})
}

// TestRingBytesHammer: readers poll while the ring evicts events for their size, from the blocks
// that are being read.
func TestRingBytesHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		const readers, last = 2, 50_000
		r, err := NewRing(RingOptions{Slots: 1024, MaxBytes: 12 * 1000})
		if err != nil {
			t.Fatal(err)
		}
		value := make([]byte, 1000)
		var wg sync.WaitGroup
		for i := range readers {
			c := r.Cursor(0)
			wg.Go(func() {
				defer c.Close()
				var s tally
				buf := make([]*Event, 0, 1+20*i)
				for s.through < last && !t.Failed() {
					for _, e := range c.Poll(buf[:0]) {
						if err := s.add(e); err != nil {
							t.Errorf("reader %d: %v", i, err)
							return
						}
					}
					runtime.Gosched()
				}
				if err := s.whole(last); err != nil {
					t.Errorf("reader %d: %v", i, err)
				}
			})
		}
		for revision := uint64(1); revision <= last; revision++ {
			for _, e := range batchOf(revision, make([]string, 1+rand.N(3))...) {
				e.Value = value[:rand.N(len(value))]
				r.Push(e)
			}
			r.Flush()
		}
		wg.Wait()
	})
}

// TestRingStartHammer: a cursor that starts at any revision while the writer publishes receives a
// Lagged event with exactly the revisions that it misses.
func TestRingStartHammer(t *testing.T) {
	eachGOMAXPROCS(t, func(t *testing.T) {
		r := newTestRing(t, 8)
		stop := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			for revision := uint64(1); ; revision++ {
				select {
				case <-stop:
					return
				default:
				}
				r.pushAll(revision, revision)
				if revision%3 == 0 {
					r.Flush()
					runtime.Gosched()
				}
			}
		})
		for range 5000 {
			after := r.Revision()
			after -= min(after, rand.N(uint64(16)))
			c := r.Cursor(after)
			s := tally{through: after}
			for _, e := range c.Poll(make([]*Event, 0, 8)) {
				if err := s.add(e); err != nil {
					t.Error(err)
				}
			}
			c.Close()
		}
		close(stop)
		wg.Wait()
	})
}

// TestRingMovesTailFirst: a reader that finds a slot changed must also find tail above that
// position. Otherwise a reader that was overtaken could not continue. WATCHCAST_TEST_LONG=1 makes
// the test ten times as long.
func TestRingMovesTailFirst(t *testing.T) {
	r := newTestRing(t, 8)
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		defer close(stop)
		for revision := uint64(1); revision < uint64(long(200_000)); revision += 4 {
			for _, e := range batchOf(revision, "a", "b", "c", "d") {
				r.Push(e)
			}
			r.Flush()
		}
	})
	c := r.Cursor(0)
	defer c.Close()
	for running := true; running; {
		select {
		case <-stop:
			running = false
		default:
		}
		tail, head := r.tail.Load(), r.head.Load()
		for pos := tail; pos < head; pos++ {
			if c.load(pos) == nil && r.tail.Load() <= pos {
				t.Fatalf("the slot of position %d was cleared while the tail was still %d", pos, r.tail.Load())
			}
		}
	}
	wg.Wait()
}
