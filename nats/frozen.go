package nats

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	// frozenAfter is the time between two checks that shows that the process has not been running.
	frozenAfter = maxSilence + 2*protocol.BeaconPeriod
	frozenCause = "the process was suspended"

	thawedEventsTimeout = time.Second // see [Watch.awaitEvents]
)

// checkFrozen makes the watches stale until they have resynced if the process has not been running, because the beacons that have
// waited in its socket prove nothing about the present. A wrong guess costs one resync.
//
// A check is also late if the process is overloaded, and resyncs would then sustain the overload. It therefore counts only if no
// other client in the process has run either.
func (l *leaderMonitor) checkFrozen() {
	now, resumed := process.tick()
	due := l.checkDue.Load()
	defer l.checkDue.CompareAndSwap(due, new(now.Add(frozenAfter))) // last, for mirrorFeed.thawed
	if due != nil && resumed.After(*due) {
		l.thaws.Add(1)
		l.c.eachWatch(func(w *Watch) {
			w.resyncWithoutLog(resyncReason{cause: frozenCause})
			w.leaderSilent(frozenCause)
		})
	}
}

// awaitEvents keeps the reply that follows a freeze from overtaking the events that have piled up. The reply contains only the
// last change of each key, so the watch would skip the earlier ones. If an event was lost without a sign, its repair waits
// until the deadline. It locks w.mu.
func (w *Watch) awaitEvents(ctx context.Context, changes []Change, deadline time.Time) {
	if _, ok := w.mode.(*healingMode); !ok { // a mirror needs only the state
		return
	}
	inFlight := func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.resync.thawed && w.phase == settled && slices.ContainsFunc(changes, func(c Change) bool {
			return c.Revision >= w.origin.newest && c.Revision > max(w.keys.Floor, w.keys.Revision(c.Key))
		})
	}
	for inFlight() && time.Now().Before(deadline) && timing.Sleep(ctx, time.Millisecond) {
	}
}

// process is shared by all clients.
var process pauseClock

// pauseClock detects gaps between the checks of all clients. It uses the wall clock, which also counts the time for which the
// whole host was suspended.
type pauseClock struct {
	mu            sync.Mutex
	last, resumed time.Time
}

// tick records a check. It returns the current time, and the end of the last gap that was longer than frozenAfter.
func (c *pauseClock) tick() (now, resumed time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now = time.Now().Round(0)
	if now.Sub(c.last) > frozenAfter || now.Before(c.resumed) { // the clock can be set back
		c.resumed = now
	}
	c.last = now
	return now, c.resumed
}

// pausedSince reports whether such a gap has ended after t.
func (c *pauseClock) pausedSince(t time.Time) bool {
	_, resumed := c.tick()
	return resumed.After(t)
}
