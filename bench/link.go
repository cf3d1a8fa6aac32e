package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/testing/hostfault"
)

const (
	linkServers = 3
	linkRate    = 20_000_000 // bits/s; with 20 consumers per server, the ratio of 1,000 on 1 Gbit/s
	linkQueue   = 20 * time.Millisecond
	lastKey     = "last" // ends each load; changes arrive in order, so a consumer that has it is current
)

// fullLink compares three servers while changes fill the links that peers and consumers share.
func fullLink() *measure {
	ours, external, theirs := *watchcast, *watchcastExternal, *etcd // copies, because their servers are moved to other hosts
	theirs.term = etcdTerm
	c := comparison{name: "link", nodes: linkServers, stores: []*store{&ours, &external, &theirs}}
	for _, l := range linkLoads {
		t := trial{run: atLeader(l.run), columns: l.columns()}
		if l.plain {
			t.only = []*store{&ours, &external}
		}
		c.trials = append(c.trials, t)
	}
	m := c.measure()
	m.group = ""
	// The watchers are per server, count is the import's bytes, and duration is the overload's.
	m.full = size{samples: 3, watchers: 20, count: 1_000_000, duration: 15 * time.Second}
	m.tiny = size{samples: 1, watchers: 1, count: 10_000, duration: 150 * time.Millisecond}
	m.run = func(ctx context.Context, e env, s size) ([]finding, error) {
		if runtime.GOOS != "linux" || os.Geteuid() != 0 {
			return nil, fmt.Errorf("%w, because limiting the rate of links needs Linux and root", errSkipped)
		}
		if os.Getenv(isolatedVariable) == "" {
			return runIsolated(ctx, m, e)
		}
		if err := moveBehindLinks(c.stores); err != nil {
			return nil, err
		}
		return c.run(ctx, e, s)
	}
	m.print = func(w io.Writer, results []result) error { // one table would be too wide
		for i, l := range linkLoads {
			if !slices.ContainsFunc(results, func(r result) bool { return strings.HasPrefix(r.Name, "link-"+l.name) }) {
				continue
			}
			part := comparison{name: c.name, title: l.title, stores: c.stores, trials: c.trials[i : i+1]}
			if err := part.print(w, results); err != nil {
				return err
			}
		}
		return nil
	}
	return m
}

// moveBehindLinks gives the stores' servers their hosts, for the rest of the process.
func moveBehindLinks(stores []*store) error {
	if err := hostfault.Enter(); err != nil {
		return err
	}
	network, err := hostfault.NewNetwork(linkServers, hostfault.Link{BitsPerSecond: linkRate, Queue: linkQueue})
	if err != nil {
		return err
	}
	findAddress = func(i int) (string, error) { return network.Address(i%linkServers, 7000+i), nil }
	for _, s := range stores {
		servers := s.servers
		s.servers = func(dir string, n int) ([]*member, error) {
			members, err := servers(dir, n)
			for host, m := range members {
				if s.name != etcd.name {
					m.addArgs("--insecure") // like etcd
				}
				for ; m != nil; m = m.needs {
					command := m.command
					m.command = func() *exec.Cmd {
						args := command().Args
						args = network.Command(host, args[0], args[1:]...)
						return exec.Command(args[0], args[1:]...)
					}
				}
			}
			return members, err
		}
	}
	return nil
}

// linkLoad is a way to fill the links.
type linkLoad struct {
	name, title string
	plain       bool // the consumers are plain subscribers instead of mirrors
	// write changes keys under the prefix, ending with lastKey, and returns the values' total size.
	write func(ctx context.Context, c linkClient, failed *failures, prefix string, s size) (bytes int)
}

var linkLoads = []linkLoad{
	{"plain", "400 kB, plain subscribers", true, writeLargeValue},
	{"value", "400 kB, mirrors", false, writeLargeValue},
	{"import", "Import of 1 MB, mirrors", false, writeImport},
	{"overload", "15 s of overload, mirrors", false, writeOverload},
}

func (l linkLoad) columns() []column {
	none := []ratio{{watchcast, atMost(0), nil}, {watchcastExternal, atMost(0), nil}}
	return []column{
		{l.name + "-time", "s", "all current, s", nil},
		{l.name + "-ratio", "x", "relative to the link", []ratio{{watchcast, atMost(1.3), nil}, {watchcastExternal, atMost(2), nil}}},
		{l.name + "-behind", incidents, "never current", none},
		{l.name + "-terms", incidents, "new terms", none},
		{l.name + "-puts", incidents, "failed puts", none},
		{l.name + "-locks", incidents, "lost locks", none},
		{l.name + "-keys", incidents, "expired keys", none},
	}
}

// linkNeeds returns the time that the leader's link needs for values of that total size. It carries
// a copy for each of its consumers, and two for each follower: one for Raft, and one on the route.
// Headers add 5%.
func linkNeeds(bytes int, s size) time.Duration {
	copies := s.watchers + 2*(linkServers-1)
	return time.Duration(float64(bytes*copies) * 1.05 * 8 / linkRate * float64(time.Second))
}

