package node

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const (
	// tickPeriod is how often the leader writes the cluster's time to the log while there are keys
	// with a TTL. The next leader continues from the last value, so the crash of a leader sets the
	// time back by at most this much.
	tickPeriod = time.Second

	expireRetry    = time.Second
	restoringRetry = 50 * time.Millisecond // while a restore holds writes back
)

// expire proposes a command that removes expired keys whenever one is due. It also writes the cluster's
// time to the log once per tickPeriod. One command removes a bounded number of keys; the next one
// follows at once. expire runs until ctx ends.
func (e *leaderTerm) expire(ctx context.Context) {
	n := e.node
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		first, changed := n.machine.NextExpiry()
		var due <-chan time.Time
		if first != 0 { // a key has a time to live
			wait := min(first, n.machine.Time()+n.config.tuning.Tick) - e.clock.now()
			if wait <= 0 {
				err := e.recordTime()
				if errors.Is(err, errs.ErrRestoring) {
					lifecycle.Pause(ctx, restoringRetry)
				} else if err != nil && ctx.Err() == nil {
					n.log.Warn("cannot remove expired keys; retrying", "error", err)
					lifecycle.Pause(ctx, expireRetry)
				}
				continue
			}
			timer.Reset(wait)
			due = timer.C
		}
		select {
		case <-changed:
		case <-e.clock.moved:
		case <-due:
		case <-ctx.Done():
		}
	}
}

// recordTime writes the cluster's time to the log. This also removes expired keys.
func (e *leaderTerm) recordTime() error {
	_, err := e.node.apply(e, fsm.Command{Op: fsm.CommandExpire}).Wait()
	return err
}

// handOverTime writes the cluster's time to the log before this node gives up leadership. Without that,
// keys would live up to a tickPeriod longer.
func (e *leaderTerm) handOverTime() {
	if first, _ := e.node.machine.NextExpiry(); first == 0 {
		return
	}
	if err := e.recordTime(); err != nil {
		e.node.log.Debug("cannot record the cluster time", "error", err)
	}
}

// clock is the cluster's time while this node leads. It starts with the time that the state has at the
// beginning of the term, and advances with the monotonic clock. See [fsm.Stamp].
//
// A restore sets it to the time of the backup. No write can get an old time then, because the restore
// has closed the gate for writes.
type clock struct {
	since   atomic.Pointer[reading]
	moved   chan struct{} // signalled by set; capacity 1
	stopped bool          // only set changes the time; for tests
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
	if c.stopped {
		return r.time
	}
	return r.time + time.Since(r.at)
}

// Remaining returns the remaining TTL of an entry that was read from this node. expires is false if it has no
// TTL. 0 means that it is about to expire. On the leader the value is exact. Other nodes know the cluster's
// time only from the last command that they have applied, so their value may be up to a second too long.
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
