package fanout

import (
	"context"
	"log/slog"
	"time"
)

const reportPeriod = time.Minute // the log gets at most one line about losses in this time

// lossReport logs what watchers lost, at most one line in each reportPeriod. If a loss follows a
// line too soon, a timer makes the dispatcher log it at the end of the period, even if no event
// comes by then. No timer runs otherwise. Only the dispatcher's goroutine uses it.
type lossReport struct {
	last          time.Time
	dropped, lost uint64 // as of the last line
	timer         *time.Timer
}

// update logs new losses, or starts the timer if the period is not over.
func (l *lossReport) update(d *Dispatcher) {
	if !l.hasNews(d.registry) || !d.options.Logger.Enabled(context.Background(), slog.LevelWarn) {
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

// finish logs the remaining losses when the dispatcher ends.
func (l *lossReport) finish(d *Dispatcher) {
	if l.hasNews(d.registry) {
		l.write(d)
	}
}

func (l *lossReport) hasNews(r *Registry) bool {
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

// Delivery describes one read of the ring and its delivery, for DispatcherOptions.Observe.
type Delivery struct {
	Events    int           // events read, including control events
	Offers    int           // deliveries to watchers; a watcher may need several for one read
	Dropped   uint64        // events lost to full buffers
	Took      time.Duration // time to look up the watchers and deliver the events
	Age       time.Duration // age of the oldest event after the delivery, by its Time; 0 if it has none
	Remaining uint64        // distance in revisions from the last event read to the newest one published
}

// deliverObserved delivers events and calls DispatcherOptions.Observe.
func (d *Dispatcher) deliverObserved(events []*Event) {
	begun := time.Now()
	dropped := d.registry.stats.dropped.Load()
	d.offers = 0
	d.deliver(events)
	now := time.Now()
	o := Delivery{
		Events:    len(events),
		Offers:    d.offers,
		Dropped:   d.registry.stats.dropped.Load() - dropped,
		Took:      now.Sub(begun),
		Remaining: d.ring.Revision() - d.cursor.Last(),
	}
	if at := events[0].Time; !at.IsZero() {
		o.Age = max(0, now.Sub(at))
	}
	d.options.Observe(o)
}
