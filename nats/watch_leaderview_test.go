package nats

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// replay is a client's deciding parts on a clock that the test sets. Times are milliseconds since
// the first leader's term began.
type replay struct {
	view    leaderView
	freezes freezeDetector
	process pauseClock
	hasSlow bool // the client subscribes to slow beacons
}

func atMillis(ms int) time.Time { return time.Unix(1e9, 0).Add(time.Duration(ms) * time.Millisecond) }

// happening is something that happens to a client. It returns what the client decides.
type happening func(*replay, time.Time) string

// beat is beacon number seq of a leader that sends one each second. It defaults to the first leader
// of cluster c.
type beat struct {
	cluster           string
	term, seq, period uint64
	slow              bool
}

func (b beat) beacon() protocol.Beacon {
	return protocol.Beacon{Cluster: cmp.Or(b.cluster, "c"), Term: cmp.Or(b.term, 1), Seq: b.seq, After: b.seq - 1, Age: (b.seq - 1) * 1000, Period: b.period}
}

func (b beat) arrives(l *replay, now time.Time) string {
	d := l.view.observe(new(b.beacon()), arrival{at: now, slow: b.slow, thawed: l.process.record(now).After(l.view.lastAt)})
	return describe(
		when(!d.accepted, "ignored"), when(d.recovered, "recovered"), when(d.replaced, "replaced"),
		d.resync.reason.String(), when(d.resync.loss, "loss"), when(d.resync.canWait, "can wait"),
		when(d.measured, fmt.Sprint("delay ", d.delay)),
	)
}

// checks is the check that follows each beacon, and otherwise the timer.
func checks(l *replay, now time.Time) string {
	thawed := false
	l.freezes.check(now, l.process.record(now), func() { thawed = true })
	silent := !now.Before(l.view.silentAt())
	if silent {
		l.view.noteSilence(false)
	}
	ordinary, slow := l.view.subscriptions(now, l.hasSlow)
	l.hasSlow = slow
	return describe(
		when(thawed, "thawed"), when(silent, "stale"), when(slow && ordinary, "both subjects"), when(!ordinary, "only slow"),
		fmt.Sprint("next at ", l.view.nextCheck(now, 0).Sub(atMillis(0)).Milliseconds()),
	)
}

func disconnects(l *replay, _ time.Time) string {
	l.view.noteSilence(true)
	return ""
}

func reconnects(l *replay, now time.Time) string {
	l.view.noteReconnect(now)
	l.view.noteCatchingUp()
	return ""
}

func when(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}

func describe(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ", ")
}

