package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// crowdRecovery measures for how long 20,000 watches of a key each are out of date after the leader was
// killed. All keys are changed as soon as there is a new leader. A watch is out of date from the kill until
// it reports Fresh, if it has reported Stale, and from the acknowledgement of its key's change until it has
// the change.
var crowdRecovery = &measure{
	name:    "crowd-recovery",
	group:   "crowd",
	figures: []figure{{"crowd-recovery", "s", atMost(3)}},
	full:    size{samples: 3, watchers: 20_000, duration: 5 * time.Second}, // of rest before the kill
	tiny:    size{samples: 1, watchers: 6, duration: 50 * time.Millisecond},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		var last, stale, late, written []float64
		for range s.samples {
			r, err := recoverWatches(ctx, e.dir, s.watchers, s.duration)
			if err != nil {
				return nil, err
			}
			last, stale, late, written = append(last, max(r.stale, r.late)), append(stale, r.stale), append(late, r.late), append(written, r.written)
		}
		return []finding{{samples: last, compare: map[string]float64{
			"last Fresh":            median(stale),
			"slowest change":        median(late),
			"writing the keys took": median(written),
		}}}, nil
	},
}

// recovery has times in seconds.
type recovery struct {
	stale   float64 // from the kill until the last watch that was stale was fresh
	late    float64 // longest time from the acknowledgement of a change until its watch had it
	written float64 // from the kill until all keys were changed
}

// recoverWatches kills the leader after some time of rest, and changes all keys.
func recoverWatches(ctx context.Context, dir string, watches int, rest time.Duration) (r recovery, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, keyWatchesTimeout, errKeyWatches)
	defer cancel()
	p, err := watchcast.start(ctx, dir, 3)
	if err != nil {
		return r, err
	}
	defer p.stop()
	type arrival struct {
		key string
		at  time.Time
	}
	var dead atomic.Bool
	var stale atomic.Int64 // watches that are stale
	var fresh atomic.Int64 // when the last one was fresh again, in nanoseconds since 1970
	changes := make(chan arrival, watches)
	crowd, err := watchKeys(ctx, p.members, watches, func() func(nats.Update) {
		changed := false
		return func(u nats.Update) {
			switch {
			case u.Kind == nats.Stale:
				stale.Add(1)
			case u.Kind == nats.Fresh:
				fresh.Store(time.Now().UnixNano())
				stale.Add(-1)
			case u.Kind == nats.Changed && dead.Load() && !changed:
				changed = true
				changes <- arrival{u.Event.Key, time.Now()}
			}
		}
	})
	if err != nil {
		return r, err
	}
	defer crowd.close()
	await(ctx, time.After(rest))
	killed, err := watchcast.killLeader(ctx, p.members)
	if err != nil {
		return r, err
	}
	dead.Store(true)
	acked, err := crowd.putAll(ctx)
	if err != nil {
		return r, err
	}
	r.written = time.Since(killed).Seconds()
	for n := range watches {
		a, err := await(ctx, changes)
		if err != nil {
			return r, fmt.Errorf("%d of %d watches have the change of their key: %w", n, watches, err)
		}
		r.late = max(r.late, a.at.Sub(acked[a.key]).Seconds())
	}
	for stale.Load() > 0 {
		if _, err := await(ctx, time.After(time.Millisecond)); err != nil {
			return r, fmt.Errorf("%d watches are stale: %w", stale.Load(), err)
		}
	}
	if at := time.Unix(0, fresh.Load()); at.After(killed) {
		r.stale = at.Sub(killed).Seconds()
	}
	return r, nil
}
