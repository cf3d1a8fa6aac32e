package nats

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// frozenAfter is the time between two checks that shows that the process has not been running.
const frozenAfter = maxSilence + 2*protocol.BeaconPeriod

// freezeDetector detects from the times of a client's checks that its process has not been running.
// Its fields are atomic, because the readers of a mirror take no lock.
type freezeDetector struct {
	due   atomic.Pointer[time.Time] // a later check shows that the process was frozen
	thaws atomic.Uint64             // how often one has
}

// check records a check, and calls thawed if the process was frozen since the previous one. The
// times are those of [pauseClock.tick].
//
// A check is also late if the process is overloaded, and resyncs would then sustain the overload.
// It therefore counts only if no other client in the process has run either.
func (f *freezeDetector) check(now, resumed time.Time, thawed func()) {
	due := f.due.Load()
	if due != nil && resumed.After(*due) {
		f.thaws.Add(1)
		thawed()
	}
	f.due.CompareAndSwap(due, new(now.Add(frozenAfter))) // last, so that suspected is true until the watches know
}

// suspected reports whether a check is overdue, or the caller knows of fewer thaws than there were.
func (f *freezeDetector) suspected(now time.Time, known uint64) bool {
	due := f.due.Load()
	return due != nil && now.After(*due) || known != f.thaws.Load()
}

// process is shared by all clients.
var process pauseClock

// pauseClock detects gaps between the checks of all clients. It uses the wall clock, which also
// counts the time for which the whole host was suspended.
type pauseClock struct {
	mu            sync.Mutex
	last, resumed time.Time
}

// tick records a check. It returns the current time, and the end of the last gap that was longer
// than frozenAfter.
func (c *pauseClock) tick() (now, resumed time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now = time.Now().Round(0)
	return now, c.record(now)
}

// record is tick for a given time. The caller must hold c.mu.
func (c *pauseClock) record(now time.Time) (resumed time.Time) {
	if now.Sub(c.last) > frozenAfter || now.Before(c.resumed) { // the clock can be set back
		c.resumed = now
	}
	c.last = now
	return c.resumed
}

// pausedSince reports whether such a gap has ended after t.
func (c *pauseClock) pausedSince(t time.Time) bool {
	_, resumed := c.tick()
	return resumed.After(t)
}
