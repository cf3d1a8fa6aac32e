package fanout

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Cursor reads the events of a [Ring], starting above a given revision. One goroutine at a time may
// use a cursor. Call Close when it is no longer needed.
type Cursor struct {
	ring *Ring
	pos  uint64 // position of the next read: always the first event of a revision
	last uint64 // highest revision that was read or reported as lost
	lost bool   // events between last and pos may have been evicted
	spin time.Duration

	block  *block // the block being read; nil outside of Poll
	number uint64 // number of that block

	registered bool // the cursor is in the ring's list
	parked     atomic.Bool
	wake       chan struct{} // one slot; signals are coalesced
	kick       chan struct{} // if set, signaled after wake; see Dispatcher.absorbKicks
	skipWakeup func() bool   // if set, the writer calls it to check whether the reader can stay parked

	progressTick <-chan time.Time // if set, a tick ends the wait
	progressDue  bool             // a tick has ended a wait
	reportDue    <-chan time.Time // if set, ends the wait because a log line is due
}

// Cursor returns a cursor that reads every event above revision after. If the ring has evicted some
// of these events, the first one read is a [Lagged] event with their range. Any goroutine may call
// it.
func (r *Ring) Cursor(after uint64) *Cursor {
	c := r.cursor(after, make(chan struct{}, 1))
	c.register()
	return c
}

// cursor returns a cursor that is woken through wake. It is added to the ring's list when it first
// parks.
func (r *Ring) cursor(after uint64, wake chan struct{}) *Cursor {
	c := &Cursor{ring: r, last: after, wake: wake}
	c.pos, c.lost = r.search(after)
	return c
}

func (c *Cursor) register() {
	if !c.registered {
		c.registered = true
		c.ring.addCursor(c)
	}
}

// search returns the position of the oldest event above revision after, or head if there is none.
// If lost is true, the ring holds no event at or below after, so events above it may have been
// evicted.
func (r *Ring) search(after uint64) (pos uint64, lost bool) {
	for {
		tail, head := r.tail.Load(), r.head.Load()
		if tail >= head { // the search below would also report a loss
			return head, true
		}
		evicted := false
		n := sort.Search(int(head-tail), func(i int) bool {
			e := r.peek(tail + uint64(i))
			if e == nil {
				evicted = true
				return true
			}
			return e.Revision > after
		})
		if !evicted {
			return tail + uint64(n), n == 0
		}
	}
}

// Close removes the cursor from the ring. The writer scans all cursors whenever it wakes a reader,
// so an abandoned cursor slows it down.
func (c *Cursor) Close() {
	if c.registered {
		c.registered = false
		c.ring.removeCursor(c)
	}
}

// Last returns the highest revision that the cursor has read or reported as lost.
func (c *Cursor) Last() uint64 { return c.last }

// Poll appends the available events to buf and returns it. It never blocks. Events come in order,
// each once, and a revision is always complete. Where events were lost, a [Lagged] event gives
// their range.
//
// Poll stops when buf is full. It exceeds the capacity only to complete a revision, and reads
// nothing into a buf that is already full. It allocates only to grow buf and for Lagged events.
func (c *Cursor) Poll(buf []*Event) []*Event {
	buf = c.poll(buf)
	c.leave()
	return buf
}

func (c *Cursor) poll(buf []*Event) []*Event {
	room := cap(buf) // append may grow buf
	head := c.ring.head.Load()
	for c.pos < head && len(buf) < room {
		e := c.load(c.pos)
		if e == nil || c.lost {
			var marker *Event
			if marker, head = c.skipEvicted(); marker != nil {
				buf = append(buf, marker)
			}
			continue
		}
		if !e.inBatch() {
			c.pos++
			buf = c.accept(buf, e)
			continue
		}
		start, revision := len(buf), e.Revision
		// The next revision also ends the batch, but BatchSize saves loading its first event.
		for end := min(c.pos+uint64(e.BatchSize), head); c.pos < end; c.pos++ {
			if e = c.load(c.pos); e == nil || e.Revision != revision {
				break // evicted, or the batch is shorter than its BatchSize
			}
			buf = append(buf, e)
		}
		if e == nil || revision <= c.last {
			clear(buf[start:]) // the batch was partly evicted, so all of it is lost, or it was already read
			buf = buf[:start]
			continue
		}
		c.last = revision
	}
	return buf
}

// accept appends e, unless e is at or below the last revision read.
func (c *Cursor) accept(buf []*Event, e *Event) []*Event {
	if e.Revision <= c.last {
		return buf
	}
	c.last = e.Revision
	return append(buf, e)
}

// load returns the event at pos, or nil if it was evicted. pos must be below a value of head that
// was loaded before the cursor entered the block. The cursor stays in the block.
func (c *Cursor) load(pos uint64) *Event {
	if number := pos >> c.ring.shift; c.block == nil || c.number != number {
		c.leave()
		c.block = c.ring.enter(pos)
		if c.block == nil {
			return nil
		}
		c.number = number
	}
	return c.block.slots[pos&c.ring.slotMask]
}

