package main

import (
	"context"
	"fmt"
	"time"
)

// These measures give each of several hundred watchers its own connection to one of three servers, as a fleet of
// processes has. Package plot draws their results, and depends on the names of their figures.
var (
	fleetStart   = startComparison(100, 300, fleetSize)
	fleetLatency = latencyComparison(50, 100, 200)
	fleetLarge   = fleetMeasure(comparison{
		name:   "fleet-large",
		title:  "900 watchers, one 200 kB value per second",
		nodes:  3,
		stores: latencyStores,
		trials: []trial{{
			run: func(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
				ms, err := s.fleetLatencies(ctx, members, size, 200_000, 1)
				if err != nil {
					return nil, err
				}
				return ms[:1], nil
			},
			columns: []column{{"p50", "ms", "p50, ms", nearBareNATS(1.3)}},
		}},
	}, size{duration: 5 * time.Second})

	startStores   = []*store{watchcast, watchcastMirror, etcd, jetStreamSynced}
	latencyStores = []*store{watchcast, watchcastPlain, etcd, jetStreamSynced, bareNATS}
)

// fleetSize stays below the 1,000 watches that JetStream allows by default.
const fleetSize = 900

func nearBareNATS(factor float64) []ratio {
	return []ratio{{watchcast, atMost(factor), bareNATS}, {watchcastPlain, atMost(factor), bareNATS}}
}

func fleetMeasure(c comparison, full size) *measure {
	m := c.measure()
	m.group, m.full = "fleet", full
	m.full.samples, m.full.watchers = 3, fleetSize
	m.tiny = size{samples: 1, watchers: 4, count: 100, duration: 40 * time.Millisecond}
	return m
}

// startComparison measures how long fleets of several sizes take to read 5,000 keys when they start at once.
func startComparison(sizes ...int) *measure {
	t := trial{run: func(ctx context.Context, s *store, members []*member, size size) (values []float64, err error) {
		if err := s.fill(ctx, members, size.count); err != nil {
			return nil, err
		}
		var took, longestPut time.Duration
		for _, watchers := range sizes {
			if took, longestPut, err = s.startFleet(ctx, members, min(watchers, size.watchers), size.count); err != nil {
				return nil, err
			}
			values = append(values, took.Seconds())
		}
		return append(values, longestPut.Seconds()), nil
	}}
	for _, watchers := range sizes {
		t.columns = append(t.columns, column{figure: fmt.Sprint(watchers), unit: "s", title: fmt.Sprintf("%d watchers, s", watchers)})
	}
	t.columns[len(sizes)-1].goals = []ratio{{watchcast, atMost(0.5), etcd}}
	t.columns = append(t.columns, column{"longest-put", "s", "longest put then, s", []ratio{{watchcast, atMost(1), etcd}}})
	return fleetMeasure(comparison{
		name:   "fleet-start",
		title:  "Read 5,000 keys",
		nodes:  3,
		stores: startStores,
		trials: []trial{t},
	}, size{count: 5000})
}

// latencyComparison measures the latency at several rates, in changes per second.
func latencyComparison(rates ...int) *measure {
	goals := map[string][]ratio{"50-p50": nearBareNATS(1.5), "200-p50": nearBareNATS(1.3), "200-p99": nearBareNATS(1.3)}
	t := trial{run: func(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
		return s.fleetLatencies(ctx, members, size, peerValueBytes, rates...)
	}}
	for _, rate := range rates {
		for _, p := range []string{"p50", "p99"} {
			figure := fmt.Sprintf("%d-%s", rate, p)
			t.columns = append(t.columns, column{figure, "ms", fmt.Sprintf("%d/s: %s, ms", rate, p), goals[figure]})
		}
	}
	return fleetMeasure(comparison{
		name:   "fleet-latency",
		title:  "900 watchers",
		nodes:  3,
		stores: latencyStores,
		trials: []trial{t},
	}, size{duration: 3 * time.Second})
}
