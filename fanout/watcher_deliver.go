package fanout

import "fmt"

// losses describes what a watcher lost in a delivery.
type losses struct {
	dropped uint64
	cancel  error // set if the policy ends the watcher; the error for it
}

// deliver adds events to the watcher's buffer. events contains whole revisions, in order. Only the
// dispatcher calls it, without holding any lock.
func (w *watcher) deliver(events []*Event, gaps *gaps) (l losses) {
	w.mu.Lock()
	for len(events) > 0 && events[0].Revision <= w.after {
		events = events[1:]
	}
	if w.flags.has(ended) || len(events) == 0 {
		w.mu.Unlock()
		return losses{}
	}
	l.cancel = w.noteGaps(gaps)
	if w.extra != nil {
		w.extra.progress = nil
	}
	if w.buf.queue != nil { // only a consumer that is behind pays for the byte limit
		w.buf.countBytes()
	}
	w.buf.reserve(len(events))
	for len(events) > 0 && l.cancel == nil {
		size := 1
		if e := events[0]; e.inBatch() {
			for size < len(events) && events[size].sameBatch(e) {
				size++
			}
		}
		group := events[:size]
		events = events[size:]
		if w.buf.ops != 0 {
			if group = w.buf.wanted(group); len(group) == 0 {
				continue
			}
		}
		dropped, conflated, cancel := w.buf.put(group)
		if cancel {
			l.cancel = laggedFrom(group[0].Revision)
			break
		}
		w.matched += uint64(len(group))
		if conflated > 0 {
			w.extra.conflated += conflated
		}
		w.dropped += dropped
		l.dropped += dropped
	}
	wake := w.pendingWake()
	w.mu.Unlock()
	signal(wake)
	return l
}

// laggedFrom returns the error with which the policy Cancel ends a watcher.
func laggedFrom(from uint64) error {
	return fmt.Errorf("%w: events starting at revision %d were lost; read the state and watch again", ErrLagged, from)
}
