package main

import (
	"context"
	"runtime"
	"runtime/metrics"
	"slices"
	"time"
)

// interleave takes n samples of every variant. Each round takes one of each, so that all of them
// are affected alike by what else happens on the machine. Every other round has the reverse
// order. Before each sample, garbage is collected.
func interleave[T any](ctx context.Context, n int, arms ...func() (T, error)) ([][]T, error) {
	samples := make([][]T, len(arms))
	order := make([]int, len(arms))
	for i := range order {
		order[i] = i
	}
	for range n {
		for _, i := range order {
			if err := settle(ctx); err != nil {
				return nil, err
			}
			v, err := arms[i]()
			if err != nil {
				return nil, err
			}
			samples[i] = append(samples[i], v)
		}
		slices.Reverse(order)
	}
	return samples, nil
}

// settle collects garbage and waits for the cleanups that this starts. There may be a million of
// them, for watchers for example. The error is the cause of ctx.
func settle(ctx context.Context) error {
	runtime.GC()
	counts := []metrics.Sample{{Name: "/gc/cleanups/queued:cleanups"}, {Name: "/gc/cleanups/executed:cleanups"}}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for tries := 5000; tries > 0; tries-- {
		metrics.Read(counts)
		if counts[1].Value.Uint64() >= counts[0].Value.Uint64() {
			break // the counts are approximate, so the loop also ends after some time
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			break
		}
	}
	return context.Cause(ctx)
}