// TestTimelines checks what a client decides at each step of a timeline. Each starts with beacon 1
// and a check at time 0.
func TestTimelines(t *testing.T) {
	type step struct {
		at   int
		do   happening
		want string
	}
	for name, steps := range map[string][]step{
		"punctual beacons": {
			{1000, beat{seq: 2}.arrives, "delay 0s"},
			{1000, checks, "next at 2800"},
		},
		"a beacon that is too late to be punctual, but in time": {
			{1700, beat{seq: 2}.arrives, ""},
			{2000, beat{seq: 3}.arrives, "delay -700ms"},
		},
		"a late beacon": {
			{1799, checks, "next at 1800"},
			{1800, checks, "stale, next at 2800"},
			{2800, checks, "stale, next at 3800"},
			{3000, beat{seq: 2}.arrives, "recovered, delay 2s"},
			{3000, beat{seq: 3}.arrives, "delay -1s"},
			{3000, checks, "next at 4800"},
		},
		"beacons that keep getting lost": {
			{2000, beat{seq: 3}.arrives, "recovered, a beacon is missing, loss"},
			{4000, beat{seq: 5}.arrives, "a beacon is missing, loss"},
			{20_000, beat{seq: 21}.arrives, "a beacon is missing, loss"},
			{37_000, beat{seq: 38}.arrives, "recovered, a beacon is missing, loss"},
		},
		"a lost beacon": {
			{1800, checks, "stale, next at 2800"},
			{2000, beat{seq: 3}.arrives, "recovered, a beacon is missing, loss"},
		},
		"a freeze, after which the timer runs first": {
			{60_000, checks, "thawed, stale, next at 61000"},
			{60_000, beat{seq: 2}.arrives, "recovered"},
			{60_000, checks, "next at 61800"},
		},
		"a freeze, after which an old beacon is read first": {
			{60_000, beat{seq: 2}.arrives, ""},
			{60_000, checks, "thawed, next at 61800"},
		},
		"a pause that is too short for a freeze": {
			{3800, checks, "stale, next at 4800"},
			{3800, beat{seq: 2}.arrives, "recovered, delay 2.8s"},
		},
		"a reconnect": {
			{500, disconnects, ""},
			{900, reconnects, ""},
			{1800, checks, "next at 2700"},
			{1900, beat{seq: 2}.arrives, "recovered, beacons have resumed"},
		},
		"a slow period": {
			{1000, beat{seq: 2, period: 2000}.arrives, "delay 0s"},
			{1000, checks, "both subjects, next at 2800"},
			{2000, beat{seq: 3, period: 2000}.arrives, "delay 0s"},
			{2000, beat{seq: 3, period: 2000, slow: true}.arrives, "ignored"},
			{2000, checks, "only slow, next at 3800"},
			{3800, checks, "only slow, next at 5000"},
			{5000, checks, "both subjects, next at 6800"}, // the slow beacon is half a period late
			{6800, checks, "stale, both subjects, next at 7800"},
		},
		"a slow period that ends": {
			{1000, beat{seq: 2, period: 10_000, slow: true}.arrives, "delay 0s"},
			{1000, checks, "only slow, next at 2800"},
			{2000, beat{seq: 3, slow: true}.arrives, "delay 0s"},
			{2000, checks, "both subjects, next at 3800"},
			{3000, beat{seq: 4}.arrives, "delay 0s"},
			{3000, checks, "next at 4800"},
		},
		"a slow period that is longer than the client accepts": {
			{1000, beat{seq: 2, period: 31_000, slow: true}.arrives, "delay 0s"},
			{1000, checks, "next at 2800"},
		},
		"a reconnect in a slow period": {
			{1000, beat{seq: 2, period: 10_000, slow: true}.arrives, "delay 0s"},
			{1500, reconnects, ""},
			{1500, checks, "both subjects, next at 3300"},
		},
		"a new leader": {
			{1500, beat{term: 2, seq: 1}.arrives, "recovered, there is a new leader, can wait"},
			{1600, beat{term: 1, seq: 2}.arrives, "ignored"},
			{2500, beat{term: 2, seq: 2}.arrives, "delay 0s"},
		},
		"a new leader whose first beacon is lost": {
			{1500, beat{term: 2, seq: 2}.arrives, "recovered, there is a new leader, loss"},
		},
		"a new leader during a disconnect": {
			{500, disconnects, ""},
			{1500, beat{term: 2, seq: 1}.arrives, "recovered, there is a new leader"},
		},
		"another cluster": {
			{500, beat{cluster: "d", seq: 1}.arrives, "ignored"},
			{1000, beat{seq: 2}.arrives, "delay 0s"},
			{2799, beat{cluster: "d", seq: 3}.arrives, "ignored"},
			{2800, checks, "stale, next at 3800"},
			{3500, beat{cluster: "d", seq: 4}.arrives, "recovered, replaced"},
			{3600, beat{seq: 3}.arrives, "ignored"},
		},
		"another cluster in a slow period": {
			{1000, beat{seq: 2, period: 10_000, slow: true}.arrives, "delay 0s"},
			{3000, beat{cluster: "d", seq: 1, slow: true}.arrives, "ignored"},
			{3000, checks, "both subjects, next at 4800"},
			{4000, beat{cluster: "d", seq: 2}.arrives, "ignored"},
			{5000, beat{cluster: "d", seq: 3}.arrives, "replaced"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := &replay{view: leaderView{maxPeriod: defaultVerify}}
			start := []step{{0, beat{seq: 1}.arrives, "recovered"}, {0, checks, "next at 1800"}}
			for _, s := range append(start, steps...) {
				if got := s.do(l, atMillis(s.at)); got != s.want {
					t.Fatalf("at %d ms, the client decides %q, want %q", s.at, got, s.want)
				}
			}
		})
	}
}

// TestLag follows a backlog through a change of leader, and a clock that drifts.
func TestLag(t *testing.T) {
	var v leaderView
	for _, step := range []struct {
		at, lag int
		beat    beat
		steady  bool
	}{
		{at: 300, beat: beat{seq: 1}},
		{at: 1000, beat: beat{seq: 2}}, // the first one was late
		{at: 3500, beat: beat{seq: 3}, lag: 1500},
		{at: 6000, beat: beat{seq: 4}, lag: 3000},
		{at: 7000, beat: beat{term: 2, seq: 1}, lag: 3000, steady: true},
		{at: 7100, beat: beat{term: 2, seq: 2}, lag: 2100},
		{at: 7200, beat: beat{term: 2, seq: 5}},
		{at: 10_007_700, beat: beat{term: 2, seq: 10_005}, lag: 500},
		{at: 30_008_700, beat: beat{term: 2, seq: 30_005}, lag: 1500},
		{at: 30_009_700, beat: beat{term: 2, seq: 30_006}, lag: 1500, steady: true},
	} {
		d := v.observe(new(step.beat.beacon()), arrival{at: atMillis(step.at)})
		if lag := int(v.lag.Milliseconds()); lag != step.lag || d.steadyLag != step.steady || v.late() != (lag > 2500) {
			t.Fatalf("at %d ms, the lag is %d ms, steady: %v, late: %v; want %d ms and %v", step.at, lag, d.steadyLag, v.late(), step.lag, step.steady)
		}
	}
	v.limitLag(10 * time.Millisecond)
	if v.observe(new(beat{term: 2, seq: 30_007}.beacon()), arrival{at: atMillis(30_010_700)}); v.lag != 10*time.Millisecond {
		t.Errorf("after a round trip of 10ms, the lag is %v", v.lag)
	}
}

