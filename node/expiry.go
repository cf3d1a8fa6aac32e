package node

import (
	"context"
	"errors"
	"sync"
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
	if t, _ := n.currentTerm(); t != nil {
		return t.clock.now()
	}
	return n.machine.Time()
}

// renewalDelay is how long a renewal waits for others to share its log entry.
const renewalDelay = 20 * time.Millisecond

// renewals batches requests that each renew one key. There may be thousands per second, from as many clients,
// and a log entry for each would delay all other writes.
type renewals struct {
	mu      sync.Mutex
	waiting []renewal
}

type renewal struct {
	command fsm.Command
	result  chan error
}

// renew adds a renewal to the next batch and waits for its result. The first caller proposes the whole batch.
func (n *Node) renew(t *leaderTerm, c fsm.Command) error {
	c.RequestID = "" // renewing twice is harmless, so leave the ID table to other writes
	r := renewal{c, make(chan error, 1)}
	n.renewals.mu.Lock()
	n.renewals.waiting = append(n.renewals.waiting, r)
	first := len(n.renewals.waiting) == 1
	n.renewals.mu.Unlock()
	if first {
		timing.Sleep(t.over, renewalDelay)
		n.renewals.mu.Lock()
		all := n.renewals.waiting
		n.renewals.waiting = nil
		n.renewals.mu.Unlock()
		n.renewAll(t, all)
	}
	return <-r.result
}

// renewAll proposes batches of renewals, and waits for their results.
func (n *Node) renewAll(t *leaderTerm, all []renewal) {
	var working sync.WaitGroup
	defer working.Wait()
	for len(all) > 0 {
		batch, keys := all, make(map[string]bool)
		for i, r := range all {
			if i == fsm.MaxBatch || keys[r.command.Key] {
				batch = all[:i]
				break
			}
			keys[r.command.Key] = true
		}
		all = all[len(batch):]
		c := fsm.Command{Op: fsm.CommandBatch}
		for _, r := range batch {
			c.Batch = append(c.Batch, r.command)
		}
		p := n.apply(t, c)
		working.Go(func() {
			_, err := p.Wait()
			if !errors.Is(err, fsm.ErrNotFound) && !errors.Is(err, fsm.ErrConflict) {
				for _, r := range batch {
					r.result <- err
				}
				return
			}
			alone := make([]pending, len(batch)) // one failure fails the whole batch, so retry each renewal separately
			for i, r := range batch {
				alone[i] = n.apply(t, r.command)
			}
			for i, r := range batch {
				_, err := alone[i].Wait()
				r.result <- err
			}
		})
	}
}
