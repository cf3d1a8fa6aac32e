package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// everyday compares the time of common operations with etcd's.
var everyday = func() *measure {
	stricter := map[string]float64{"lock": 0.9, "own-locks-crowd": 0.85, "list-1000-crowd": 0.8, "open-500-watches": 0.9}
	var columns []column
	for _, r := range everydayRows {
		goals := []ratio{{watchcast, atMost(cmp.Or(stricter[r.name], 1)), etcd}}
		columns = append(columns, column{r.name, "ms", r.title, goals})
	}
	columns = append(columns, column{"mean", "ms", "Geometric mean", []ratio{{watchcast, atMost(0.6), etcd}}})
	columns = append(columns, burstColumns...)
	c := comparison{name: "everyday", nodes: 3, stores: []*store{watchcast, etcd}, trials: []trial{{run: runEveryday, columns: columns}}}
	m := c.measure()
	m.group, m.print = "", c.printRows
	m.full = size{samples: 3, count: math.MaxInt, duration: time.Second} // count caps the numbers of clients and keys
	m.tiny = size{samples: 1, count: 3, duration: 5 * time.Millisecond}
	return m
}()

const (
	everydayCrowd = 48
	everydayKeys  = 1000
)

// everydayRow is one line of the table.
type everydayRow struct {
	name, title string
	time        timer
}

// timer returns the time that an operation takes.
type timer func(ctx context.Context, s *site) (time.Duration, error)

// operation is performed repeatedly. i differs for each call.
type operation func(ctx context.Context, s *site, a application, i int) error

var everydayRows = slices.Concat(
	aloneAndInCrowd("get", "Get", getFrom(fromDefault)),
	aloneAndInCrowd("get-any-node", "Linearizable get at any node", getFrom(fromAnyNode)),
	aloneAndInCrowd("get-stale", "Stale get", getFrom(fromLocalState)),
	aloneAndInCrowd("list-10", "List 10 keys", listAll("few.")),
	aloneAndInCrowd("list-1000", "List 1,000 keys", listAll("many.")),
	aloneAndInCrowd("open-watch", "Open a watch", func(ctx context.Context, s *site, a application, i int) error {
		return closeAgain(a.openWatch(ctx, s.key(i), func() {}))
	}),
	aloneAndInCrowd("open-mirror", "Open a mirror", func(ctx context.Context, _ *site, a application, _ int) error {
		return closeAgain(a.openMirror(ctx, "few.", func() {}))
	}),
	aloneAndInCrowd("connect", "Connect and get", func(ctx context.Context, s *site, _ application, i int) error {
		c, err := s.store.dial(ctx, s.members[i%len(s.members)].url)
		if err != nil {
			return err
		}
		defer c.close()
		return c.(application).get(ctx, s.key(i), fromDefault)
	}),
	aloneAndInCrowd("put", "Put", func(ctx context.Context, s *site, a application, i int) error {
		return a.put(ctx, s.key(i), s.noise[:peerValueBytes])
	}),
	aloneAndInCrowd("increment", "Increment one counter", func(ctx context.Context, _ *site, a application, _ int) error {
		return a.increment(ctx, "counter")
	}),
	aloneAndInCrowd("lock", "Take and release one lock", func(ctx context.Context, _ *site, a application, _ int) error {
		return a.lockAndRelease(ctx, "job")
	}),
	[]everydayRow{
		{"own-locks-crowd", "Take and release separate locks, 48 clients", inCrowd(func(ctx context.Context, _ *site, a application, i int) error {
			return a.lockAndRelease(ctx, "job"+strconv.Itoa(i))
		})},
		{"put-to-mirror", "A put reaches 3 mirrors", toMirrors(3, "shown.k")},
		{"put-to-mirror-crowd", "A put reaches 600 mirrors", toMirrors(600, "shown.k")},
		{"batch-to-mirror", "A batch across prefixes reaches 3 mirrors", toMirrors(3, "a.k", "shown.k", "z.k")},
		{"batch-to-mirror-crowd", "A batch across prefixes reaches 600 mirrors", toMirrors(600, "a.k", "shown.k", "z.k")},
		{"open-500-watches", "Open 500 watches, one at a time", openWatches},
	},
	aloneAndInCrowd("batch-100", "Put a batch of 100 keys", func(ctx context.Context, s *site, a application, i int) error {
		return a.putAll(ctx, s.keys[i*100%everydayKeys:][:100], s.noise[:peerValueBytes])
	}),
	[]everydayRow{
		{"delete-20000", "Delete 20,000 watched keys", deleteWatched},
		{"held-idle-cpu", "Servers' CPU time per second for 2,000 held keys", holdKeys}, // before large values cause snapshots
	},
	aloneAndInCrowd("put-100kb", "Put 100 kB", func(ctx context.Context, s *site, a application, i int) error {
		return a.put(ctx, "large."+strconv.Itoa(i%50), s.noise)
	}),
)

