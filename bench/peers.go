package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// storesOfThree are Watchcast with its own clients, and the others.
var storesOfThree = []*store{watchcast, etcd, jetStreamSynced, jetStreamDefault}

// peersThree and peersOne compare Watchcast with other stores in the way they are usually run:
// each server is a process, and each client has its own connection.
var (
	peersThree = comparison{
		name:   "peers-3",
		title:  "Three nodes",
		nodes:  3,
		stores: []*store{watchcast, watchcastPlain, watchcastReplay, etcd, jetStreamSynced, jetStreamDefault},
		trials: []trial{
			{puts, storesOfThree, []column{
				{"puts", "puts/s", "puts/s, 64 writers", []ratio{{watchcast, atLeast(3.5), etcd}, {watchcast, atLeast(2), jetStreamSynced}, {watchcast, atLeast(1), jetStreamDefault}}},
			}},
			{latency, storesOfThree, []column{
				{"latency-p50", "ms", "put to watcher: p50, ms", []ratio{{watchcast, atMost(0.6), etcd}, {watchcast, atMost(1), jetStreamSynced}}},
				{"latency-p99", "ms", "p99, ms", nil},
			}},
			{deliveries(300), append(storesOfThree, watchcastPlain, watchcastReplay), []column{
				{"deliveries", "deliveries/s", "deliveries/s, 300 watchers", []ratio{{watchcast, atLeast(4), etcd}, {watchcast, atLeast(2), jetStreamSynced}, {watchcast, atLeast(2), jetStreamDefault}, {watchcastPlain, atLeast(4), etcd}, {watchcastPlain, atLeast(1.7), jetStreamSynced}, {watchcastReplay, atLeast(0.9), watchcast}}},
			}},
		},
	}.measure()

	peersOne = comparison{
		name:   "peers-1",
		title:  "One node",
		nodes:  1,
		stores: []*store{watchcast, watchcastPlain, etcd, jetStreamSynced, coreNATS},
		trials: []trial{
			{puts, []*store{watchcast, etcd, jetStreamSynced}, []column{
				{"puts", "puts/s", "puts/s, 64 writers", []ratio{{watchcast, atLeast(3), etcd}, {watchcast, atLeast(4), jetStreamSynced}}},
			}},
			{latency, []*store{watchcast, etcd, jetStreamSynced}, []column{
				{"latency-p50", "ms", "put to watcher: p50, ms", []ratio{{watchcast, atMost(0.5), etcd}, {watchcast, atMost(0.8), jetStreamSynced}}},
				{"latency-p99", "ms", "p99, ms", nil},
			}},
			{deliveries(200), nil, []column{
				{"deliveries-200", "deliveries/s", "deliveries/s, 200 watchers", []ratio{{watchcast, atLeast(4), etcd}, {watchcastPlain, atLeast(1), coreNATS}}},
			}},
			{deliveries(1000), nil, []column{
				{"deliveries-1000", "deliveries/s", "deliveries/s, 1,000 watchers", []ratio{{watchcast, atLeast(4), etcd}, {watchcast, atLeast(1), jetStreamSynced}, {watchcastPlain, atLeast(1), coreNATS}}},
			}},
		},
	}.measure()
)

// comparison is a measure of several stores, with a table of its own.
type comparison struct {
	name   string
	title  string
	nodes  int // servers of each store
	stores []*store
	trials []trial
}

// trial is a workload for several stores, of which one is Watchcast.
type trial struct {
	run     workload
	only    []*store // nil for all of the comparison
	columns []column // one for each value of the workload
}

func (t trial) has(s *store) bool { return t.only == nil || slices.Contains(t.only, s) }

// workload returns a value for each column, or notApplicable.
type workload func(context.Context, *store, []*member, size) ([]float64, error)

// notApplicable leaves a store's cell empty.
var notApplicable = math.NaN()

// column is one result, for Watchcast and the other stores.
type column struct {
	figure string // without the name of the measure
	unit   string
	title  string
	goals  []ratio
}

// ratio is a goal for one store's result divided by another's. If to is nil, the goal applies to
// the result itself.
type ratio struct {
	of   *store
	goal goal
	to   *store
}

func (r ratio) String() string {
	text := r.goal.String() + r.relativeTo()
	if r.of != watchcast {
		text += " by " + r.of.name
	}
	return text
}

func (r ratio) relativeTo() string {
	if r.to == nil {
		return ""
	}
	return " x " + r.to.name
}

// reached returns the ratio in each round, given the samples of all stores by name. It returns nil
// if one of the two lacks a sample.
func (r ratio) reached(samples map[string][]float64) []float64 {
	if r.to == nil {
		return samples[r.of.name]
	}
	of, to := samples[r.of.name], samples[r.to.name]
	if len(of) == 0 || len(of) != len(to) {
		return nil
	}
	return ratios(of, to)
}

// met reports whether the median of the rounds meets the goal.
func (r ratio) met(samples map[string][]float64) bool {
	reached := r.reached(samples)
	return reached != nil && r.goal.met(median(reached))
}

