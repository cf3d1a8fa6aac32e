package node

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// tickPeriod is how often the leader writes the cluster's time to the log while there are keys
	// with a TTL. The next leader continues from the last value, so the crash of a leader sets the
	// time back by at most this much.
	tickPeriod = time.Second

	expireRetry    = time.Second
	restoringRetry = 50 * time.Millisecond // while a restore blocks writes
)

// expire proposes a command that removes expired keys whenever one is due, and writes the cluster's time to the
// log once per tickPeriod. Each command removes a bounded number of keys, and the next follows immediately.
// expire runs until ctx is done.
func (t *leaderTerm) expire(ctx context.Context) {
	n := t.node
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		first, changed := n.machine.NextExpiry()
		var due <-chan time.Time
		if first != 0 { // some key has a TTL
			wait := min(first, n.machine.Time()+n.config.tuning.Tick) - t.clock.now()
			if wait <= 0 {
				err := t.recordTime()
				if errors.Is(err, errs.ErrRestoring) {
					timing.Sleep(ctx, restoringRetry)
				} else if err != nil && ctx.Err() == nil {
					n.log.Warn("cannot remove expired keys; retrying", "error", err)
					timing.Sleep(ctx, expireRetry)
				}
				continue
			}
			timer.Reset(wait)
			due = timer.C
		}
		select {
		case <-changed:
		case <-t.clock.moved:
		case <-due:
		case <-ctx.Done():
		}
	}
}

// recordTime writes the cluster's time to the log. This also removes expired keys.
func (t *leaderTerm) recordTime() error {
	_, err := t.node.apply(t, fsm.Command{Op: fsm.CommandExpire}).Wait()
	return err
}

// handOverTime writes the cluster's time to the log before this node gives up leadership. Without that,
// keys would live up to a tickPeriod longer.
func (t *leaderTerm) handOverTime() {
	if first, _ := t.node.machine.NextExpiry(); first == 0 {
		return
	}
	if err := t.recordTime(); err != nil {
		t.node.log.Debug("cannot record the cluster time", "error", err)
	}
}

// clock keeps the cluster's time while this node is the leader. It starts from the time stored in the state at
// the start of the term, and advances with the monotonic clock. See [fsm.Stamp].
//
// A restore sets it to the backup's time. No write can be stamped with the old time, because the restore blocks
// writes.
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
	timing.Wake(c.moved)
}

func (c *clock) now() time.Duration {
	r := c.since.Load()
	if c.stopped {
		return r.time
	}
	return r.time + time.Since(r.at)
}
