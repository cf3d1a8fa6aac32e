package proposer

import (
	"context"
	"errors"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// TickPeriod is how often the leader writes the cluster's time to the log while there are keys
	// with a TTL. The next leader continues from the last value, so the crash of a leader sets the
	// time back by at most this much.
	TickPeriod = time.Second

	expireRetry    = time.Second
	restoringRetry = 50 * time.Millisecond // while a restore blocks writes
)

// Expire proposes a command that removes expired keys whenever one is due, and writes the cluster's
// time to the log once per TickPeriod. Each command removes a bounded number of keys, and the next
// follows immediately. After a stall, it first gives the keys' owners time to renew; see [grace].
// Expire runs until ctx is done.
func (t *Term) Expire(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var g grace
	var probed time.Time
	for ctx.Err() == nil {
		first, changed := t.o.Machine.NextExpiry()
		now := t.Time()
		g.observe(first, now)
		var due <-chan time.Time
		if first != 0 { // some key has a TTL
			wait := min(first, t.o.Machine.Time()+t.o.Tick) - now
			if first <= now && g.postpones(t.o.Machine.LastDue(now)) {
				wait = stallPoll
				if time.Since(probed) >= t.o.Tick {
					t.probeLog()
					probed = time.Now()
					continue
				}
			}
			if wait <= 0 {
				err := t.recordTime()
				if errors.Is(err, errs.ErrRestoring) {
					timing.Sleep(ctx, restoringRetry)
				} else if err != nil && ctx.Err() == nil {
					t.o.Logger.Warn("cannot remove expired keys; retrying", "error", err)
					timing.Sleep(ctx, expireRetry)
				}
				continue
			}
			timer.Reset(min(wait, stallPoll))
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

// probeLog commits an entry that changes nothing, so that a hung disk shows as a stall even while no
// time can be recorded. Only its duration matters.
func (t *Term) probeLog() {
	_ = t.Apply(fsm.Command{Op: fsm.CommandUpgrade, Format: t.o.Machine.Format()})
}

// recordTime writes the cluster's time to the log. This also removes expired keys.
func (t *Term) recordTime() error {
	return t.Apply(fsm.Command{Op: fsm.CommandExpire})
}

// CheckpointClock writes the cluster's time to the log before this node gives up leadership.
// Without that, keys would live up to a TickPeriod longer. It leaves keys that are due to
// [Term.Expire], which may be waiting for their owners.
func (t *Term) CheckpointClock() {
	if first, _ := t.o.Machine.NextExpiry(); first == 0 || first <= t.Time() {
		return
	}
	if err := t.recordTime(); err != nil {
		t.o.Logger.Debug("cannot record the cluster time", "error", err)
	}
}
