package watch

import (
	"fmt"
	"io"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/nats"
)

// meter prints the rate and delays of the last second, and totals since the start, as one line each
// time. On a terminal it redraws its rows in place instead, unless a message was printed below
// them.
type meter struct {
	w        io.Writer
	reporter *connect.Reporter
	from     *watchSet
	redraw   bool
	drawn    int // number of lines on the terminal

	now   func() time.Time
	since time.Time // time of the last print
	count int64     // changes since then
	total int64
	lag   *hdrhistogram.Histogram // delays of the changes since then, in microseconds
	stale bool
}

const (
	maxLag    = time.Hour // longer delays are clamped to this
	lagDigits = 3
)

func newMeter(w io.Writer, reporter *connect.Reporter, from *watchSet, redraw bool) *meter {
	return &meter{
		w: w, reporter: reporter, from: from, redraw: redraw, now: time.Now, since: time.Now(),
		lag: hdrhistogram.New(1, maxLag.Microseconds(), lagDigits),
	}
}

func (m *meter) change(u nats.Update) {
	m.count++
	m.total++
	if u.Asked {
		return // the value was read, not published, so its age is not a delivery delay
	}
	lag := min(max(m.now().Sub(u.Event.Time), time.Microsecond), maxLag)
	m.lag.RecordValue(lag.Microseconds()) // lag is within the histogram's bounds, so there is no error
}

func (m *meter) note(u nats.Update) {
	switch u.Kind {
	case nats.Stale:
		m.stale = true
	case nats.Fresh:
		m.stale = false
	}
}

func (m *meter) print() error {
	now := m.now()
	rate := float64(m.count) / now.Sub(m.since).Seconds()
	at := func(p float64) string {
		if m.lag.TotalCount() == 0 {
			return "-"
		}
		return (time.Duration(m.lag.ValueAtPercentile(p)) * time.Microsecond).String()
	}
	s := m.from.stats()
	state := "fresh"
	if m.stale {
		state = "stale"
	}
	var err error
	if m.redraw {
		rows := []string{
			fmt.Sprintf("changes   %d, %.0f/s", m.total, rate),
			fmt.Sprintf("delay     p50 %s, p99 %s, max %s", at(50), at(99), at(100)),
			fmt.Sprintf("losses    %d found, %d changes recovered, %d catch-ups", s.Losses, s.Healed, s.CatchUps),
			fmt.Sprintf("keys      %d, %d updates pending, %s", s.Keys, s.Pending, state),
		}
		err = m.reporter.Draw(func(interleaved bool) error { return m.draw(rows, interleaved) })
	} else {
		_, err = fmt.Fprintf(m.w, "changes %d rate %.0f/s delay p50 %s p99 %s max %s losses %d healed %d catch-ups %d keys %d waiting %d %s\n",
			m.total, rate, at(50), at(99), at(100), s.Losses, s.Healed, s.CatchUps, s.Keys, s.Pending, state)
	}
	m.since, m.count = now, 0
	m.lag.Reset()
	return err
}

func (m *meter) draw(rows []string, interleaved bool) (err error) {
	if m.drawn > 0 && !interleaved {
		fmt.Fprintf(m.w, "\x1b[%dA", m.drawn)
	}
	for _, row := range rows {
		_, err = fmt.Fprintf(m.w, "\x1b[2K%s\n", row)
	}
	m.drawn = len(rows)
	return err
}