// TestLeaderMonitor checks which beacons are a reason to resync.
func TestLeaderMonitor(t *testing.T) {
	now := time.Now()
	first := protocol.Beacon{Cluster: "c", Term: 3, Seq: 7, After: 6, Published: 100, Resets: 1}
	for _, c := range []struct {
		name     string
		after    time.Duration
		change   func(*protocol.Beacon)
		silent   bool
		lost     bool // the connection was lost during the silence
		ignored  bool // a beacon was ignored during the silence
		cause    string
		replaced bool
		heard    bool // the beacon is accepted, and ends a silence
	}{
		{name: "the next one", change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, heard: true},
		{name: "the same one again", change: func(*protocol.Beacon) {}},
		{name: "one of a connection that the leader had lost", change: func(b *protocol.Beacon) { b.Seq, b.After = 5, 4 }},
		{name: "the first one of the leader's new connection", change: func(b *protocol.Beacon) { b.Seq, b.After = 10, 6 }, heard: true},
		{name: "one is missing", change: func(b *protocol.Beacon) { b.Seq, b.After = 9, 8 }, cause: "a beacon is missing", heard: true},
		{name: "a new leader", change: func(b *protocol.Beacon) { b.Term, b.Seq, b.After, b.Resets = 4, 1, 0, 0 }, cause: "there is a new leader", heard: true},
		{name: "an old leader", change: func(b *protocol.Beacon) { b.Term, b.Resets = 2, 9 }},
		{name: "an old leader after a silence", after: restoredAfter - time.Millisecond, change: func(b *protocol.Beacon) { b.Term = 2 }},
		{name: "an earlier beacon after a silence", after: restoredAfter - time.Millisecond, change: func(b *protocol.Beacon) { b.Seq, b.After = 5, 4 }},
		{name: "the store was restored from earlier files, and the term is the same", after: restoredAfter, change: func(b *protocol.Beacon) { b.Seq, b.After = 1, 0 }, replaced: true, heard: true},
		{name: "the store was restored from earlier files", after: restoredAfter, change: func(b *protocol.Beacon) { b.Term = 2 }, replaced: true, heard: true},
		{name: "a reset", change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7; b.Resets++ }, cause: "the leader may not have published everything", heard: true},
		{name: "the next one after a silence", silent: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, heard: true},
		{name: "the next one after a silence and an interrupted connection", silent: true, lost: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, cause: "beacons have resumed", heard: true},
		{name: "the next one after a silence and an ignored beacon", silent: true, ignored: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, cause: "beacons have resumed", heard: true},
		{name: "another cluster at the same time", change: func(b *protocol.Beacon) { b.Cluster, b.Term = "d", 1 }},
		{name: "another cluster in its place", after: maxSilence, change: func(b *protocol.Beacon) { b.Cluster, b.Term = "d", 1 }, replaced: true, heard: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			var v leaderView
			if d := v.observe(&first, arrival{at: now}); d.resync.reason != catchup.NoReason || d.replaced {
				t.Fatalf("observe(the first beacon) = %+v; want no cause and no replaced store", d)
			}
			if c.ignored {
				v.observe(&protocol.Beacon{Cluster: "c", Term: 3, Seq: 1}, arrival{at: now})
			}
			if c.silent {
				v.noteSilence(c.lost)
			}
			b := first
			c.change(&b)
			at := now.Add(max(c.after, time.Millisecond))
			d := v.observe(&b, arrival{at: at})
			if d.resync.reason.String() != c.cause || d.replaced != c.replaced {
				t.Errorf("observe() = cause %q, replaced %v; want %q, %v", d.resync.reason.String(), d.replaced, c.cause, c.replaced)
			}
			if d.accepted != c.heard {
				t.Errorf("the beacon was accepted: %v; want %v", d.accepted, c.heard)
			}
		})
	}
}

// TestBeaconMissedBeforeReconnect checks that a client that missed a beacon while reconnecting
// waits a whole period for the next one before its watches become stale.
func TestBeaconMissedBeforeReconnect(t *testing.T) {
	var v leaderView
	now := time.Now()
	v.observe(&protocol.Beacon{Cluster: "c", Term: 1, Seq: 1}, arrival{at: now.Add(-protocol.BeaconPeriod)})
	v.noteReconnect(now)
	if at := v.silentAt(); at.Before(now.Add(maxSilence)) {
		t.Errorf("the watches become stale %v after the reconnect, want at least %v", at.Sub(now), maxSilence)
	}
}
