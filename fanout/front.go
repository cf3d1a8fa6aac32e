package fanout

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// MaxProducers is the maximum number of producers of a [Front].
const MaxProducers = 1<<16 - 1

// Front lets several producers publish to one [Ring]. It is for an application with several Raft
// groups, each with its own apply goroutine, that has one registry and one dispatcher for all.
//
// Watchers receive the events of a producer in the order in which it pushed them, and batches
// whole. A producer never waits for a watcher or the dispatcher. It may wait for another producer
// while that one moves its events into the ring, which takes a few nanoseconds per event.
//
// All watchers see the events of different producers in the same order. The front numbers the
// revisions of all producers from 1, and [Event.Revision] is that number. The package's guarantees
// apply to it, but it depends on timing in this process and means nothing after a restart or on
// another node. A registry whose ring has a front therefore rejects [FromRevision] and
// [WithInitial].
//
// [Event.SourceRevision] is the producer's own revision. PrevRevision refers to it, within the
// events of one [Event.Source].
//
// Deprecated: Give each state machine its own [Ring], or use a [Bus] for keys that several
// goroutines write. A Front keeps working, but its watchers cannot resume or read initial values.
type Front struct {
	producers atomic.Uint32

	mu       sync.Mutex // held by the ring's current producer
	ring     *Ring
	revision uint64 // revision of the newest event in the ring
}

// NewFront returns a front for ring. The ring must be new: nothing was pushed, and preferably it
// has no dispatcher yet. From then on only the front may push to it. The error wraps
// [ErrBadOption].
//
// Deprecated: See [Front].
func NewFront(ring *Ring) (*Front, error) {
	switch {
	case ring == nil:
		return nil, fmt.Errorf("%w: a front needs a ring", ErrBadOption)
	case ring.next > 0:
		return nil, fmt.Errorf("%w: the ring already has events; use a new ring for the front", ErrBadOption)
	case ring.replicated.Load():
		return nil, fmt.Errorf("%w: the ring already has a producer, which called Ring.Replicated; use a new ring for the front", ErrBadOption)
	case ring.highestStart() > 0:
		return nil, fmt.Errorf("%w: a reader of the ring starts after revision %d (DispatcherOptions.After or Ring.Cursor), but the revisions of a Front start from 1 in each process; use 0", ErrBadOption, ring.highestStart())
	case !ring.hasFront.CompareAndSwap(false, true):
		return nil, fmt.Errorf("%w: the ring already has a front; use that one, with another producer", ErrBadOption)
	}
	return &Front{ring: ring}, nil
}

// Producer returns a new producer. Use one for each goroutine that makes changes. Producers are
// numbered from 1, as in [Event.Source], and a number is never reused. The error wraps
// [ErrBadOption] if there are already [MaxProducers]. Any goroutine may call it.
func (f *Front) Producer() (*Producer, error) {
	for {
		n := f.producers.Load()
		if n >= MaxProducers {
			return nil, fmt.Errorf("%w: the front already has %d producers, the maximum; reuse one of them", ErrBadOption, n)
		}
		if f.producers.CompareAndSwap(n, n+1) {
			return &Producer{front: f, source: uint16(n + 1), staged: new([]*Event)}, nil
		}
	}
}

// Dropped returns 0.
//
// Deprecated: a front drops nothing. [Stats] count the events that the ring loses.
func (f *Front) Dropped() uint64 { return 0 }

// Producer publishes the changes of one state machine through a [Front]. One goroutine at a time
// may use it.
//
// Deprecated: See [Front].
type Producer struct {
	front  *Front
	source uint16
	staged *[]*Event // a pointer keeps Producer comparable
}

// maxKept is the largest capacity that a producer retains between flushes.
const maxKept = 1024

// Push stages e. Readers see it after the next [Producer.Flush]. e.Revision is the producer's own
// revision. As with [Ring.Push], the events of a batch come consecutively, each event is pushed
// once, and a nil event is ignored. Neither e nor its values are copied, so do not modify them
// afterwards.
//
// The front sets Source, SourceRevision and, at any later time, Revision, so do not read these
// fields after Push.
func (p *Producer) Push(e *Event) {
	if e == nil {
		return
	}
	e.Source, e.SourceRevision = p.source, e.Revision
	*p.staged = append(*p.staged, e)
}

// Flush publishes the staged events and wakes parked readers. It waits only for other producers
// that flush at the same time. All events of a revision must be staged before Flush.
func (p *Producer) Flush() {
	events := *p.staged
	if len(events) == 0 {
		return
	}
	p.front.publish(events)
	clear(events)
	*p.staged = events[:0]
	if cap(events) > maxKept {
		*p.staged = nil
	}
}

// Reset publishes a [Reset] event after the staged events. Call it when the whole state of this
// producer was replaced by one at revision. The ring keeps its events, because those of other
// producers are still valid.
func (p *Producer) Reset(revision uint64) {
	p.Push(&Event{Op: Reset, Revision: revision})
	p.Flush()
}

// publish numbers the events of one producer and pushes them to the ring.
func (f *Front) publish(events []*Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, e := range events {
		if e.Batch == 0 || i == 0 || e.SourceRevision != events[i-1].SourceRevision {
			f.revision++
		}
		e.Revision = f.revision
		if e.Op == Lagged {
			e.PrevRevision = f.revision // the lost range in the producer's revisions would mislead readers
		}
		f.ring.Push(e)
	}
	f.ring.Flush()
}
