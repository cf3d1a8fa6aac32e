package node

import (
	"context"
	"errors"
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
					n.log.Warn("expired keys could not be removed, trying again", "error", err)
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
		e.node.log.Debug("the cluster's time was not recorded", "error", err)
	}
}
