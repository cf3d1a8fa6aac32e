package protocol

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
)

func TestParseWindow(t *testing.T) {
	t.Parallel()
	for _, want := range []Window{{Ask: true}, {Until: Reading{"b", 7 * time.Second}, First: Reading{"a", 0}}} {
		if got, err := ParseWindow([]string{want.String()}); got != want || err != nil {
			t.Errorf("ParseWindow(%q) = %+v, %v", want, got, err)
		}
	}
	for _, values := range [][]string{
		{""}, {"ask", "ask"}, {"a 1"}, {"a 1 a"}, {"a 1 a 1 a"}, {"a -1 a 1"}, {"a 1.5 a 1"}, {" 1 a 1"},
		{"a 9223372036855 a 1"}, {strings.Repeat("a", MaxEraBytes+1) + " 1 a 1"},
	} {
		if got, err := ParseWindow(values); !errors.Is(err, &Error{Code: CodeBadRequest}) {
			t.Errorf("ParseWindow(%q) = %+v, %v; want 400", values, got, err)
		}
	}
}

func TestRetryIsDatedByItsAge(t *testing.T) {
	t.Parallel()
	w := Window{Until: Reading{"b", 30 * time.Second}, First: Reading{"b", 20 * time.Second}}
	for age, want := range map[time.Duration]string{0: "b 30000 a 20000", 10 * time.Second: "b 30000 a 7500", time.Hour: "b 30000 a 0"} {
		if got := w.AsRetry("a", age).String(); got != want {
			t.Errorf("after %v, the window is %q, want %q", age, got, want)
		}
	}
}

// TestLifetime: an attempt expires no later than its caller gives up, and gets twice as long as a
// late one has taken.
func TestLifetime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		now, lifetime := time.Now(), Lifetime(10*time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, c := range []struct{ took, want time.Duration }{
			{time.Second, 10 * time.Second}, {15 * time.Second, 30 * time.Second}, {time.Hour, time.Minute},
		} {
			lifetime.Extend(now.Add(-c.took))
			if got := lifetime.Deadline(ctx, now).Sub(now); got != c.want {
				t.Errorf("after a late attempt of %v, the next one expires in %v, want %v", c.took, got, c.want)
			}
		}
	})
}

func TestClockGivesLowerBounds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c Clock
		want := func(window string, fetch bool) {
			t.Helper()
			now := time.Now()
			if got := c.Window(now, now.Add(10*time.Second)).String(); got != window {
				t.Errorf("the window is %q, want %q", got, window)
			}
			if c.ShouldFetch(largeWrite) || c.ShouldFetch(largeWrite+1) != fetch {
				t.Errorf("want a fetch only before a large write, and there %v", fetch)
			}
		}
		want("ask", true)
		c.Observe("a 5000")
		c.Observe("")
		want("a 13000 a 5000", false)
		time.Sleep(1000 * time.Second)
		want("a 813000 a 805000", true)
		c.Observe("a 6000") // the leader's clock stood still
		want("a 14000 a 6000", false)
	})
}

// afterSleep returns what [time.Now] returns after the host has slept from an instant for d.
func afterSleep(instant time.Time, d time.Duration) time.Time {
	later := instant.Add(d)
	(*struct {
		wall      uint64
		monotonic int64
	})(unsafe.Pointer(&later)).monotonic -= int64(d)
	return later
}

// TestSleepCountsTowardAWritesAge: a reading from after the sleep must not make an earlier write look
// recent, and one from before it must not make a later write look old.
func TestSleepCountsTowardAWritesAge(t *testing.T) {
	t.Parallel()
	const before, sleep = 10 * time.Hour, time.Hour
	for _, c := range []struct {
		name          string
		idle, pending time.Duration // sleep before and after the first attempt, by the wall clock
		era           string        // after the sleep
		least, most   time.Duration
	}{
		{"asleep before the write", sleep, 0, "a", before + sleep, before + sleep},
		{"asleep during the write", 0, sleep, "a", before - sleep/4, before},
		{"asleep during the write and a failover", 0, sleep, "b", before - sleep/4, before},
		{"paused with the wall clock", 0, 0, "a", before, before},
	} {
		sent := time.Now()
		clock := Clock{reading: Reading{"a", before}, arrived: sent}
		var first FirstAttempt
		sent = afterSleep(sent, c.idle)
		clock.Attempt(&first, sent, sent)
		now := afterSleep(sent, c.pending)
		clock.reading, clock.arrived = Reading{c.era, before + sleep}, now
		if got := clock.Attempt(&first, now, now).First; got.Era != "a" || got.Time < c.least || got.Time > c.most {
			t.Errorf("%s: the retry dates the write to %s %v, want a and %v to %v", c.name, got.Era, got.Time, c.least, c.most)
		}
	}
}
