package fanout

import (
	"math"
	"math/bits"
	"sync"
	"sync/atomic"
)

// Defaults and limits of [RingOptions].
const (
	DefaultSlots    = 65_536
	MaxSlots        = 1 << 26
	DefaultMaxBytes = 64 << 20
)

// RingOptions sets the size of a [Ring]. The zero value means the defaults.
type RingOptions struct {
	// Slots is the maximum number of events in the ring, rounded up to a power of two. Default
	// 65,536; at most 67,108,864.
	Slots int
	// MaxBytes is the maximum size of all events in the ring: their keys and values, and 192 bytes
	// for each event. Default 64 MiB. The newest revision is always kept, whatever its size.
	MaxBytes int64
}

// Ring is a bounded buffer of the newest events. It is the queue between one writer and any number
// of readers, and also the history from which a reader can start.
//
// One producer goroutine at a time calls Push, Flush and Reset; for a state machine that is the
// goroutine in which Raft applies entries. Each reader has its
// own [Cursor].
//
// The writer never waits. When the ring is full it overwrites the oldest events, even if a reader
// still needs them. Such a reader receives a [Lagged] event with the exact range at its next read.
// A reader loses events in no other way. The events of an atomic batch are kept or lost together.
//
// The zero Ring is ready to use, with the default options.
type Ring struct {
	// # Why readers need no lock
	//
	// An event has a position. Positions grow by one. Push stores events at head and above, where
	// no reader looks. Flush then publishes them by storing head. So below head a reader finds
	// complete events, and the slots can be ordinary memory.
	//
	// But slots are reused. They are grouped into blocks, which are used in turn. A reader
	// increments the block's count of readers, then loads tail. The writer moves tail past the
	// events that it evicts, then loads the count. Go's atomics are sequentially consistent, so at
	// least one notices the other:
	//
	//   - The reader finds that its position was evicted, and leaves the block.
	//   - The writer finds the reader. It leaves the block to the reader, unchanged, and uses a new
	//     block instead.
	//
	// So the writer only writes to blocks without readers. A reader never sees a slot change, and
	// cannot mistake a new event for an old one (ABA). This is a hazard pointer (Michael, 2004)
	// with a count instead of the reader's identity, so the writer checks one word however many
	// readers there are.
	//
	// The writer may also replace a block of which a part is still valid, when it evicts events to
	// stay within MaxBytes. Therefore a reader loads head, then the block, increments the count,
	// and checks that the block is still the current one. Then the block has everything below that
	// head.
	//
	// # Costs
	//
	// A push is a few ordinary stores. Flush makes the only atomic store, which takes as long as
	// dozens of pushes while a reader spins. A full ring evicts several blocks at a time, shortly
	// before it needs them: a 64th of its slots, at most 512. The writer keeps its own copy of what
	// it needs to know of a block (blockInfo). Loading a word that readers write costs more than a
	// dozen pushes. The writer allocates only when it has to replace a block, that is, when a reader
	// was stopped in the middle of a read for as long as the ring takes to wrap around.
	//
	// # Why not a simpler way
	//
	// With an atomic pointer for each slot a push takes twice as long. A new block for every 64
	// events, left to the garbage collector, needs no counts, but then the writer always allocates.
	// A reader must not do anything else while it is in a block, or the writer has to replace the
	// block. So a reader enters blocks only within Cursor.Poll.
	//
	// # Why no wake-up is lost
	//
	// A reader that found no event increments the ring's count of parked readers and sets its own
	// flag. Then it looks at head once more before it blocks. The writer stores head, then loads the
	// count.
	// By sequential consistency the reader finds the event, or the writer finds the reader. While
	// no reader is parked, a Flush is a store and a load.

	blocks      []atomic.Pointer[block]
	size        uint64 // maximum number of events
	shift       uint64 // log2 of the slots in a block
	slotMask    uint64 // position & slotMask is the slot within the block
	evictStride uint64 // number of slots that a full ring evicts at a time
	maxBytes    int64
	hasFront    atomic.Bool // a Front is the producer and sets the revisions

	replicated atomic.Bool // set by Replicated

	_ [64]byte // the fields below are used only by the writer, and have their own cache lines

	baseRevision    uint64     // revision before the very first event; readers may load it once head is not 0
	next            uint64     // position of the next event
	roomEnd         uint64     // position at which Push must call makeRoom
	slots           []*Event   // slots of the block in which next is
	openBlock       *blockInfo // its blockInfo
	newestStart     uint64     // position at which the newest revision begins
	last            uint64     // revision of the newest event
	pushedBytes     int64      // total size of all events ever pushed
	byteLimit       int64      // value of pushedBytes above which events must be evicted
	flushed         uint64     // value of next at the last Flush
	flushedRevision uint64     // value of last at the last Flush
	oldest          uint64     // the writer's copy of tail
	blockInfos      []blockInfo

	_ [64]byte // loaded at every read, stored once for each block

	tail        atomic.Uint64 // positions below it are evicted
	lastEvicted atomic.Uint64 // revision of the newest published event, if it was evicted; see Revision
	lastReset   atomic.Uint64 // revision of the newest Reset

	_ [64]byte // stored by the writer, loaded by readers that spin

	head atomic.Uint64 // positions below it are published

	_ [64]byte // stored by readers that park

	parked atomic.Int32 // number of parked cursors

	quiet atomic.Uint64 // highest revision of [Ring.Quiet]

	mu      sync.Mutex // held to change cursors
	cursors atomic.Pointer[[]*Cursor]
}

