package main

import (
	"context"
	"fmt"

	"github.com/watchcast/watchcast/nats"
)

// millionKeys measures how long a single client takes to read a large store from one node.
var millionKeys = &measure{
	name:    "million-keys",
	figures: []figure{{"million-keys-watch", "s", noGoal}, {"million-keys-mirror", "s", noGoal}},
	full:    size{samples: 5, count: 1_000_000},
	tiny:    size{samples: 1, count: 1000},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		node, err := watchcast.start(ctx, e.dir, 1)
		if err != nil {
			return nil, err
		}
		defer node.stop()
		c, err := nats.Dial(ctx, node.members[0].url)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		if _, err := c.Import(ctx, func(yield func(nats.Operation, error) bool) {
			for i := 0; i < s.count && yield(nats.Operation{Key: fmt.Sprint(fleetPrefix, "k", i), Value: serviceRecord(i)}, nil); i++ {
			}
		}, nil); err != nil {
			return nil, err
		}
		arm := func(store *store) func() (float64, error) {
			return func() (float64, error) {
				f, err := store.startFleet(ctx, node.members, fleetUser, 1, s.count)
				if err != nil {
					return 0, err
				}
				defer f.close()
				return f.took.Seconds(), f.failure
			}
		}
		seconds, err := interleave(ctx, s.samples, arm(watchcast), arm(watchcastMirror))
		if err != nil {
			return nil, err
		}
		return []finding{{samples: seconds[0]}, {samples: seconds[1]}}, nil
	},
}
