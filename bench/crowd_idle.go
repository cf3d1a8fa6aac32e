package main

import (
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// crowdIdle measures the processor time of the leader while 20,000 watches of a key each have
// nothing to do. Another key is put 50 times a second, because watches ask nothing while nothing is
// published.
var crowdIdle = &measure{
	name:    "crowd-idle-leader",
	group:   "crowd",
	figures: []figure{{"crowd-idle-leader", "% of a core", atMost(10)}},
	full:    size{samples: 3, watchers: 20_000, duration: 30 * time.Second}, // each watch verifies once
	tiny:    size{samples: 1, watchers: 6, duration: time.Second},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		var beside, alone, added []float64
		for range s.samples {
			a, b, err := idleLeader(ctx, e.dir, s)
			if err != nil {
				return nil, err
			}
			alone, beside, added = append(alone, a), append(beside, b), append(added, b-a)
		}
		return []finding{{samples: added, compare: map[string]float64{
			"with the watches":    median(beside),
			"without the watches": median(alone),
		}}}, nil
	},
}

const crowdPutPause = 20 * time.Millisecond

// idleLeader returns which part of a core the leader uses before and after the watches start, in
// percent.
func idleLeader(ctx context.Context, dir string, s size) (alone, beside float64, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, keyWatchesTimeout, errKeyWatches)
	defer cancel()
	p, err := watchcast.start(ctx, dir, 3)
	if err != nil {
		return 0, 0, err
	}
	defer p.stop()
	putters, err := watchcast.clients(ctx, p.members, 1)
	if err != nil {
		return 0, 0, err
	}
	defer hangUp(putters)
	leader, err := watchcast.findLeader(ctx, p.members)
	if err != nil {
		return 0, 0, err
	}
	// use puts for the time d and returns the processor time of the leader meanwhile.
	use := func(d time.Duration) (float64, error) {
		before, err := leader.processorSeconds()
		if err != nil {
			return 0, err
		}
		begun := time.Now()
		tick := time.NewTicker(crowdPutPause)
		defer tick.Stop()
		for time.Since(begun) < d {
			if err := putters[0].put(ctx, "other", make([]byte, peerValueBytes)); err != nil {
				return 0, err
			}
			await(ctx, tick.C)
		}
		after, err := leader.processorSeconds()
		return 100 * (after - before) / time.Since(begun).Seconds(), err
	}
	if alone, err = use(s.duration / 2); err != nil {
		return 0, 0, err
	}
	crowd, err := watchKeys(ctx, p.members, s.watchers, func() func(nats.Update) { return func(nats.Update) {} })
	if err != nil {
		return 0, 0, err
	}
	defer crowd.close()
	await(ctx, time.After(s.duration/6)) // a watch verifies what it has soon after its start
	if beside, err = use(s.duration); err != nil {
		return 0, 0, err
	}
	now, err := watchcast.findLeader(ctx, p.members)
	if err == nil && now != leader {
		err = fmt.Errorf("the leader has changed from %s to %s", leader.id, now.id)
	}
	return alone, beside, err
}
