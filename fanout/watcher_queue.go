package fanout

// queue holds the events of a buffer. Its slots form a ring that grows when it is full.
type queue struct {
	ring       []*Event
	newest     conflation // set only with Conflate
	bytes      int64      // size of the waiting changes; 0 until countBytes is called
	head       uint32     // index of the oldest slot
	n          uint32     // number of slots in use
	events     uint32     // number of changes that wait, without superseded ones
	begunBatch uint32     // slots at the front with the rest of a batch that was received in part
	inline     [inlineSlots]*Event
}

// inlineSlots is the number of slots within the queue struct, so that a short burst needs a single
// allocation.
const inlineSlots = 11

// newQueue returns an empty queue with at least that many slots.
func newQueue(slots int) *queue {
	q := new(queue)
	if q.ring = q.inline[:]; slots > inlineSlots {
		q.ring = make([]*Event, slots)
	}
	return q
}

func (q *queue) slot(i uint32) **Event { return &q.ring[q.index(i)] }

func (q *queue) index(i uint32) uint32 {
	if i += q.head; i >= uint32(len(q.ring)) {
		i -= uint32(len(q.ring))
	}
	return i
}

func (q *queue) append(e *Event) {
	if q.n == uint32(len(q.ring)) && !q.compact() {
		q.grow()
	}
	q.n++
	*q.slot(q.n - 1) = e
	if e.counted() && !q.newest.replace(e) {
		q.events++
		if q.bytes != 0 {
			q.bytes += e.bytes()
		}
	}
}

// countBytes sets bytes, which the other methods then keep up to date.
func (q *queue) countBytes() {
	for i := range q.n {
		if e := *q.slot(i); e.counted() {
			q.bytes += e.bytes()
		}
	}
}

// uncount subtracts a change that leaves the queue from bytes.
func (q *queue) uncount(e *Event) {
	if q.bytes != 0 {
		q.bytes -= e.bytes()
	}
}

// grow doubles the number of slots.
func (q *queue) grow() {
	bigger := make([]*Event, 2*len(q.ring))
	for i := range q.n {
		bigger[i] = *q.slot(i)
	}
	q.inline = [inlineSlots]*Event{}
	q.ring, q.head = bigger, 0
}

// front returns the oldest event, or nil if there is none. It removes superseded ones before it.
func (q *queue) front() *Event {
	for ; q.n > 0; q.dropSlot() {
		if e := *q.slot(0); !q.newest.superseded(e) {
			return e
		}
	}
	return nil
}

// dropSlot removes the oldest slot.
func (q *queue) dropSlot() {
	*q.slot(0) = nil
	q.n--
	q.head = q.index(1)
}

// pop removes the oldest event and returns it, or nil if there is none.
func (q *queue) pop() *Event {
	e := q.front()
	if e == nil {
		return nil
	}
	q.dropSlot()
	if e.counted() {
		q.events--
		q.uncount(e)
		delete(q.newest, conflationKeyOf(e))
	}
	switch {
	case q.begunBatch > 0:
		q.begunBatch--
	case e.inBatch():
		for q.begunBatch < q.n && (*q.slot(q.begunBatch)).sameBatch(e) {
			q.begunBatch++
		}
	}
	return e
}

// dropFront drops the oldest revision. One Lagged event takes its place and that of adjacent Lagged
// events. It returns the number of changes dropped, 0 if none may be: the consumer has received a
// part of the batch.
func (q *queue) dropFront() (changes uint32) {
	var marker *Event
	var from, to uint64
	end := q.begunBatch
	for ; end < q.n; end++ {
		e := *q.slot(end)
		switch {
		case e.Op == Lagged:
			if marker = e; from == 0 {
				from = e.PrevRevision
			}
			to = e.Revision
		case changes > 0 && e.Revision != to:
			return q.cutFront(end, marker, from, to, changes)
		default:
			if from == 0 {
				from = e.Revision
			}
			to = e.Revision
			changes++
			q.uncount(e)
		}
	}
	if changes == 0 {
		return 0
	}
	return q.cutFront(end, marker, from, to, changes)
}

// cutFront replaces the slots below end by one Lagged event for from..to. Only the rest of a begun
// batch stays, before that event. An existing Lagged event in the queue can be modified, because no
// consumer has received it.
func (q *queue) cutFront(end uint32, marker *Event, from, to uint64, changes uint32) uint32 {
	if marker == nil {
		marker = &Event{Op: Lagged}
	}
	marker.PrevRevision, marker.Revision = from, to
	*q.slot(end - 1) = marker
	skip := end - 1 - q.begunBatch
	for i := q.begunBatch; i > 0; i-- {
		*q.slot(i - 1 + skip) = *q.slot(i - 1)
	}
	for i := range skip {
		*q.slot(i) = nil
	}
	q.head = q.index(skip)
	q.n -= skip
	q.events -= changes
	return changes
}
