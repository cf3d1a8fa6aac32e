package fanout

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	drainTimeout = time.Second // how long a stopped dispatcher keeps delivering
	drainRead    = 256         // events between two checks of that deadline
)

// closeError returns the error with which watchers close when the context of [Dispatcher.Run] has
// ended.
func closeError(ctx context.Context) error {
	if cause := context.Cause(ctx); errors.Is(cause, ErrClosed) {
		return cause
	}
	return ErrClosed
}

// drain gives each watcher its changes that have been published so far, or a Lagged event for them.
// It does not follow a producer that is still running.
func (d *Dispatcher) drain(closed error) {
	through, deadline := d.ring.Revision(), time.Now().Add(drainTimeout)
	events := make([]*Event, 0, drainRead)
	d.skipUnwatched() // the ring may have evicted those events, which is no loss
	for d.cursor.Last() < through && time.Now().Before(deadline) {
		read := d.cursor.Poll(events)
		if len(read) == 0 {
			break
		}
		d.deliverRead(read)
	}
	d.reportAllGaps()
	if d.cursor.Last() < through {
		d.abandon(through, closed)
		d.delivered.Store(through)
	}
}

// abandon reports the undelivered events up to a revision as lost, but only to the watchers that
// they match.
//
// It starts with the newest event, so the first match of a watcher is the end of its loss. Closing
// the watcher then takes it out of the registry, which makes the cost the sum of events and
// watchers instead of their product.
func (d *Dispatcher) abandon(through uint64, closed error) {
	from := d.cursor.Last() + 1
	events := d.cursor.Poll(make([]*Event, 0, d.ring.Len()+1))
	if d.cursor.Last() < through || slices.ContainsFunc(events, (*Event).Control) { // any key may have changed
		d.addGap(from, through)
		d.reportAllGaps()
		return
	}
	d.countGap(from, through)
	var ops opSet
	for _, e := range events {
		ops |= 1 << e.Op
	}
	for _, e := range slices.Backward(events) {
		lost := gaps{list: []gap{{from, e.Revision}}}
		for _, w := range d.registry.watchersOf(e.Key) {
			if w.wantsAny(ops) {
				if cause := w.reportGaps(&lost); cause != nil {
					d.cancel(w, cause)
				}
			}
			w.end(closed, true)
		}
	}
}

func (w *watcher) wantsAny(ops opSet) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.buf.ops == 0 || w.buf.ops&ops != 0
}

func (d *Dispatcher) reportAllGaps() {
	for len(d.gaps.list) > 0 {
		d.reportGaps()
	}
}

// watchersOf returns the watchers that a key matches.
func (r *Registry) watchersOf(key string) []*watcher {
	all := r.patterns.match(key, nil)
	for _, w := range []*watcher{r.keys.find(r.keys.hash(key), key), r.patterns.everything.Load()} {
		for ; w != nil; w = w.next.Load() {
			all = append(all, w)
		}
	}
	return all
}
