package fanout

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// gaps holds the ranges of revisions that the dispatcher missed because the ring wrapped around.
// All watchers lost them. A range stays in the list until every watcher has been notified.
//
// A watcher is notified before its next event. To reach watchers that get no next event, the
// dispatcher walks the roster, notifying gapSlice watchers after each read of the ring. Notifying a
// million in one pass would take half a second, in which the ring could wrap around again.
//
// Only the dispatcher's goroutine uses it.
type gaps struct {
	list    []gap  // oldest first
	end     int    // the walk still has to visit the roster slots below end; negative before its first slice
	through uint64 // when the walk ends, every watcher has been notified of the gaps up to this revision
}

// gap is a range of lost revisions, both ends included.
type gap struct{ from, to uint64 }

// gapSlice is how many watchers are notified between two reads of the ring.
const gapSlice = 256

func (g *gaps) add(from, to uint64) {
	g.list = append(g.list, gap{from, to})
	if len(g.list) == 1 {
		g.begin()
	}
}

// begin starts a walk over all watchers.
func (g *gaps) begin() { g.end, g.through = -1, g.newest() }

// newest returns the last revision of the newest gap, or 0 if there is none.
func (g *gaps) newest() uint64 {
	if len(g.list) == 0 {
		return 0
	}
	return g.list[len(g.list)-1].to
}

// since returns one range that covers every gap above revision, or 0, 0 if there is none. One range
// is accurate for a watcher that was notified of all gaps up to revision: it received no event
// between the later gaps, or it would have been notified before that event.
func (g *gaps) since(revision uint64) (from, to uint64) {
	for _, gap := range g.list {
		if gap.to > revision {
			return max(gap.from, revision+1), g.newest()
		}
	}
	return 0, 0
}

// forget removes the gaps that this walk has reported to every watcher, and starts the next walk.
func (g *gaps) forget() {
	n := 0
	for n < len(g.list) && g.list[n].to <= g.through {
		n++
	}
	g.list = append(g.list[:0], g.list[n:]...)
	g.begin()
}

// addGap records that the dispatcher missed the revisions from..to.
func (d *Dispatcher) addGap(from, to uint64) {
	d.gaps.add(from, to)
	d.countGap(from, to)
}

func (d *Dispatcher) countGap(from, to uint64) {
	d.registry.stats.gaps.Add(1)
	d.registry.stats.lost.Add(to - from + 1)
}

// reportGaps notifies the next few watchers of the gaps.
func (d *Dispatcher) reportGaps() {
	if len(d.gaps.list) == 0 {
		return
	}
	var slice [gapSlice]*watcher
	list, end := d.registry.roster.slice(d.gaps.end, slice[:0])
	for _, w := range list {
		if cause := w.reportGaps(&d.gaps); cause != nil {
			d.cancel(w, cause)
		}
	}
	d.gaps.end = end
	if end == 0 {
		d.gaps.forget()
	}
}

// reportGaps notifies the watcher of gaps. It returns an error if the policy requires closing the
// watcher.
func (w *watcher) reportGaps(gaps *gaps) (cancel error) {
	w.mu.Lock()
	if !w.flags.has(ended) {
		cancel = w.noteGaps(gaps)
	}
	wake := w.pendingWake()
	w.mu.Unlock()
	timing.Wake(wake)
	return cancel
}

// noteGaps is reportGaps for a caller that holds mu.
func (w *watcher) noteGaps(gaps *gaps) (cancel error) {
	if gaps.newest() <= w.after {
		return nil
	}
	from, to := gaps.since(w.after)
	w.after = to
	if w.extra != nil {
		w.extra.progress = nil
	}
	if w.buf.policy == Cancel {
		return laggedFrom(from)
	}
	w.buf.lose(from, to)
	return nil
}

// byteLimits bounds the total memory of the events pending for watchers created with
// [WithBufferBytes] and [DropOldest]. It applies in addition to each buffer's own limit.
//
// Watchers share events: a thousand slow watchers of a key hold one copy of its changes, so the sum
// of their buffers is meaningless. Instead, a watcher may hold a change only until its limit in
// bytes of later events has passed through the dispatcher. All these watchers together then hold no
// more than that.
//
// The dispatcher records its revision after every byteStep bytes, and visits the watchers only
// then, so deliveries to them cost nothing extra.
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

// count adds the size of events that the dispatcher has read, and reports whether they completed a
// step.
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

// limitBytes drops pending changes that too many bytes of later events have followed. Call it with
// the events of a read, before delivering them.
func (d *Dispatcher) limitBytes(events []*Event) {
	l := &d.registry.byteLimits
	if !l.used.Load() || !l.count(events) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for w, steps := range l.watchers {
		if last := len(l.reached) - 1 - steps; last >= 0 {
			if dropped := w.dropUpTo(l.reached[last]); !w.flags.has(unlisted) {
				d.registry.stats.dropped.Add(dropped)
			}
		}
	}
}

// dropUpTo drops the pending changes up to a revision, and returns their number.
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

const reportPeriod = time.Minute // minimum time between log lines about losses

// lossReport logs the watchers' losses, at most once per reportPeriod. If a loss follows a line too
// soon, a timer makes the dispatcher log it at the end of the period, even if no further event
// arrives. No timer runs otherwise. Only the dispatcher's goroutine uses it.
type lossReport struct {
	last          time.Time
	dropped, lost uint64 // as of the last line
	timer         *time.Timer
}

// update logs new losses, or starts the timer if the period is not over.
func (l *lossReport) update(d *Dispatcher) {
	if !l.hasNewLosses(d.registry) || !d.options.Logger.Enabled(context.Background(), slog.LevelWarn) {
		return
	}
	if left := reportPeriod - time.Since(l.last); left > 0 {
		if l.timer == nil {
			l.timer = time.NewTimer(left)
			d.cursor.reportDue = l.timer.C
		}
		return
	}
	l.write(d)
}

// finish logs the remaining losses when the dispatcher stops.
func (l *lossReport) finish(d *Dispatcher) {
	if l.hasNewLosses(d.registry) {
		l.write(d)
	}
}

func (l *lossReport) hasNewLosses(r *Registry) bool {
	return r.stats.dropped.Load() != l.dropped || r.stats.lost.Load() != l.lost
}

func (l *lossReport) write(d *Dispatcher) {
	r := d.registry
	dropped, lost := r.stats.dropped.Load(), r.stats.lost.Load()
	d.options.Logger.Warn("watchers lost events",
		"dropped", dropped-l.dropped, "gap_revisions", lost-l.lost, "watchers", r.Len(), "period", reportPeriod)
	l.last, l.dropped, l.lost = time.Now(), dropped, lost
	if l.timer != nil {
		l.timer.Stop()
		l.timer, d.cursor.reportDue = nil, nil
	}
}