// maxBlock is the maximum number of slots in a block.
const maxBlock = 64

// maxStride is the maximum number of slots that are evicted at a time.
const maxStride = 512

// NewRing returns an empty ring. The error wraps [ErrBadOption].
func NewRing(o RingOptions) (*Ring, error) {
	switch {
	case o.Slots == 0:
		o.Slots = DefaultSlots
	case o.Slots < 0 || o.Slots > MaxSlots:
		return nil, badOption("RingOptions.Slots", "is %d; use 1 to %d, or 0 for %d", o.Slots, MaxSlots, DefaultSlots)
	}
	switch {
	case o.MaxBytes == 0:
		o.MaxBytes = DefaultMaxBytes
	case o.MaxBytes < 0:
		return nil, badOption("RingOptions.MaxBytes", "is %d; use a positive number of bytes, or 0 for %d", o.MaxBytes, DefaultMaxBytes)
	}
	r := new(Ring)
	r.setUp(o)
	return r, nil
}

// setUp allocates the blocks. Readers use none of these fields before an event is published, so the
// producer may call setUp at the first Push.
func (r *Ring) setUp(o RingOptions) {
	o.MaxBytes = min(o.MaxBytes, math.MaxInt64/2) // so that sums of bytes cannot overflow
	size := uint64(1) << bits.Len64(uint64(o.Slots-1))
	slots := min(max(size/64, 1), maxBlock)
	// One block more than the events need: the newest revision may be as large as the ring, and
	// begin in the middle of a block.
	n := size/slots + 1
	r.blocks = make([]atomic.Pointer[block], n)
	r.size = size
	r.shift = uint64(bits.TrailingZeros64(slots))
	r.slotMask = slots - 1
	r.evictStride = min(max(size/64, 1), maxStride)
	r.maxBytes = o.MaxBytes
	r.byteLimit = o.MaxBytes
	r.blockInfos = make([]blockInfo, n)
	// Neighbours in the ring are not neighbours in memory. A processor that reads a block also
	// fetches what follows it in memory, and would take the next block away from the writer.
	const apart = 16
	for first := range apart {
		for i := first; i < len(r.blocks); i += apart {
			b := newBlock(slots)
			r.blocks[i].Store(b)
			r.blockInfos[i].slots = b.slots
		}
	}
}

// setUpDefaults sets up a zero Ring. Only the producer calls it.
func (r *Ring) setUpDefaults() {
	if r.size == 0 {
		r.setUp(RingOptions{Slots: DefaultSlots, MaxBytes: DefaultMaxBytes})
	}
}

// Push stages e. Readers see it after the next [Ring.Flush]. Only the producer goroutine may call it.
// Revisions must increase, the events of a batch must be consecutive, and each event must be pushed only
// once. Push never blocks. It allocates only to replace an oversized batch (see below), or a block in which a
// reader is stuck.
//
// A nil event is ignored, even within a batch. A producer that cannot report a change pushes a [Lagged] event
// instead, whose range starts above the previous revision. A batch with more events than the ring has slots
// cannot be kept; readers receive a Lagged event for its revision.
func (r *Ring) Push(e *Event) {
	if e == nil {
		return
	}
	begins := e.Batch == 0 || e.Revision != r.last // the first event of the batch may have been nil
	if uint64(e.BatchSize) > r.size {
		if r.size == 0 {
			r.setUpDefaults()
			r.Push(e)
			return
		}
		if !begins {
			return
		}
		e = &Event{Op: Lagged, PrevRevision: e.Revision, Revision: e.Revision, Time: e.Time}
	}
	pos := r.next
	if begins {
		r.newestStart = pos
	}
	if pos == r.roomEnd {
		r.makeRoom(pos)
	}
	at := pos & r.slotMask
	if begins && at < r.openBlock.start {
		r.openBlock.start = at
	}
	if pos > 0 {
		e.step = uint32(min(e.Revision-r.last, math.MaxUint32))
	} else {
		r.baseRevision = e.firstRevision() - 1
		if e.resetsAll() {
			r.baseRevision = e.Revision
		}
	}
	r.slots[at] = e
	r.last = e.Revision
	r.next = pos + 1
	if r.pushedBytes += e.bytes(); r.pushedBytes > r.byteLimit {
		r.evictToFit()
	}
}

