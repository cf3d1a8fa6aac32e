package main

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// These measures give each of several hundred watchers its own connection to one of three servers,
// like a fleet of processes.
var (
	fleetStart   = startComparison()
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

	startStores   = []*store{watchcast, watchcastMirror, watchcastReplay, httpWatch, httpList, httpResume, etcd, etcdMap, jetStreamSynced}
	latencyStores = []*store{watchcast, watchcastPlain, httpWatch, etcd, jetStreamSynced, bareNATS}
)

// fleetSize stays below the 1,000 watches that JetStream allows by default.
const fleetSize = 900

// incidents is the unit of results that count something that should not happen.
const incidents = "incidents"

func nearBareNATS(factor float64) []ratio {
	return []ratio{{watchcast, atMost(factor), bareNATS}, {watchcastPlain, atMost(factor), bareNATS}}
}

func fleetMeasure(c comparison, full size) *measure {
	m := c.measure()
	m.group, m.full = "fleet", full
	m.full.samples, m.full.watchers = 3, cmp.Or(full.watchers, fleetSize)
	m.tiny = size{samples: 1, watchers: 4, count: 100, duration: 40 * time.Millisecond}
	return m
}

// startComparison measures how long a fleet takes to read 5,000 keys, and how much that disturbs
// writes.
func startComparison() *measure {
	ours := []*store{watchcast, httpWatch, httpList, httpResume}
	putGoals, electionGoals := append([]ratio{{watchcast, atMost(1), etcd}, {watchcastReplay, atMost(2), watchcast}}, limitFor(0.3, ours...)...), limitFor(0, ours...)
	return fleetMeasure(comparison{
		name:   "fleet-start",
		title:  "900 clients connect and read 5,000 keys",
		nodes:  3,
		stores: startStores,
		trials: []trial{{run: bulkRead, columns: []column{
			{"time", "s", "time, s", []ratio{
				{watchcast, atMost(0.5), etcd}, {watchcast, atMost(1), jetStreamSynced}, {watchcastMirror, atMost(0.8), etcdMap},
			}},
			{"longest-put", "s", "longest put, s", putGoals},
			{"elections", incidents, "elections", electionGoals},
		}}},
	}, size{count: 5000})
}

func bulkRead(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	if err := s.fill(ctx, members, size.count); err != nil {
		return nil, err
	}
	before, err := s.highestTerm(ctx, members)
	if err != nil {
		return nil, err
	}
	f, err := s.startFleet(ctx, members, fleetUser, size.watchers, size.count)
	if err != nil {
		return nil, err
	}
	defer f.close()
	after, err := s.highestTerm(ctx, members)
	return []float64{f.took.Seconds(), f.longestPut.Seconds(), after - before}, cmp.Or(f.failure, err)
}

// highestTerm returns the highest Raft term of any member, or notApplicable. Every election raises
// it.
func (s *store) highestTerm(ctx context.Context, members []*member) (highest float64, err error) {
	if s.term == nil {
		return notApplicable, nil
	}
	for _, m := range members {
		term, err := s.term(ctx, m)
		if err != nil {
			return 0, err
		}
		highest = max(highest, float64(term))
	}
	return highest, nil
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