func aloneAndInCrowd(name, title string, o operation) []everydayRow {
	return []everydayRow{{name, title, alone(o)}, {name + "-crowd", title + ", 48 clients", inCrowd(o)}}
}

func getFrom(from readFrom) operation {
	return func(ctx context.Context, s *site, a application, i int) error { return a.get(ctx, s.key(i), from) }
}

func listAll(prefix string) operation {
	return func(ctx context.Context, _ *site, a application, _ int) error { return a.list(ctx, prefix) }
}

func closeAgain(stop func(), err error) error {
	if err == nil {
		stop()
	}
	return err
}

// site is a running cluster with the keys that the operations use.
type site struct {
	store   *store
	members []*member
	size    size
	dir     string // for files; set only by interfaces
	keys    []string
	noise   []byte   // values are taken from here, so they do not compress
	clients []client // of the current row
}

func runEveryday(ctx context.Context, store *store, members []*member, size size) (ms []float64, err error) {
	s := &site{store: store, members: members, size: size, noise: make([]byte, 100_000)}
	defer s.hangUp()
	rand.Read(s.noise)
	if _, err = s.fill(ctx, "few.", 10); err != nil {
		return nil, err
	}
	if s.keys, err = s.fill(ctx, "many.", everydayKeys); err != nil {
		return nil, err
	}
	s.rest(ctx, 2)
	var logs float64
	for _, r := range everydayRows {
		v := notApplicable
		if size.wants(r.name, "mean") {
			s.hangUp()
			d, err := r.time(ctx, s)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", r.name, err)
			}
			v = max(d, time.Microsecond).Seconds() * 1000 // a tiny run may measure no CPU time
		}
		ms, logs = append(ms, v), logs+math.Log(v)
	}
	ms = append(ms, math.Exp(logs/float64(len(ms))))
	bursts, err := s.runBursts(ctx)
	return append(ms, bursts...), err
}

func (s *site) key(i int) string { return s.keys[i%len(s.keys)] }

// rest waits for some seconds, or much less in a tiny run.
func (s *site) rest(ctx context.Context, seconds float64) {
	await(ctx, time.After(time.Duration(seconds*float64(s.size.duration))))
}

// connect returns n clients, spread over the servers, that are connected until the row ends.
func (s *site) connect(ctx context.Context, n int) ([]application, error) {
	clients, err := s.store.clients(ctx, s.members, min(n, s.size.count))
	if err != nil {
		return nil, err
	}
	s.clients = append(s.clients, clients...)
	all := make([]application, len(clients))
	return all, inParallel(len(all), dialsAtOnce, func(i int) error {
		all[i] = clients[i].(application)
		return all[i].get(ctx, "ready", fromDefault) // etcd's client connects on demand
	})
}

func (s *site) hangUp() {
	hangUp(s.clients)
	s.clients = nil
}

func (s *site) fill(ctx context.Context, prefix string, n int) (keys []string, err error) {
	for i := range n {
		keys = append(keys, prefix+strconv.Itoa(i))
	}
	writer, err := s.connect(ctx, 1)
	for batch := range slices.Chunk(keys, 100) {
		if err == nil {
			err = writer[0].putAll(ctx, batch, s.noise[:peerValueBytes])
		}
	}
	return keys, err
}

// repeat has all clients repeat an operation for d, and returns the elapsed time per operation.
func (s *site) repeat(ctx context.Context, clients []application, d time.Duration, o operation) (time.Duration, error) {
	var calls atomic.Int64
	began := time.Now()
	err := inParallel(len(clients), len(clients), func(i int) error {
		for {
			if err := o(ctx, s, clients[i], int(calls.Add(1))); err != nil || time.Since(began) > d {
				return err
			}
		}
	})
	return time.Since(began) / time.Duration(calls.Load()), err
}

