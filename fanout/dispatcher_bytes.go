package fanout

import (
	"math"
	"sync"
	"sync/atomic"
)

// byteLimits bounds the memory of the events that wait for watchers made with [WithBufferBytes]
// and [DropOldest]. It comes on top of the limit of each buffer.
//
// Watchers share events: a thousand slow watchers of a key hold its changes once. So adding up
// their buffers would say nothing. Instead, a watcher may hold a change only until so many bytes of
// other events have followed. Then all these watchers together hold no more than that.
//
// The dispatcher notes which revision it has reached after each byteStep, and visits the watchers
// then. Their deliveries cost nothing extra.
type byteLimits struct {
	used atomic.Bool // there are such watchers

	mu       sync.Mutex
	watchers map[*watcher]int // the limit of each, in steps

	// Only the dispatcher uses these.
	reached []uint64 // revision at the end of each step, newest last
	bytes   int64    // since the last step
}

const (
	byteStep = MinBufferBytes
	maxSteps = MaxBufferBytes / byteStep
)

// byteSteps returns a limit in units of byteStep, rounded up.
func byteSteps(bytes int64) uint16 { return uint16((bytes + byteStep - 1) / byteStep) }

func (l *byteLimits) add(w *watcher, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.watchers == nil {
		l.watchers = make(map[*watcher]int)
	}
	l.watchers[w] = int(byteSteps(bytes))
	l.used.Store(true)
}

func (l *byteLimits) remove(w *watcher) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.watchers, w)
	l.used.Store(len(l.watchers) > 0)
}

// count adds the bytes of events that the dispatcher has read. It returns true at the end of a step.
func (l *byteLimits) count(events []*Event) (step bool) {
	for _, e := range events {
		for l.bytes += e.bytes(); l.bytes >= byteStep; l.bytes -= byteStep {
			l.reached = append(l.reached, e.Revision)
			step = true
		}
	}
	if old := len(l.reached) - maxSteps - 1; old > 0 {
		l.reached = append(l.reached[:0], l.reached[old:]...)
	}
	return step
}

// limitBytes drops changes that have waited for too many bytes. events were read, but not delivered
// yet.
func (d *Dispatcher) limitBytes(events []*Event) {
	l := &d.registry.byteLimits
	if !l.used.Load() || !l.count(events) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for w, steps := range l.watchers {
		if last := len(l.reached) - 1 - steps; last >= 0 {
			d.registry.stats.dropped.Add(w.dropUpTo(l.reached[last]))
		}
	}
}

// dropUpTo drops the waiting changes up to a revision, and returns their number.
func (w *watcher) dropUpTo(revision uint64) (dropped uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.flags.has(ended) {
		return 0
	}
	dropped = w.buf.dropUpTo(revision)
	w.dropped += dropped
	return dropped
}

// dropUpTo drops the changes up to a revision. One Lagged event takes their place. The rest of a
// batch stays if the consumer has received a part of it.
func (b *buffer) dropUpTo(revision uint64) (dropped uint64) {
	if b.queue == nil && (b.single == nil || b.single.Revision > revision) {
		return 0
	}
	for q := b.slots(0); q.oldest() <= revision; {
		dropped += uint64(q.dropFront())
	}
	return dropped
}

// oldest returns the revision that dropFront would drop.
func (q *queue) oldest() uint64 {
	for i := q.begunBatch; i < q.n; i++ {
		if e := *q.slot(i); e.Op != Lagged {
			return e.Revision
		}
	}
	return math.MaxUint64
}
