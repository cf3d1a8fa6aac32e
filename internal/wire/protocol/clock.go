package protocol

import (
	"context"
	"sync"
	"time"
)

// Clock is a client's estimate of the cluster time, from the leader's last [Reading] and the
// monotonic clock. The zero value has no reading. Any goroutine may call its methods.
type Clock struct {
	mu      sync.Mutex
	reading Reading
	arrived time.Time
}

// Observe takes the value of [HeaderClock] from a reply, which may be empty. The latest reading is
// used even if it is below the estimate, because the leader's clock may have stood still.
func (c *Clock) Observe(header string) {
	if reading, ok := ParseReading(header); ok {
		now := time.Now()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.reading, c.arrived = reading, now
	}
}

// Last returns the latest reading, which is zero if there is none.
func (c *Clock) Last() Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reading
}

// A write of more than largeWrite bytes needs a reading that is younger than recentReading.
const (
	largeWrite    = 64 << 10
	recentReading = time.Second
)

// ShouldFetch reports whether to fetch a reading before a write of size bytes, because an outdated
// one would cost a second upload.
func (c *Clock) ShouldFetch(size int) bool {
	if size <= largeWrite {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return withSleep(c.arrived, time.Now()) >= recentReading
}

// atLeast and atMost bound the cluster time that passes during d on this host's monotonic clock. A
// time daemon can slew each of the two clocks by up to 10%.
func atLeast(d time.Duration) time.Duration { return min(d-d/5, d+d/4) }
func atMost(d time.Duration) time.Duration  { return d + d/4 }

// withSleep returns the time between two instants. Only the wall clock counts a sleep of the host.
func withSleep(from, to time.Time) time.Duration {
	return max(to.Sub(from), to.Round(0).Sub(from.Round(0)))
}

// Lifetime is how long an attempt of a write may take to reach the log.
type Lifetime time.Duration

// Deadline returns when an attempt that is sent now expires. That is no later than the deadline of
// ctx, so that a write cannot take effect after it has timed out.
func (l *Lifetime) Deadline(ctx context.Context, now time.Time) time.Time {
	deadline := now.Add(time.Duration(*l))
	if callers, ok := ctx.Deadline(); ok && callers.Before(deadline) {
		return callers
	}
	return deadline
}

// Extend allows for an attempt that has just been rejected as late. Otherwise no attempt would get
// through a slow link.
func (l *Lifetime) Extend(sent time.Time) { *l = max(*l, Lifetime(2*time.Since(sent))) }

// FirstAttempt dates a write's first attempt with a reading. The zero value stands for none yet.
type FirstAttempt struct {
	sent     time.Time
	estimate Reading // of the cluster time then, which is not a bound
}

// IsZero reports whether no attempt has had a reading.
func (f *FirstAttempt) IsZero() bool { return f.estimate.Era == "" }

// Window returns the window of a write that has no earlier attempt in doubt.
func (c *Clock) Window(now, deadline time.Time) Window {
	return c.Attempt(new(FirstAttempt), now, deadline)
}

// Attempt returns the window of an attempt that is sent now, and sets first if it is zero.
func (c *Clock) Attempt(first *FirstAttempt, now, deadline time.Time) Window {
	c.mu.Lock()
	defer c.mu.Unlock()
	era := c.reading.Era
	if era == "" {
		return Window{Ask: true}
	}
	after := func(elapsed time.Duration) Reading { return Reading{Era: era, Time: max(c.reading.Time+elapsed, 0)} }
	if first.IsZero() {
		*first = FirstAttempt{sent: now, estimate: after(withSleep(c.arrived, now))}
	}
	w := Window{Until: after(atLeast(deadline.Sub(c.arrived))), First: after(atLeast(now.Sub(c.arrived)))}
	w = w.AsRetry(first.estimate.Era, withSleep(first.sent, now))
	if first.estimate.Era == era { // the age is too low if both clocks have stood still, as in a paused VM
		w.First.Time = min(w.First.Time, first.estimate.Time)
	}
	return w
}
