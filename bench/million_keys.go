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
		node, err := startFilled(ctx, e.dir, s.count, func(i int) nats.Operation {
			return nats.Operation{Key: fmt.Sprint(fleetPrefix, "k", i), Value: serviceRecord(i)}
		})
		if err != nil {
			return nil, err
		}
		defer node.stop()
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

// filledNode is a single node with many keys, and a client.
type filledNode struct {
	*processes
	client watchcastClient
}

// startFilled starts a node, and applies the operations for 0 to n-1.
func startFilled(ctx context.Context, dir string, n int, operation func(i int) nats.Operation) (*filledNode, error) {
	p, err := watchcast.start(ctx, dir, 1)
	if err != nil {
		return nil, err
	}
	c, err := dialWatchcast(ctx, p.members[0].url)
	if err != nil {
		p.stop()
		return nil, err
	}
	node := &filledNode{p, c.(watchcastClient)}
	if _, err := node.client.Import(ctx, func(yield func(nats.Operation, error) bool) {
		for i := 0; i < n && yield(operation(i), nil); i++ {
		}
	}, nil); err != nil {
		node.stop()
		return nil, err
	}
	return node, nil
}

func (n *filledNode) stop() {
	n.client.close()
	n.processes.stop()
}
