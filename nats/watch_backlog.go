package nats

import (
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// itemOverhead is the approximate memory that an update takes in addition to its key and value,
// in bytes.
const itemOverhead = 256

// eventBytes returns the approximate memory of an update with this event, which may be nil.
func eventBytes(e *fanout.Event) int {
	if e == nil {
		return itemOverhead
	}
	return itemOverhead + len(e.Key) + len(e.Value)
}

// queuedUpdate is an update with what its consumer does not see.
type queuedUpdate struct {
	Update
	at     clusterid.Position // of the state that the updates up to this one add up to; zero if there is none
	lateAt time.Duration      // when it has waited too long, on the clock of the [consumer]; 0 for never

	// earlier holds the changes of the same revision that precede Event; see [Watch.pushRevision].
	earlier []*fanout.Event
}

// bytes returns the approximate memory of the update.
func (u *queuedUpdate) bytes() int {
	n := eventBytes(u.Event)
	for _, e := range u.earlier {
		n += eventBytes(e)
	}
	return n
}

// backlog is the queue of updates that wait for the consumer of a watch. It is limited by count
// and by bytes.
//
// It is a list of blocks that all watches recycle, so an initial state produces no garbage however
// far the consumer is behind, and an empty backlog takes no memory.
type backlog struct {
	first, last *block // nil if the queue is empty
	head        int    // index of the oldest update in first
	count       int
	earlier     int // changes in queuedUpdate.earlier, which count toward maxItems
	bytes       int
	maxItems    int
	maxBytes    int
}

const blockSize = 16

type block struct {
	items [blockSize]queuedUpdate
	next  *block
}

// freeBlocks holds zeroed blocks.
var freeBlocks = sync.Pool{New: func() any { return new(block) }}

func (b *backlog) len() int { return b.count }

// full reports whether there is no room for another change. An empty queue accepts any change,
// however large.
func (b *backlog) full() bool { return b.count+b.earlier >= b.maxItems || b.bytes >= b.maxBytes }

// halfEmpty reports whether at least half of the queue is free.
func (b *backlog) halfEmpty() bool {
	return b.count+b.earlier <= b.maxItems/2 && b.bytes <= b.maxBytes/2
}

// oldest and newest return the updates at the ends of the queue, which must not be empty.
func (b *backlog) oldest() *queuedUpdate { return &b.first.items[b.head] }
func (b *backlog) newest() *queuedUpdate { return &b.last.items[(b.head+b.count-1)%blockSize] }

func (b *backlog) push(u Update, earlier ...*fanout.Event) {
	slot := (b.head + b.count) % blockSize
	if slot == 0 {
		added := freeBlocks.Get().(*block)
		if b.last == nil {
			b.first = added
		} else {
			b.last.next = added
		}
		b.last = added
	}
	b.last.items[slot] = queuedUpdate{Update: u, earlier: earlier}
	b.count++
	b.earlier += len(earlier)
	b.bytes += b.last.items[slot].bytes()
}

func (b *backlog) pop() (u queuedUpdate, ok bool) {
	if b.count == 0 {
		return queuedUpdate{}, false
	}
	u, b.first.items[b.head] = b.first.items[b.head], queuedUpdate{}
	b.count--
	b.earlier -= len(u.earlier)
	b.bytes -= u.bytes()
	b.head++
	if b.head == blockSize || b.count == 0 {
		used := b.first
		b.first, b.head, used.next = used.next, 0, nil
		if b.first == nil {
			b.last = nil
		}
		freeBlocks.Put(used)
	}
	return u, true
}