func puts(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	v, err := s.putsPerSecond(ctx, members, size.duration)
	return []float64{v}, err
}

func latency(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	all, err := s.latencies(ctx, members, size.duration)
	if err != nil {
		return nil, err
	}
	return []float64{quantile(all, 0.5), quantile(all, 0.99)}, nil
}

func deliveries(watchers int) workload {
	return func(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
		v, err := s.deliveriesPerSecond(ctx, members, min(watchers, size.watchers), size.count, size.duration)
		return []float64{v}, err
	}
}

func (c comparison) measure() *measure {
	m := &measure{
		name:   c.name,
		group:  "peers",
		stores: c.stores,
		full:   size{samples: 3, watchers: 1000, count: 900_000, duration: 3 * time.Second},
		tiny:   size{samples: 1, watchers: 4, count: 1000, duration: 50 * time.Millisecond},
		run:    c.run,
		print:  c.print,
	}
	for _, t := range c.trials {
		for _, col := range t.columns {
			var goals []string
			for _, g := range col.goals {
				goals = append(goals, g.String())
			}
			m.figures = append(m.figures, figure{c.figure(col), col.unit, noGoal.and(strings.Join(goals, ", "))})
		}
	}
	return m
}

func (c comparison) figure(col column) string { return c.name + "-" + col.figure }

// run runs the trials that the wanted figures need. In each round, every store gets new servers.
// They are stopped before those of the next store start, so that no two stores run at once.
func (c comparison) run(ctx context.Context, e env, s size) ([]finding, error) {
	var wanted []trial
	for _, t := range c.trials {
		before := len(s.columns)
		for _, col := range t.columns {
			if slices.Contains(e.figures, c.figure(col)) {
				s.columns = append(s.columns, col.figure)
			}
		}
		if len(s.columns) > before {
			wanted = append(wanted, t)
		}
	}
	stores := slices.DeleteFunc(c.storesOf(wanted), func(s *store) bool { return !e.includes(s) })
	var turns []func() (map[string]float64, error)
	for _, store := range stores {
		turns = append(turns, func() (map[string]float64, error) {
			readings, err := c.turn(ctx, e.dir, store, wanted, s)
			if err != nil {
				err = fmt.Errorf("%s: %w", store.name, err)
			}
			return readings, err
		})
	}
	rounds, err := interleave(ctx, s.samples, turns...)
	if err != nil {
		return nil, err
	}
	var found []finding
	for _, t := range c.trials {
		for _, col := range t.columns {
			values := make(map[string][]float64) // by store
			for i, store := range stores {
				for _, round := range rounds[i] {
					if v, ok := round[col.figure]; ok {
						values[store.name] = append(values[store.name], v)
					}
				}
			}
			col.goals = col.goalsAmong(stores)
			found = append(found, col.judge(values))
		}
	}
	return found, nil
}

// storesOf returns the stores that take part in any of the trials.
func (c comparison) storesOf(trials []trial) (all []*store) {
	for _, s := range c.stores {
		if slices.ContainsFunc(trials, func(t trial) bool { return t.has(s) }) {
			all = append(all, s)
		}
	}
	return all
}

// turn starts the servers of a store and runs its trials. It returns the readings by figure.
func (c comparison) turn(ctx context.Context, dir string, s *store, trials []trial, size size) (map[string]float64, error) {
	p, err := s.start(ctx, dir, c.nodes)
	if err != nil {
		return nil, err
	}
	defer p.stop()
	readings := make(map[string]float64)
	for _, t := range trials {
		if !t.has(s) {
			continue
		}
		limited, cancel := context.WithTimeoutCause(ctx, trialTimeout, errors.New("the trial timed out"))
		got, err := t.run(limited, s, p.members, size)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t.columns[0].figure, err)
		}
		for i, col := range t.columns {
			if !math.IsNaN(got[i]) {
				readings[col.figure] = got[i]
			}
		}
	}
	return readings, nil
}

// goalsAmong returns the goals that concern only the stores that took part.
func (c column) goalsAmong(stores []*store) []ratio {
	absent := func(named *store) bool { // by name, because a measure may have its own variant of a store
		return named != nil && !slices.ContainsFunc(stores, func(s *store) bool { return s.name == named.name })
	}
	return slices.DeleteFunc(slices.Clone(c.goals), func(g ratio) bool { return absent(g.of) || absent(g.to) })
}

// judge returns the samples of Watchcast with the medians of the other stores, and whether a
// goal was missed.
func (c column) judge(values map[string][]float64) finding {
	medians := make(map[string]float64)
	for name, v := range values {
		medians[name] = median(v)
	}
	missed := slices.ContainsFunc(c.goals, func(g ratio) bool { return !g.met(values) })
	delete(medians, watchcast.name)
	others := maps.Clone(values)
	delete(others, watchcast.name)
	return finding{samples: values[watchcast.name], compare: medians, rounds: others, missed: missed}
}
