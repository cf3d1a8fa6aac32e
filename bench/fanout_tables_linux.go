package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// fanoutRow is a server with one kind of subscribers. The clients of its store only put.
type fanoutRow struct {
	*store
	subscribe, subscribed string // a subscriber's request, and a part of the reply
	needs                 string // a file of its Debian package, unless this module builds the server
}

// address returns where a server accepts the row's subscribers.
func (r fanoutRow) address(m *member) netip.AddrPort {
	url := m.url
	if isHTTP(r.subscribe) && m.health != "" {
		url = httpURL(m)
	}
	return netip.MustParseAddrPort(url[strings.LastIndexAny(url, "/@")+1:])
}

const (
	fanoutKey   = "app.k"
	fanoutPhase = 1500 * time.Millisecond

	plainSubscription  = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB watch.app.> 1\r\nPING\r\n"
	bundleSubscription = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB _watch_bundles.app.* 1\r\nPING\r\n"
	loginSubscription  = `CONNECT {"verbose":false,"headers":true,"user":"` + operator + `","pass":"` + password + "\"}\r\nSUB watch.app.> 1\r\nPING\r\n"
	httpSubscription   = "GET /v1/watch?match=" + fanoutKey + " HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"

	baselineName = "Baseline"
)

// The stores of Watchcast's rows have only names. [fanoutTable.nodesFrom] adds their servers.
var (
	baseline             = &store{name: baselineName}
	bundles              = &store{name: "Watchcast (bundles)"}
	baselineBundles      = &store{name: baselineName + " (bundles)"}
	streams              = &store{name: httpWatch.name}
	baselineStreams      = &store{name: baselineName + " (HTTP watch)"}
	http2Streams         = &store{name: "Watchcast (HTTP/2 watch)"}
	baselineHTTP2Streams = &store{name: baselineName + " (HTTP/2 watch)"}
	noneStuck            = &store{name: "Watchcast (none stuck)"}

	plainRows  = bothBuilds(&store{name: watchcast.name}, baseline, plainSubscription, "PONG")
	bundleRows = bothBuilds(bundles, baselineBundles, bundleSubscription, "PONG")
	streamRows = bothBuilds(streams, baselineStreams, httpSubscription, "200 OK")
	// Every table needs a row named Watchcast.
	onlyStreams = bothBuilds(plainRows[0].store, baseline, httpSubscription, "200 OK")

	basicLogin = "Basic " + base64.StdEncoding.EncodeToString([]byte(fleetUser+":"+password))
)

func bothBuilds(ours, theirs *store, subscribe, subscribed string) []fanoutRow {
	return []fanoutRow{{ours, subscribe, subscribed, ""}, {theirs, subscribe, subscribed, ""}}
}

// "No slower" allows for 5% of noise.
var noLower, noHigher = atLeast(0.95), atMost(1.05)

var oneKey = &fanoutTable{
	name: "3500", title: "3,500 subscribers", subscribers: 3500, rates: []int{2, 500, 2000},
	rows: slices.Concat(plainRows, bundleRows, streamRows, []fanoutRow{
		{floor, plainSubscription, "PONG", ""},
		{confirmedNATS, plainSubscription, "PONG", ""},
		{redis, "SUBSCRIBE " + fanoutKey + "\r\n", ":1\r\n", redisServer},
		{nchan, httpSubscription, "200 OK", nchanModule},
	}),
	columns: []column{
		fanoutColumn("idle-memory", ratio{watchcast, atMost(25), nil}, ratio{streams, atMost(15), nil}),
		fanoutColumn("2-cpu", ratio{watchcast, atMost(1.4), floor}, ratio{bundles, noHigher, baselineBundles}, ratio{streams, atMost(1), nchan}),
		fanoutColumn("2-p50"),
		fanoutColumn("500-p50", ratio{watchcast, atMost(2), floor}, ratio{bundles, noHigher, baselineBundles}, ratio{streams, atMost(1.3), floor}),
		fanoutColumn("500-p99"),
		fanoutColumn("500-put"),
		fanoutColumn("500-slowdown", ratio{watchcast, atMost(2), nil}, ratio{streams, atMost(2), nil}),
		fanoutColumn("2000-rate", ratio{watchcast, atLeast(3), redis}, ratio{bundles, noLower, baselineBundles},
			ratio{streams, atLeast(0.9), floor}, ratio{streams, atLeast(2), nchan}),
		fanoutColumn("peak-memory", ratio{watchcast, atMost(0.5), baseline}, ratio{streams, atMost(0.8), baselineStreams}),
	},
}