// alone times a single client at each server in turn, so that it does not matter which one is the
// leader.
func alone(o operation) timer {
	return func(ctx context.Context, s *site) (mean time.Duration, err error) {
		clients, err := s.connect(ctx, len(s.members))
		n := time.Duration(len(clients))
		for i := 0; i < len(clients) && err == nil; i++ {
			var d time.Duration
			d, err = s.repeat(ctx, clients[i:i+1], s.size.duration/n, o)
			mean += d / n
		}
		return mean, err
	}
}

func inCrowd(o operation) timer {
	return func(ctx context.Context, s *site) (time.Duration, error) {
		clients, err := s.connect(ctx, everydayCrowd)
		if err != nil {
			return 0, err
		}
		return s.repeat(ctx, clients, s.size.duration, o)
	}
}

// everyNth returns a function, and a channel that is signaled by every nth call of it.
func everyNth(n int) (call func(), reached <-chan struct{}) {
	var calls atomic.Int64
	signal := make(chan struct{}, 1)
	return func() {
		if calls.Add(1)%int64(n) == 0 {
			timing.Wake(signal)
		}
	}, signal
}

// toMirrors times a write of keys, one of which n mirrors match, until all of them show it.
func toMirrors(n int, keys ...string) timer {
	return func(ctx context.Context, s *site) (time.Duration, error) {
		clients, err := s.connect(ctx, n)
		if err != nil {
			return 0, err
		}
		changed, shown := everyNth(len(clients))
		for _, a := range clients {
			if _, err := a.openMirror(ctx, "shown.", changed); err != nil {
				return 0, err
			}
		}
		s.rest(ctx, 3) // mirrors verify once after their start
		return alone(func(ctx context.Context, _ *site, a application, _ int) error {
			value := make([]byte, peerValueBytes)
			rand.Read(value)
			err := a.putAll(ctx, keys, value)
			if err == nil {
				_, err = await(ctx, shown)
			}
			return err
		})(ctx, s)
	}
}

func openWatches(ctx context.Context, s *site) (time.Duration, error) {
	clients, err := s.connect(ctx, len(s.members))
	began := time.Now()
	for _, a := range clients {
		for i := 0; i < min(500, s.size.count) && err == nil; i++ {
			_, err = a.openWatch(ctx, s.key(i), func() {})
		}
	}
	return time.Since(began) / time.Duration(len(s.members)), err
}

func deleteWatched(ctx context.Context, s *site) (time.Duration, error) {
	keys, err := s.fill(ctx, "doomed.", min(20_000, s.size.count))
	if err != nil {
		return 0, err
	}
	a := s.clients[0].(application)
	deleted, all := everyNth(len(keys))
	if _, err := a.openWatch(ctx, "doomed.", deleted); err != nil {
		return 0, err
	}
	began := time.Now()
	if err = a.deleteAll(ctx, "doomed."); err == nil {
		_, err = await(ctx, all)
	}
	return time.Since(began), err
}

func holdKeys(ctx context.Context, s *site) (time.Duration, error) {
	const renewal = leaseSeconds / 3.0
	clients, err := s.connect(ctx, 2000)
	if err != nil {
		return 0, err
	}
	for i, a := range clients {
		next := time.After(renewal * s.size.duration / time.Duration(len(clients))) // spreads the renewals evenly
		if err := a.hold(ctx, "held."+strconv.Itoa(i)); err != nil {
			return 0, err
		}
		<-next
	}
	s.rest(ctx, renewal)
	before, err := totalsOf(s.members)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	s.rest(ctx, 2*renewal)
	after, err := totalsOf(s.members)
	return time.Duration((after.servers - before.servers) / time.Since(began).Seconds() * float64(time.Second)), err
}

// printRows prints a Markdown table with a row for each column of the only trial, and marks the
// ratios that miss their goal.
func (c comparison) printRows(w io.Writer, results []result) error {
	rows := [][]string{{"Operation", "Watchcast (ms)", "etcd (ms)", "Ratio"}}
	for _, col := range c.trials[0].columns {
		i := slices.IndexFunc(results, func(r result) bool { return r.Name == c.figure(col) })
		if i < 0 {
			continue
		}
		r := results[i]
		row := []string{col.title, short(r.Value), "", ""}
		if theirs := r.Rounds[etcd.name]; theirs != nil {
			row[2], row[3] = short(median(theirs)), fmt.Sprintf("%.2f", median(ratios(r.Samples, theirs)))
		}
		if !r.Pass {
			row[3] = "**" + row[3] + "**"
		}
		rows = append(rows, row)
	}
	_, err := fmt.Fprintln(w, markdown(rows))
	return err
}
