package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// replayCatchUp measures the CPU time of a node for a follow loop that catches up from the history.
var replayCatchUp = func() *measure {
	columns := func(name, title string) []column {
		return []column{
			{name + "-cpu", "s", title + " changes: CPU time, s", nil},
			{name, "x", "catch-up / start", limitFor(4, watchcast)},
		}
	}
	m := comparison{
		name:   "replay-history",
		title:  "Catching up from the history",
		nodes:  1,
		stores: []*store{{name: watchcast.name, servers: nodesWithShortRing, dial: dialLoop}},
		trials: []trial{
			{run: catchUpFromHistory("small.", 5), columns: columns("200k", "200,000")},
			{run: catchUpFromHistory("large.", 1), columns: columns("1m", "1,000,000")},
		},
	}.measure()
	m.group, m.full.count = "replay", 1_000_000
	return m
}()

// replayPrev measures what previous values add to the latency of WatchFrom.
var replayPrev = func() *measure {
	withPrev := &store{name: watchcast.name, servers: watchcastNodes, dial: func(ctx context.Context, url string) (client, error) {
		c, err := dialWatchcast(ctx, url)
		return prevClient{c.(watchcastClient)}, err
	}}
	m := comparison{
		name:   "replay-prev",
		title:  "WatchFrom with previous values, 50 changes/s",
		nodes:  3,
		stores: []*store{withPrev, watchcastReplay},
		trials: []trial{
			{latencyToOne, nil, []column{{"1-p50", "ms", "1: p50, ms", []ratio{{watchcast, atMost(2), watchcastReplay}}}}},
			{latencyToFleet, nil, []column{{"900-p50", "ms", "900: p50, ms", nil}, {"900-put", "ms", "another put, ms", nil}}},
		},
	}.measure()
	m.group, m.full.duration = "replay", 8*time.Second
	return m
}()

func nodesWithShortRing(dir string, n int) ([]*member, error) {
	members, err := watchcastNodes(dir, n)
	for _, m := range members {
		m.addArgs("--ring-events", "8192")
	}
	return members, err
}

// catchUpFromHistory returns the trial that creates size.count / divisor keys, in an order that is
// unrelated to their names.
func catchUpFromHistory(prefix string, divisor int) workload {
	return func(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
		c, err := s.dial(ctx, members[0].url)
		if err != nil {
			return nil, err
		}
		defer c.close()
		loop, keys := c.(*loopClient), size.count/divisor
		if err := loop.start(ctx, prefix, func([]byte) {}); err != nil {
			return nil, err
		}
		importer, err := nats.Dial(ctx, members[0].url)
		if err != nil {
			return nil, err
		}
		defer importer.Close()
		if _, err := importer.Import(ctx, func(yield func(nats.Operation, error) bool) {
			for i := 0; i < keys && yield(nats.Operation{Key: fmt.Sprintf("%s%08x", prefix, uint32(i)*2654435761), Value: serviceRecord(i)}, nil); i++ {
			}
		}, nil); err != nil {
			return nil, err
		}
		cost := func() (float64, error) {
			before, err := totalsOf(members)
			for read := 0; read < keys && err == nil; {
				err = loop.next(ctx, prefix, followWait, func([]byte) { read++ })
			}
			after, totalsErr := totalsOf(members)
			return max(after.servers-before.servers, 0.01), cmp.Or(err, totalsErr) // the kernel counts in steps of 10 ms
		}
		catchUp, catchUpErr := cost()
		loop.position = ""
		start, startErr := cost()
		return []float64{catchUp, catchUp / start}, errors.Join(catchUpErr, startErr)
	}
}

type prevClient struct{ watchcastClient }

func (c prevClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	revision, err := c.Revision(ctx)
	if err != nil {
		return err
	}
	w, err := c.WatchFrom(ctx, prefix+">", fmt.Sprint(revision), nats.WatchOptions{Prev: true})
	if err == nil {
		_, err = consume(w, received)
	}
	return err
}