var fanoutMeasures = []*measure{
	oneKey.measure(),
	(&fanoutTable{
		name: "cluster", title: "3,500 subscribers, three nodes", nodes: 3, subscribers: 3500, rates: []int{2000},
		rows: slices.Concat(plainRows, bundleRows, []fanoutRow{{floor, plainSubscription, "PONG", ""}}),
		columns: []column{
			fanoutColumn("2000-rate", ratio{watchcast, atLeast(3), baseline}, ratio{bundles, noLower, baselineBundles}),
			fanoutColumn("2000-p50", ratio{bundles, noHigher, baselineBundles}),
			fanoutColumn("peak-memory"),
		},
	}).measure(),
	(&fanoutTable{
		name: "tls", title: "3,500 subscribers, TLS", subscribers: 3500, rates: []int{2000}, secure: true,
		rows: slices.Concat(
			bothBuilds(plainRows[0].store, baseline, loginSubscription, "PONG"),
			bothBuilds(streams, baselineStreams, strings.Replace(httpSubscription, "Host:", "Authorization: "+basicLogin+"\r\nHost:", 1), "200 OK"),
			bothBuilds(http2Streams, baselineHTTP2Streams, http2Request("/v1/watch?match="+fanoutKey, basicLogin), "id: "),
			[]fanoutRow{{secureFloor, loginSubscription, "PONG", ""}},
		),
		columns: []column{
			fanoutColumn("idle-memory"),
			fanoutColumn("2000-rate", ratio{watchcast, atLeast(2), baseline}, ratio{streams, atLeast(0.9), secureFloor}, ratio{http2Streams, atLeast(2), baselineHTTP2Streams}),
			fanoutColumn("2000-p50"),
			fanoutColumn("peak-memory", ratio{watchcast, atMost(1), baseline}),
		},
	}).measure(),
	(&fanoutTable{
		name: "mixed", title: "30 programs, 100 processes each", subscribers: 3000, programs: 30, busy: true, requests: true, rates: []int{4000},
		rows:    plainRows,
		columns: []column{fanoutColumn("4000-rate", ratio{watchcast, atLeast(2), baseline}), fanoutColumn("4000-p50"), fanoutColumn("peak-memory")},
	}).measure(),
	(&fanoutTable{
		name: "programs", title: "30 programs, 100 HTTP watches each, three nodes", nodes: 3, subscribers: 3000, programs: 30, busy: true, rates: []int{4000},
		readerFirst: true,
		rows:        onlyStreams,
		columns:     []column{fanoutColumn("4000-rate", ratio{watchcast, atLeast(2), baseline}), fanoutColumn("4000-p50"), fanoutColumn("peak-memory")},
	}).measure(),
	(&fanoutTable{
		name: "distinct", title: "3,000 subscribers that all differ", subscribers: 3000, programs: 3000, rates: []int{2, 2000},
		rows: slices.Concat(plainRows, streamRows),
		columns: []column{
			fanoutColumn("2-cpu", ratio{watchcast, noHigher, baseline}, ratio{streams, noHigher, baselineStreams}),
			fanoutColumn("2000-rate", ratio{watchcast, noLower, baseline}, ratio{streams, noLower, baselineStreams}),
			fanoutColumn("2000-p50"),
			fanoutColumn("peak-memory"),
		},
	}).measure(),
	(&fanoutTable{
		name: "lone", title: "One HTTP watch", subscribers: 1, rates: []int{500, 50_000}, duration: time.Second,
		rows: onlyStreams,
		columns: []column{
			{"quiet-put", "ms", "put without a watch, ms", []ratio{{watchcast, noHigher, baseline}}},
			fanoutColumn("500-cpu", ratio{watchcast, noHigher, baseline}),
			fanoutColumn("500-p50", ratio{watchcast, noHigher, baseline}),
			fanoutColumn("50000-rate", ratio{watchcast, noLower, baseline}),
		},
	}).measure(),
	smallFleet(10),
	smallFleet(100),
	(&fanoutTable{
		name: "stuck", title: "100 stuck subscribers among 800, 256 MiB", subscribers: 800, stuckEvery: 8, rates: []int{40},
		valueBytes: 16_000, duration: 5 * time.Second, memoryLimit: "230MiB", // what a node derives from a cgroup of 256 MiB
		rows: append(slices.Clone(plainRows), fanoutRow{noneStuck, plainSubscription, "PONG", ""}),
		columns: []column{
			fanoutColumn("40-p50", ratio{watchcast, atMost(1.2), noneStuck}),
			fanoutColumn("40-p99"),
			fanoutColumn("40-put"),
			fanoutColumn("peak-memory", ratio{watchcast, atMost(256 << 20 / 1e6), nil}),
		},
	}).measure(),
	(&fanoutTable{
		name: "idle", title: "9,000 idle Go clients, three nodes", nodes: 3, subscribers: 9000, duration: 4 * time.Second, workload: idleFleet,
		rows: plainRows,
		columns: []column{
			{"servers", "% of a core", "servers, % of a core", []ratio{{watchcast, atMost(0.6), baseline}}},
			fanoutColumn("idle-memory"),
		},
	}).measure(),
}