// Flush publishes the staged events and wakes parked readers. Call it once for each batch of log
// entries, with all events of a revision staged. Only the producer goroutine may call it. It never
// blocks.
func (r *Ring) Flush() {
	r.head.Store(r.next)
	if r.parked.Load() > 0 {
		r.wake()
	}
	r.flushed, r.flushedRevision = r.next, r.last
}

// Quiet records that the state has advanced to a revision without an event, for example because a log entry
// was rejected. [Progress] events then carry this revision. Call it after Flush. Only the producer goroutine
// may call it.
func (r *Ring) Quiet(revision uint64) {
	if revision > r.last {
		r.quiet.Store(revision)
	}
}

// Reset removes all events from the ring and publishes a [Reset] event: the whole state was
// replaced by one at revision. Only the producer goroutine may call it. revision must be above all
// pushed ones, because readers skip events at or below the last revision that they have read.
//
// A producer that starts with an existing state calls Reset first, with the revision of that state.
// Otherwise the ring assumes that there was no change before the first event, and [FromRevision]
// accepts revisions for which events are missing.
func (r *Ring) Reset(revision uint64) {
	r.evict(r.next)
	r.lastReset.Store(revision) // before the event is published; see prepareReplay
	r.Push(&Event{Op: Reset, Revision: revision})
	r.Flush()
}

// Replicated declares that the ring's revisions come from a replicated log. Such revisions continue after a
// restart, and another replica may be ahead, so a watch may wait for a future revision. In any other ring, a
// watch from a future revision starts with a [Reset]; see [FromRevision].
//
// The producer calls Replicated once, before there is any watcher. It returns false if the ring already has a
// producer: one that called Replicated, or a [Front].
func (r *Ring) Replicated() bool {
	return !r.hasFront.Load() && r.replicated.CompareAndSwap(false, true)
}

// Revision returns the revision of the newest published event, or 0 if there is none. Any goroutine
// may call it.
func (r *Ring) Revision() uint64 {
	for {
		head := r.head.Load()
		if head == 0 {
			return 0
		}
		if e := r.peek(head - 1); e != nil {
			return e.Revision
		}
		// The newest published event was evicted before its successor was published.
		if last := r.lastEvicted.Load(); r.head.Load() == head {
			return last
		}
	}
}

// Len returns the number of events in the ring. Any goroutine may call it.
func (r *Ring) Len() int {
	tail := r.tail.Load()
	if head := r.head.Load(); head > tail {
		return int(head - tail)
	}
	return 0
}

// oldestStart returns the lowest revision from which a watch can start without missing an event.
func (r *Ring) oldestStart() uint64 {
	for {
		tail, head := r.tail.Load(), r.head.Load()
		if head == 0 {
			return 0 // nothing was published yet
		}
		if tail >= head {
			return r.Revision() + 1 // all published events were evicted
		}
		e := r.peek(tail)
		if e != nil && e.resetsAll() && tail+1 < head {
			if next := r.peek(tail + 1); next == nil || next.resetsAll() {
				e = next // the second Reset has the right revision of the state; see Event.PrevRevision
			}
		}
		switch {
		case e == nil:
			continue // evicted meanwhile
		case e.resetsAll():
			return e.Revision + 1
		case e.step == 0:
			return 0
		}
		return e.Revision - uint64(e.step) + 1
	}
}

// highestStart returns the highest revision above which an existing cursor begins. It is called
// before the first event is pushed.
func (r *Ring) highestStart() (revision uint64) {
	for _, c := range r.registeredCursors() {
		revision = max(revision, c.last)
	}
	return revision
}

// wake wakes every parked cursor, unless its skipWakeup says that it can stay parked.
func (r *Ring) wake() {
	for _, c := range r.registeredCursors() {
		if c.parked.Load() && (c.skipWakeup == nil || !c.skipWakeup()) {
			c.unpark(true)
		}
	}
}

// registeredCursors returns the ring's list of cursors.
func (r *Ring) registeredCursors() []*Cursor {
	if list := r.cursors.Load(); list != nil {
		return *list
	}
	return nil
}

func (r *Ring) addCursor(c *Cursor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.registeredCursors()
	list := make([]*Cursor, 0, len(old)+1)
	list = append(append(list, old...), c)
	r.cursors.Store(&list)
}

func (r *Ring) removeCursor(c *Cursor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.registeredCursors()
	list := make([]*Cursor, 0, len(old))
	for _, o := range old {
		if o != c {
			list = append(list, o)
		}
	}
	r.cursors.Store(&list)
}
