package fanout

import (
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// progress sends [Progress] events to the watchers that requested them. They share one ticker,
// which runs only while there are such watchers.
//
// A Progress event reports the revision that the dispatcher has reached. It is stored outside the
// watcher's buffer, is received only when the buffer is empty, and is discarded when the watcher
// gets a new event. It therefore needs no buffer space and cannot overtake a change.
type progress struct {
	requested atomic.Bool // start a round now; see [Registry.requestProgress]
	ticker    *time.Ticker
	reported  uint64 // the highest revision of a Progress event
	active    bool   // a round of notifications is in progress
	end       int    // the round still has to visit the roster slots below end; negative before its first slice
}

const progressSlice = 256 // watchers notified between two reads of the ring

// requestProgress makes the dispatcher send Progress events now instead of at the next tick.
func (r *Registry) requestProgress() {
	if f := r.feed.Load(); f != nil {
		f.dispatcher.progress.requested.Store(true)
		timing.Wake(f.dispatcher.cursor.wake)
	}
}

// tick starts the ticker when a watcher wants progress and stops it when none does. It starts a
// round at each tick, and on request.
func (p *progress) tick(d *Dispatcher) {
	wanted := d.registry.progressWatchers.Load() > 0
	switch {
	case wanted && p.ticker == nil:
		p.ticker = time.NewTicker(d.options.ProgressInterval)
		d.cursor.progressTick = p.ticker.C
	case !wanted && p.ticker != nil:
		p.stop(d)
	}
	if p.ticker == nil || p.active {
		return
	}
	if requested := p.requested.Load() && p.requested.Swap(false); !requested && !d.cursor.progressDue {
		select {
		case <-d.cursor.progressTick:
		default:
			return
		}
	}
	d.cursor.progressDue = false
	p.active, p.end = true, -1
}

func (p *progress) stop(d *Dispatcher) {
	if p.ticker != nil {
		p.ticker.Stop()
		p.ticker, d.cursor.progressTick, d.cursor.progressDue, p.active = nil, nil, false, false
	}
}

// notifySome notifies the next few watchers.
func (p *progress) notifySome(d *Dispatcher) {
	if !p.active {
		return
	}
	var slice [progressSlice]*watcher
	list, end := d.registry.progress.slice(p.end, slice[:0])
	e := &Event{Op: Progress, Revision: d.reached()}
	p.reported = max(p.reported, e.Revision)
	for _, w := range list {
		if cause := w.noteProgress(e, &d.gaps); cause != nil {
			d.cancel(w, cause)
		}
	}
	p.end, p.active = end, end > 0
}

// reached returns the revision up to which the dispatcher has delivered everything.
func (d *Dispatcher) reached() uint64 {
	quiet := d.ring.quiet.Load() // loaded before the check, so that all events up to it are in the ring
	if !d.cursor.atHead() {
		return d.cursor.Last()
	}
	return max(quiet, d.cursor.Last())
}

// wantsProgress reports whether the watcher was created with [WithProgress]. It takes the lock
// because a consumer may be allocating extra concurrently.
func (w *watcher) wantsProgress() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.extra != nil && w.extra.wantProgress
}

// noteProgress stores e for the consumer, who receives it after any gaps.
func (w *watcher) noteProgress(e *Event, gaps *gaps) (cancel error) {
	w.mu.Lock()
	if !w.flags.has(ended) && e.Revision >= w.after {
		if cancel = w.noteGaps(gaps); cancel == nil {
			w.extra.progress = e
		}
	}
	wake := w.pendingWake()
	w.mu.Unlock()
	timing.Wake(wake)
	return cancel
}