// follow makes each client a consumer, and returns functions that report whether they are current.
func (l linkLoad) follow(ctx context.Context, clients []client) ([]func() bool, error) {
	prefix, current := l.name+".", make([]func() bool, len(clients))
	return current, inParallel(len(clients), dialsAtOnce, func(i int) (err error) {
		if l.plain {
			var arrived atomic.Bool
			current[i] = arrived.Load
			return clients[i].watch(ctx, prefix, func(value []byte) { arrived.Store(len(value) > 0) }) // the warm-up's values are empty
		}
		current[i], err = clients[i].(linkClient).mirrorUntil(ctx, prefix, prefix+lastKey)
		return err
	})
}

func (l linkLoad) run(ctx context.Context, leader leaderClient, s size) ([]float64, error) {
	kind := leader.store
	if l.plain {
		kind = watchcastPlain
	}
	consumers, err := kind.clients(ctx, leader.members, linkServers*s.watchers)
	if err != nil {
		return nil, err
	}
	defer hangUp(consumers)
	behind, err := l.follow(ctx, consumers)
	if err != nil {
		return nil, err
	}
	holders, err := leader.store.clients(ctx, leader.members, linkServers)
	if err != nil {
		return nil, err
	}
	defer hangUp(holders)
	lost := make([]func() (lock, key bool), len(holders))
	for i, c := range holders {
		if lost[i], err = c.(linkClient).lockAndHold(ctx, fmt.Sprint("job.", l.name, i), fmt.Sprint("held.", l.name, i)); err != nil {
			return nil, err
		}
	}
	pause := s.duration / 15 // a second, except with --tiny
	for range 4 {            // a new mirror receives changes twice until it has moved to bundles
		if err := leader.put(ctx, l.name+".warm-up", nil); err != nil {
			return nil, err
		}
		await(ctx, time.After(pause))
	}
	termBefore, err := leader.store.highestTerm(ctx, leader.members)
	if err != nil {
		return nil, err
	}

	var failed failures
	var writers sync.WaitGroup
	writing, stopWriting := context.WithCancel(ctx) // does not cancel a put in flight, which would count as failed
	for i, c := range holders {
		writers.Go(func() {
			for ; writing.Err() == nil; await(writing, time.After(pause/5)) {
				failed.put(ctx, c, fmt.Sprint("small.", i), nil)
			}
		})
	}
	began := time.Now()
	needed := linkNeeds(l.write(ctx, leader.application.(linkClient), &failed, l.name+".", s), s)
	for len(behind) > 0 && time.Since(began) < 3*needed+10*time.Second && ctx.Err() == nil {
		time.Sleep(observedPoll)
		behind = slices.DeleteFunc(behind, func(current func() bool) bool { return current() })
	}
	took := time.Since(began)
	await(ctx, time.After(pause)) // for late elections and losses
	stopWriting()
	writers.Wait()

	var lostLocks, expiredKeys float64
	for _, check := range lost {
		lock, key := check()
		if lock {
			lostLocks++
		}
		if key {
			expiredKeys++
		}
	}
	termAfter, err := leader.store.highestTerm(ctx, leader.members)
	return []float64{
		took.Seconds(), took.Seconds() / needed.Seconds(), float64(len(behind)),
		termAfter - termBefore, float64(failed.Load()), lostLocks, expiredKeys,
	}, cmp.Or(context.Cause(ctx), err)
}

// randomBytes returns a value that does not compress.
func randomBytes(n int) []byte {
	value := make([]byte, n)
	rand.Read(value)
	return value
}

func writeLargeValue(ctx context.Context, c linkClient, failed *failures, prefix string, s size) (bytes int) {
	bytes = s.count * 2 / 5
	failed.put(ctx, c, prefix+lastKey, randomBytes(bytes))
	return bytes
}

func writeImport(ctx context.Context, c linkClient, failed *failures, prefix string, s size) (bytes int) {
	const entryBytes = 1000 // with the key
	names := make([]string, s.count/entryBytes)
	for i := range names {
		names[i] = fmt.Sprint(prefix, i)
	}
	names[len(names)-1] = prefix + lastKey
	if c.importKeys(ctx, names, func() []byte { return randomBytes(entryBytes - len(names[0])) }) != nil {
		failed.Add(1)
	}
	return s.count
}

// writeOverload starts puts 1.5 times as fast as the link can deliver their values.
func writeOverload(ctx context.Context, c linkClient, failed *failures, prefix string, s size) (bytes int) {
	const valueBytes = 20_000
	interval, began := linkNeeds(valueBytes, s)*2/3, time.Now()
	var puts sync.WaitGroup
	for due := time.Duration(0); due < s.duration; due += interval {
		await(ctx, time.After(time.Until(began.Add(due))))
		puts.Go(func() { failed.put(ctx, c, prefix+"value", randomBytes(valueBytes)) })
		bytes += valueBytes
	}
	puts.Wait()
	failed.put(ctx, c, prefix+lastKey, nil)
	return bytes
}