// leave releases the current block. Poll always calls it before returning, because the writer
// cannot reuse a block while a reader is in it.
func (c *Cursor) leave() {
	if c.block != nil {
		c.block.leave()
		c.block = nil
	}
}

// skipEvicted moves the cursor to the oldest event in the ring. It returns a Lagged event for the
// evicted events, and the head that it loaded. The marker is nil if nothing was lost, or if the end
// of the loss is not known yet.
func (c *Cursor) skipEvicted() (marker *Event, head uint64) {
	r := c.ring
	for {
		c.leave() // load requires a block entered after head was loaded
		tail := r.tail.Load()
		head = r.head.Load()
		if tail >= head {
			// Unpublished events have evicted all published ones. The next Flush shows where the
			// loss ends.
			return nil, 0
		}
		oldest := c.load(tail)
		if oldest == nil {
			continue // evicted in the meantime, so tail has changed
		}
		c.pos, c.lost = tail, false
		if oldest.follows(c.last) {
			return nil, head
		}
		marker = &Event{Op: Lagged, PrevRevision: c.last + 1, Revision: oldest.Revision - uint64(oldest.step), Time: oldest.Time}
		c.last = marker.Revision
		return marker, head
	}
}

// skip moves the cursor past revision. It returns false if the cursor is already there.
func (c *Cursor) skip(revision uint64) bool {
	if revision <= c.last {
		return false
	}
	c.seek(revision)
	return true
}

// seek makes the cursor continue above revision.
func (c *Cursor) seek(revision uint64) {
	c.last = revision
	c.pos, c.lost = c.ring.search(revision)
}

// atHead reports whether the cursor has read, or reported as lost, everything published.
func (c *Cursor) atHead() bool {
	head := c.ring.head.Load()
	return c.pos == head && (!c.lost || head == 0)
}

// Next waits until there is something to read and then appends it to buf like [Cursor.Poll]. If buf
// is full, Next grows it. The error is the cause of ctx, or wraps [ErrBadOption] if ctx is nil.
func (c *Cursor) Next(ctx context.Context, buf []*Event) ([]*Event, error) {
	if ctx == nil {
		return buf, fmt.Errorf("%w: the context is nil", ErrBadOption)
	}
	buf = slices.Grow(buf, 1)
	n := len(buf)
	for {
		if buf = c.Poll(buf); len(buf) > n {
			return buf, nil
		}
		if err := c.wait(ctx); err != nil {
			return buf, err
		}
	}
}

// wait returns when there may be something to read: it spins first, then sleeps.
func (c *Cursor) wait(ctx context.Context) error {
	if c.spin > 0 && c.spinWait(ctx) {
		return nil
	}
	return c.sleep(ctx)
}

// spinRound is about the least time that one round of spinWait takes, with its yield.
const spinRound = 100 * time.Nanosecond

// spinWait polls for a while before the cursor parks. Waking a parked goroutine costs the writer
// microseconds, whereas a reader that is still awake costs it nothing.
func (c *Cursor) spinWait(ctx context.Context) bool {
	if runtime.GOMAXPROCS(0) == 1 {
		return false // spinning would only keep the writer from running
	}
	end := time.Now().Add(c.spin)
	for range c.spin / spinRound { // the deadline usually ends the loop, but the clock of testing/synctest does not advance here
		if ctx.Err() != nil {
			return false
		}
		for range 32 {
			if c.readable() {
				return true
			}
		}
		runtime.Gosched()
		select {
		case <-c.progressTick:
			c.progressDue = true
			return true
		case <-c.reportDue:
			return true
		default:
		}
		if !time.Now().Before(end) {
			return false
		}
	}
	return false
}

// sleep parks the cursor until the writer wakes it, a timer fires or ctx ends.
func (c *Cursor) sleep(ctx context.Context) error {
	// The writer checks the cursors' flags only if the ring's count is nonzero, so increment the
	// count before setting the flag.
	c.ring.parked.Add(1)
	c.parked.Store(true)
	var err error
	if !c.readable() {
		select {
		case <-c.wake:
		case <-c.progressTick:
			c.progressDue = true
		case <-c.reportDue:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	c.unpark(false) // still parked, unless the writer ended the wait
	return err
}

// readable reports whether Poll can make progress. If unpublished events have evicted all published
// ones, the cursor must wait for the next Flush.
func (c *Cursor) readable() bool {
	head := c.ring.head.Load()
	return head > c.pos && head > c.ring.tail.Load()
}

// park marks the reader as waiting, so that the next Flush signals it. It returns false if there is
// already something to read.
func (c *Cursor) park() bool {
	c.setParked()
	if c.readable() {
		c.unpark(false)
		return false
	}
	return true
}

func (c *Cursor) setParked() {
	c.register()
	if !c.parked.Load() {
		c.ring.parked.Add(1)
		c.parked.Store(true)
	}
}

// unpark clears the parked state. The cursor and the writer may both try; the one that succeeds
// also signals the reader, if wake is set.
func (c *Cursor) unpark(wake bool) {
	if !c.parked.CompareAndSwap(true, false) {
		return
	}
	c.ring.parked.Add(-1)
	if wake {
		timing.Wake(c.wake) // a no-op if the last signal is still pending
		timing.Wake(c.kick)
	}
}