func smallFleet(subscribers int) *measure {
	return (&fanoutTable{
		name: fmt.Sprint(subscribers), title: fmt.Sprint(subscribers, " subscribers"), subscribers: subscribers, rates: []int{500, 50_000},
		duration: time.Second,
		rows:     plainRows,
		columns: []column{
			fanoutColumn("500-cpu", ratio{watchcast, noHigher, baseline}),
			fanoutColumn("500-p50", ratio{watchcast, noHigher, baseline}),
			fanoutColumn("50000-rate", ratio{watchcast, noLower, baseline}),
		},
	}).measure()
}

// fanoutColumn returns the column for one of the readings of [fanoutTable.fanOut].
func fanoutColumn(figure string, goals ...ratio) column {
	rate, reading, _ := strings.Cut(figure, "-")
	switch figure {
	case "idle-memory":
		return column{figure, "kB", "kB per subscriber", goals}
	case "peak-memory":
		return column{figure, "MB", "peak, MB", goals}
	}
	unit := cmp.Or(map[string]string{"rate": "changes/s", "cpu": "µs", "slowdown": "x"}[reading], "ms")
	return column{figure, unit, fmt.Sprintf("%s/s: %s, %s", rate, reading, unit), goals}
}

// fanoutTable is a fleet of subscribers, and the servers that it compares.
type fanoutTable struct {
	name, title string
	rows        []fanoutRow
	columns     []column

	// workload replaces [fanoutTable.fanOut], unless it is nil.
	workload func(context.Context, fanoutRow, []*member, size) (map[string]float64, error)

	nodes       int    // 0 for one
	secure      bool   // with TLS and passwords
	memoryLimit string // a node's GOMEMLIMIT, if any

	subscribers int
	programs    int  // if not 0, each subscriber also watches the prefix of one of these, and over NATS an inbox
	busy        bool // every other change is to a program's prefix
	requests    bool // the subscribers send gets over NATS
	readerFirst bool // the thread that reads for the subscribers gets CPU time before the servers
	stuckEvery  int  // if not 0, one of this many subscribers never reads

	rates      []int         // changes offered per second, in each phase
	duration   time.Duration // of a phase; 0 for fanoutPhase
	valueBytes int           // 0 for peerValueBytes
}

func (t *fanoutTable) measure() *measure {
	c := comparison{name: "fanout-" + t.name, title: t.title, nodes: max(t.nodes, 1), trials: []trial{{run: t.run, columns: t.columns}}}
	for _, row := range t.rows {
		c.stores = append(c.stores, row.store)
	}
	m := c.measure()
	m.group, m.full = "fanout", size{samples: 3, watchers: t.subscribers, duration: cmp.Or(t.duration, fanoutPhase)}
	m.run = func(ctx context.Context, e env, size size) ([]finding, error) {
		available := c
		available.stores = nil
		for _, row := range t.rows {
			isBaseline := strings.HasPrefix(row.name, baselineName)
			switch _, err := os.Stat(row.needs); {
			case !e.includes(row.store) || isBaseline && e.baseline == "":
			case row.needs != "" && err != nil:
				fmt.Fprintf(e.stderr, "bench: %s: skipping %s, because %s is not installed\n", c.name, row.name, row.needs)
			case row.servers != nil:
				available.stores = append(available.stores, row.store)
			case isBaseline:
				available.stores = append(available.stores, t.nodesFrom(e.baseline, row.name))
			default:
				available.stores = append(available.stores, t.nodesFrom(e.bin, row.name))
			}
		}
		return available.run(ctx, e, size)
	}
	return m
}

// nodesFrom returns a store that runs the watchcast binary in a directory, or that of this tree if
// bin is empty.
func (t *fanoutTable) nodesFrom(bin, name string) *store {
	nodes := layout(watchcastNodes)
	if t.secure {
		nodes = secureNodes
	}
	return &store{name: name, dial: watchcastPlain.dial, leader: watchcastLeader, servers: func(dir string, n int) ([]*member, error) {
		members, err := nodes(dir, n)
		for _, m := range members {
			if bin != "" {
				m.binary = filepath.Join(bin, "watchcast")
			}
			if command := m.command; t.memoryLimit != "" {
				m.command = func() *exec.Cmd {
					c := command()
					c.Env = append(c.Environ(), "GOMEMLIMIT="+t.memoryLimit)
					return c
				}
			}
		}
		return members, err
	}}
}

// run is the table's [workload].
func (t *fanoutTable) run(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	row := t.rows[slices.IndexFunc(t.rows, func(r fanoutRow) bool { return r.name == s.name })]
	row.store = s
	read := t.workload
	if read == nil {
		read = t.fanOut
	}
	readings, err := read(ctx, row, members, size)
	var values []float64
	for _, c := range t.columns {
		values = append(values, readings[c.figure])
	}
	return values, err
}
