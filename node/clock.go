package node

import (
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
)

// clock is the cluster's time while this node leads. It starts with the time that the state has at the
// beginning of the term, and advances with the monotonic clock. See [fsm.Stamp].
//
// A restore sets it to the time of the backup. No write can get an old time then, because the restore
// has closed the gate for writes.
type clock struct {
	since atomic.Pointer[reading]
	moved chan struct{} // signalled by set; capacity 1
}

// reading is a value of the cluster's time, and when it was read.
type reading struct {
	time time.Duration
	at   time.Time
}

func (c *clock) set(now time.Duration) {
	c.since.Store(&reading{now, time.Now()})
	select {
	case c.moved <- struct{}{}:
	default: // a signal is pending already
	}
}

func (c *clock) now() time.Duration {
	r := c.since.Load()
	return r.time + time.Since(r.at)
}

// Remaining returns how long an entry that was read from this node still exists. expires is false if it
// has no TTL. 0 means that it is about to expire. On the leader the value is exact. Other nodes know
// the cluster's time only from the last command that they have applied, so their value may be up to a
// second too long.
func (n *Node) Remaining(entry fsm.Entry) (ttl time.Duration, expires bool) {
	if entry.Expires == 0 {
		return 0, false
	}
	return max(0, entry.Expires-n.clusterTime()), true
}

// clusterTime returns the leader's clock, or on other nodes the time of the last applied command.
func (n *Node) clusterTime() time.Duration {
	if e, _ := n.currentTerm(); e != nil {
		return e.clock.now()
	}
	return n.machine.Time()
}
