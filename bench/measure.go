package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// measures lists all measures in the order in which they run.
var measures = append([]*measure{
	notifyAwake,
	notifyScale,
	inprocLatency,
	inprocFanout,
	slowTax,
	watcherMemory,
	flagEvaluation,
	putOverhead,
	historyCost,
	peersThree,
	peersOne,
	everyday,
	interfaces,
	distance(2),
	distance(40),
	fullLink(),
	fleetStart,
	fleetScale,
	fleetLogins,
	fleetLatency,
	fleetLarge,
	followLoops,
	loopSilence,
	loopPartition,
	rollout,
	deploy,
	largeBatch,
	floods,
	wildcards,
	replayCatchUp,
	replayPrev,
	millionKeys,
	growth,
	bystanders,
	startSnapshot,
	keyMemory,
	peakMemory(128),
	peakMemory(256),
	peakMemory(1024),
	failover,
	degraded,
	grpcFaults,
	region,
	crowdPuts,
}, fanoutMeasures...)

// errSkipped is wrapped by the error of a measure that this host cannot take. The other measures
// still succeed.
var errSkipped = errors.New("skipped")

// measure determines one or several figures.
type measure struct {
	name    string
	group   string // optional name for several measures together
	figures []figure
	stores  []*store // those that --store can select
	full    size     // for meaningful results
	tiny    size     // for tests, which only check that the measure works
	run     func(context.Context, env, size) ([]finding, error)

	// sample, if set, takes a single sample of one or several numbers. run calls freshSample to
	// run it in a new process.
	sample func(context.Context, size) ([]float64, error)

	// print, if set, prints the results for people. Otherwise each gets a row in a common table.
	print func(io.Writer, []result) error
}

// figure is a number with a goal. If its measure has only this one, both have the same name.
// Otherwise its name is that of the measure with a suffix.
type figure struct {
	name string
	unit string
	goal goal
}

// goal is the limit that a figure has to meet.
type goal struct {
	none  bool // there is no limit
	most  bool // the limit is a maximum, otherwise a minimum
	limit float64
	also  string // description of a further condition
}

func atMost(limit float64) goal  { return goal{most: true, limit: limit} }
func atLeast(limit float64) goal { return goal{limit: limit} }

var noGoal = goal{none: true}

func (g goal) and(also string) goal {
	g.also = also
	return g
}

func (g goal) met(v float64) bool {
	if g.none {
		return true
	}
	if g.most {
		return v <= g.limit
	}
	return v >= g.limit
}

func (g goal) String() string {
	if g.none {
		return cmp.Or(g.also, "none")
	}
	s := ">= " + short(g.limit)
	if g.most {
		s = "<= " + short(g.limit)
	}
	if g.also != "" {
		s += ", " + g.also
	}
	return s
}

// size determines how much work a measure does. Each measure uses only some of the fields.
type size struct {
	samples  int           // number of samples for each variant
	watchers int           // number of watchers
	count    int           // of bursts, events or registrations in a sample
	duration time.Duration // of a sample
	columns  []string      // the wanted columns of a comparison, without the name of the measure
}

// wants reports whether any of the columns is wanted. A workload may skip the steps for the others.
func (s size) wants(columns ...string) bool {
	return slices.ContainsFunc(columns, func(c string) bool { return slices.Contains(s.columns, c) })
}

// env holds the options of a run.
type env struct {
	tiny    bool
	rounds  int      // 0 for each measure's own number
	dir     string   // directory for files; empty for the system's default
	figures []string // the wanted figures of the measure
	stores  []string // the names of the stores to compare Watchcast with; empty for all
	stderr  io.Writer

	bin, baseline string // directories with the watchcast binaries that the fan-out compares; may be empty
}

func (e env) includes(s *store) bool {
	return len(e.stores) == 0 || s.name == watchcast.name || slices.Contains(e.stores, s.name)
}

// finding is the result of a measure for one of its figures.
type finding struct {
	samples []float64
	compare map[string]float64   // other values that were measured in the same run, by description
	rounds  map[string][]float64 // all samples of other stores, by name
	missed  bool                 // the further condition of the goal was not met
}

// result is a finding as it is printed.
type result struct {
	Name    string               `json:"name"`
	Value   float64              `json:"value"` // the median of Samples
	Unit    string               `json:"unit"`
	Goal    string               `json:"goal"`
	Pass    bool                 `json:"pass"`
	Samples []float64            `json:"samples"`
	Compare map[string]float64   `json:"compare"`
	Rounds  map[string][]float64 `json:"rounds,omitempty"`
}

func (m *measure) size(e env) size {
	s := m.full
	if e.tiny {
		s = m.tiny
	}
	s.samples = cmp.Or(e.rounds, s.samples)
	return s
}

// called reports whether name is that of the measure or of its group.
func (m *measure) called(name string) bool { return name == m.name || name != "" && name == m.group }

// knows reports whether name is that of the measure, of its group or of one of its figures.
func (m *measure) knows(name string) bool {
	return m.called(name) || slices.ContainsFunc(m.figures, func(f figure) bool { return f.name == name })
}

// compares reports whether the measure has a store with the name.
func (m *measure) compares(name string) bool {
	return slices.ContainsFunc(m.stores, func(s *store) bool { return s.name == name })
}

// take runs the measure and compares its findings with the goals.
func (m *measure) take(ctx context.Context, e env) ([]result, error) {
	findings, err := m.run(ctx, e, m.size(e))
	if err != nil {
		return nil, err
	}
	if len(findings) != len(m.figures) {
		return nil, fmt.Errorf("found %d figures of %d", len(findings), len(m.figures))
	}
	var results []result
	for i, found := range findings {
		f := m.figures[i]
		if !slices.Contains(e.figures, f.name) {
			continue
		}
		value := rounded(median(found.samples))
		r := result{
			Name:    f.name,
			Value:   value,
			Unit:    f.unit,
			Goal:    f.goal.String(),
			Pass:    f.goal.met(value) && !found.missed,
			Samples: allRounded(found.samples),
			Rounds:  make(map[string][]float64, len(found.rounds)),
			Compare: make(map[string]float64, len(found.compare)),
		}
		for peer, samples := range found.rounds {
			r.Rounds[peer] = allRounded(samples)
		}
		for peer, v := range found.compare {
			r.Compare[peer] = rounded(v)
		}
		results = append(results, r)
	}
	return results, nil
}
