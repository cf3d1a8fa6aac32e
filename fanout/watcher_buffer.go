package fanout

import "cmp"

// buffer is the bounded queue of a watcher, oldest event first. It applies the policy when it is
// full. The watcher's mutex guards it.
//
// The events of a revision are added or dropped together, so the buffer never holds a part of a
// batch. The limit applies to changes. Lagged events are not counted: two of them are never
// adjacent, so there is at most one more of them than changes.
//
// If the newest events are dropped, the end of the lost range is unknown until the next event fits
// or the consumer has received everything. Until then the range is kept in gapFrom and gapTo, and
// the Lagged event is made afterwards. If the oldest events are dropped (DropOldest), the Lagged
// event is in the queue already, and its range grows until the consumer receives it.
//
// There may be a million watchers, and the buffers of nearly all hold one event or none. So a queue
// is allocated only for the second event, and released when it is empty.
type buffer struct {
	single *Event // the only event, if queue is nil
	queue  *queue // all events; nil until a second event had to wait

	gapFrom, gapTo uint64 // range lost after the newest event; 0 if none

	limit     uint32 // maximum number of changes; not used with Conflate
	byteSteps uint16 // byte limit in units of byteStep; 0 means DefaultBufferBytes
	policy    Policy
	ops       opSet // kinds of change that the watcher receives
}

// opSet is a set of Ops. The zero value means all.
type opSet uint8

func (s opSet) has(op Op) bool { return s == 0 || op > Expire || s&(1<<op) != 0 }

// wanted returns the events that WithOps has selected.
func (b *buffer) wanted(group []*Event) []*Event {
	all := true
	for _, e := range group {
		all = all && b.ops.has(e.Op)
	}
	if all {
		return group
	}
	var some []*Event
	for _, e := range group {
		if b.ops.has(e.Op) {
			some = append(some, e)
		}
	}
	return some
}

// pending returns the number of changes in the buffer.
func (b *buffer) pending() uint32 {
	switch {
	case b.queue != nil:
		return b.queue.events
	case b.single != nil:
		return 1
	}
	return 0
}

// countBytes starts to count the bytes in the queue, unless they are counted already.
func (b *buffer) countBytes() {
	if q := b.queue; q != nil && q.bytes == 0 && b.policy != Conflate {
		q.countBytes()
	}
}

// atByteLimit reports whether the waiting changes have reached the byte limit.
func (b *buffer) atByteLimit() bool {
	q := b.queue
	return q != nil && q.bytes != 0 && q.bytes >= cmp.Or(int64(b.byteSteps)*byteStep, DefaultBufferBytes)
}

// put adds the events of one revision, and drops events if the policy requires it. It returns how
// many events were dropped and how many were replaced by newer ones (Conflate). If cancel is true
// the policy is Cancel, nothing was added and the watcher must end.
func (b *buffer) put(group []*Event) (dropped, conflated uint64, cancel bool) {
	if b.policy == Conflate {
		return 0, b.conflate(group), false
	}
	size, held := uint32(len(group)), b.pending()
	if b.policy == DropOldest && size <= b.limit {
		for held+size > b.limit || b.atByteLimit() {
			n := b.slots(0).dropFront()
			if n == 0 {
				break // the rest belongs to a batch that the consumer has received in part
			}
			held -= n
			dropped += uint64(n)
		}
	}
	if held+size > b.limit || b.atByteLimit() {
		if b.policy == Cancel {
			return 0, 0, true
		}
		at := group[0].Revision
		b.lose(at, at)
		return dropped + uint64(size), 0, false
	}
	b.append(group)
	return dropped, 0, false
}

// append adds the events of one revision at the end.
func (b *buffer) append(group []*Event) {
	if len(group) == 1 && b.queue == nil && !b.ready() {
		b.single = group[0]
		return
	}
	q := b.slots(len(group))
	b.closeGap()
	for _, e := range group {
		q.append(e)
	}
}

// slots returns the queue. If there is none, it allocates one with room for that many more events.
func (b *buffer) slots(room int) *queue {
	if b.queue == nil {
		b.queue = newQueue(room + 1)
		if b.policy == Conflate {
			b.queue.newest = make(conflation)
		}
		if b.single != nil {
			b.queue.append(b.single)
			b.single = nil
		}
	}
	return b.queue
}

// reserve allocates the queue for n more changes at once, if they fit.
func (b *buffer) reserve(n int) {
	if n > 1 && b.queue == nil && b.ops == 0 && b.policy != Conflate && n+int(b.pending()) <= int(b.limit) {
		b.slots(n)
	}
}

// lose adds from..to to the range lost after the newest event. It must be above that range.
func (b *buffer) lose(from, to uint64) {
	if b.gapTo == 0 {
		b.gapFrom = from
	}
	b.gapTo = to
}

// closeGap appends the Lagged event for the open range, if there is one. If the last event is a
// Lagged event, it extends that instead.
func (b *buffer) closeGap() {
	if b.gapTo == 0 {
		return
	}
	if q := b.queue; q.n > 0 {
		if last := *q.slot(q.n - 1); last.Op == Lagged {
			last.Revision = b.gapTo
			b.gapFrom, b.gapTo = 0, 0
			return
		}
	}
	b.queue.append(b.takeGap())
}

// takeGap returns the Lagged event for the open range, and closes the range.
func (b *buffer) takeGap() *Event {
	e := &Event{Op: Lagged, PrevRevision: b.gapFrom, Revision: b.gapTo}
	b.gapFrom, b.gapTo = 0, 0
	return e
}

// take removes and returns the oldest event, or nil. If the buffer is empty but has an open range,
// take returns its Lagged event.
func (b *buffer) take() *Event {
	if e := b.single; e != nil {
		b.single = nil
		return e
	}
	if q := b.queue; q != nil {
		e := q.pop()
		if e != nil && e.Op == Lagged {
			b.joinGaps(e)
		}
		if q.n == 0 && (q.newest == nil || len(q.ring) > inlineSlots) {
			b.queue = nil // with Conflate a small queue is kept, because its map is expensive to make
		}
		if e != nil {
			return e
		}
	}
	if b.gapTo != 0 {
		return b.takeGap()
	}
	return nil
}

// joinGaps extends marker, a Lagged event that is being taken, by the ranges that follow it without
// a change in between.
func (b *buffer) joinGaps(marker *Event) {
	q := b.queue
	for q.front() != nil && q.front().Op == Lagged {
		marker.Revision = q.pop().Revision
	}
	if q.n == 0 && b.gapTo != 0 {
		marker.Revision = b.takeGap().Revision
	}
}

// ready reports whether take would return an event.
func (b *buffer) ready() bool {
	return b.single != nil || b.queue != nil && b.queue.n > 0 || b.gapTo != 0
}

// clear drops all events.
func (b *buffer) clear() {
	*b = buffer{limit: b.limit, byteSteps: b.byteSteps, policy: b.policy, ops: b.ops}
}
