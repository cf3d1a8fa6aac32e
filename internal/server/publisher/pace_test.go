package publisher

import (
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// writes returns the events of n separate writes.
func writes(n int) []*fanout.Event { return slices.Repeat([]*fanout.Event{{}}, n) }

// TestPauseOnlyForBacklog: however slowly the server replies, publishing pauses only if several
// writes were waiting.
func TestPauseOnlyForBacklog(t *testing.T) {
	t.Parallel()
	p := &Publisher{o: Options{Interest: func(string) bool { return true }}}
	p.pace.roundTrip.Store(int64(time.Second))
	for name, c := range map[string]struct {
		events []*fanout.Event
		want   time.Duration
	}{
		"one write":   {writes(1), 0},
		"one batch":   {[]*fanout.Event{{BatchSize: 3}, {Batch: 1, BatchSize: 3}, {Batch: 2, BatchSize: 3}}, 0},
		"two writes":  {writes(2), pausePerWrite},
		"many writes": {writes(100), longestPause},
	} {
		if got := p.pause(c.events); got != c.want {
			t.Errorf("%s: the pause is %v, want %v", name, got, c.want)
		}
	}
}

// TestPauseWhileBusy checks that publishing pauses only while the server's replies stay slow.
func TestPauseWhileBusy(t *testing.T) {
	t.Parallel()
	const prompt, late = 50 * time.Microsecond, 2 * time.Millisecond
	p := &Publisher{o: Options{Interest: func(string) bool { return true }}}
	now := time.Now()
	answers := func(n int, every, took time.Duration) {
		for range n {
			now = now.Add(every)
			p.pace.observe(now, took)
		}
	}
	for _, step := range []struct {
		what        string
		n           int
		every, took time.Duration
		least, most time.Duration // of the pause
	}{
		{"a free processor", 100, pingPause, prompt, 0, 0},
		{"one late answer", 1, pingPause, late, 0, 0},
		{"prompt ones again", 100, pingPause, prompt, 0, 0},
		{"busy processors", 20, pingPause, late, longestPause, longestPause},
		{"free ones again, soon", 10, pingPause, prompt, 1, longestPause},
		{"free ones again", 50, pingPause, prompt, 0, 0},
		{"busy ones again", 20, pingPause, late, longestPause, longestPause},
		{"the next beacon", 1, time.Second, prompt, 0, 0},
	} {
		answers(step.n, step.every, step.took)
		if got := p.pause(writes(3)); got < step.least || got > step.most {
			t.Errorf("%s: pause() = %v, want %v to %v", step.what, got, step.least, step.most)
		}
	}
	answers(20, pingPause, late)
	if got := p.pause(writes(publishBatch)); got != 0 {
		t.Errorf("pause() = %v while more events are pending, want 0", got)
	}
	p.o.Interest = nil
	if got := p.pause(writes(3)); got != 0 {
		t.Errorf("pause() = %v for a server that may be remote, want 0", got)
	}
}

// TestPauseBetweenPublications checks that under CPU load the next event is published after a
// pause, unless the publisher stops.
func TestPauseBetweenPublications(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	published := make(chan time.Time, 3)
	b.publisher.o.Interest = func(string) bool {
		published <- time.Now()
		return true
	}
	b.run()
	for {
		b.publisher.pace.roundTrip.Store(int64(time.Hour)) // prompt answers make up for it only after hundreds of pings
		b.push(3)
		first := natstest.Receive(t, b.ctx, "an event", published)
		for range 2 {
			natstest.Receive(t, b.ctx, "an event", published)
		}
		b.push(1)
		if natstest.Receive(t, b.ctx, "the next event", published).Sub(first) >= longestPause {
			return
		}
		if b.ctx.Err() != nil {
			t.Fatal("the publisher never paused")
		}
	}
}
