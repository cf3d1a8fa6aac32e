package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/lock"
)

// flood is one client that writes as fast as it can.
type flood struct {
	name, title string
	how         string // "publish", "put", "batch" or "http"; etcd gets puts in place of the first and last
	writers     int
	size        int
	atFollower  bool
}

var floodKinds = []flood{
	{"publish", "Publishes", "publish", 2000, peerValueBytes, false},
	{"follower", "Publishes at a follower", "publish", 2000, peerValueBytes, true},
	{"4kb", "2,000 puts of 4 kB", "put", 2000, 4000, false},
	{"1mb", "32 puts of 1 MB", "put", 32, 1_000_000, false},
	{"batch", "200 batches that put or delete 100 keys", "batch", 200, peerValueBytes, false},
	{"http", "50 HTTP puts of 100 kB at a follower", "http", 50, 100_000, true},
}

// floods measures what a flood of writes costs another client.
var floods = func() *measure {
	c := comparison{name: "floods", title: "Another client during a flood", nodes: 3, stores: []*store{watchcast, watchcastExternal, etcd}}
	for _, f := range floodKinds {
		c.trials = append(c.trials, trial{run: f.run, columns: []column{
			{f.name + "-p50", "ms", f.title + ": put p50, ms", nil},
			{f.name + "-allowed", "x", "relative to the allowed p50", []ratio{{watchcast, atMost(1), nil}}},
			{f.name + "-p99", "ms", "put or get p99, ms", []ratio{{watchcast, atMost(0.5), etcd}}},
			{f.name + "-failed", incidents, "failed calls, lost locks and elections", []ratio{{watchcast, atMost(0), nil}}},
			{f.name + "-rate", "writes/s", "the flood, writes/s", nil},
		}})
	}
	m := c.measure()
	m.group = ""
	m.full = size{samples: 3, count: math.MaxInt, duration: 5 * time.Second} // count caps the flood's writes
	m.tiny = size{samples: 1, count: 2, duration: 50 * time.Millisecond}
	return m
}()

func (f flood) run(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	leader, err := s.findLeader(ctx, members)
	if err != nil {
		return nil, err
	}
	c, err := s.dial(ctx, leader.url)
	if err != nil {
		return nil, err
	}
	defer c.close()
	other, held := c.(application), ctx
	if own, ok := c.(watchcastClient); ok {
		l, err := lock.Acquire(ctx, own.Client, "job", 5*time.Second)
		if err != nil {
			return nil, err
		}
		defer l.Release()
		held = l.Context()
	}
	var failed atomic.Int64
	putOf := func(bytes int) func() error {
		value := make([]byte, bytes)
		return func() error { return other.put(ctx, "other", value) }
	}
	quiet := timeCalls(size.duration/5, putOf(peerValueBytes), &failed)
	quietLarge := timeCalls(size.duration/5, putOf(f.size), &failed)
	termAt := s.term
	if s == etcd {
		termAt = etcdTerm
	}
	termBefore, err := termAt(ctx, leader)
	if err != nil {
		return nil, err
	}

	target := leader
	if f.atFollower {
		target = members[(slices.Index(members, leader)+1)%len(members)]
	}
	stop, err := f.start(s, target, size.count)
	if err != nil {
		return nil, err
	}
	await(ctx, time.After(size.duration/5))
	var gets []float64
	var getting sync.WaitGroup
	getting.Go(func() {
		gets = timeCalls(size.duration, func() error { return other.get(ctx, "ready", fromDefault) }, &failed)
	})
	puts := timeCalls(size.duration, putOf(peerValueBytes), &failed)
	getting.Wait()
	rate, err := stop()
	if held.Err() != nil {
		failed.Add(1)
	}
	// The next trial must not start behind this one's backlog.
	err = cmp.Or(err, putUntilDone(ctx, c, "flood.0", nil, putTimeout))
	term, termErr := termAt(ctx, leader)
	allowed := 5*median(quiet) + 2*median(quietLarge)
	return []float64{
		median(puts), median(puts) / allowed, max(quantile(puts, 0.99), quantile(gets, 0.99)), float64(failed.Load()) + float64(term-termBefore), rate,
	}, cmp.Or(err, termErr)
}

// timeCalls starts a call every 20 ms for a while, however long each takes. It returns their sorted
// times in milliseconds, and counts the errors.
func timeCalls(d time.Duration, call func() error, failed *atomic.Int64) []float64 {
	const period = 20 * time.Millisecond
	took := make([]float64, 1+d/period)
	var calls sync.WaitGroup
	tick := time.Tick(period)
	for i := range took {
		<-tick
		calls.Go(func() {
			began := time.Now()
			if call() != nil {
				failed.Add(1)
			}
			took[i] = time.Since(began).Seconds() * 1000
		})
	}
	calls.Wait()
	slices.Sort(took)
	return took
}

// start starts [serveFlood]. It is a separate process, so that the other client does not wait for its
// goroutines.
func (f flood) start(s *store, at *member, maxWrites int) (stop func() (rate float64, err error), err error) {
	how, url := f.how, at.url
	switch {
	case s == etcd && how != "batch":
		how = "put"
	case how == "http":
		url = strings.TrimSuffix(at.health, "/readyz")
	}
	last, err := startHelper("flood", s.name, url, how, strconv.Itoa(min(f.writers, maxWrites)), strconv.Itoa(f.size), strconv.Itoa(maxWrites))
	return func() (float64, error) {
		line, err := last()
		if err != nil {
			return 0, err
		}
		return strconv.ParseFloat(line, 64)
	}, err
}

// serveFlood writes until it is interrupted. Its arguments are the name of a store, a URL, a
// flood's how, writers and size, and a limit on its writes. It prints a line after its first write,
// and finally its writes per second.
func serveFlood(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	writers, _ := strconv.Atoi(args[3])
	size, _ := strconv.Atoi(args[4])
	limit, _ := strconv.ParseInt(args[5], 10, 64)
	write, err := floodWrite(ctx, args[0], args[1], args[2], make([]byte, size))
	if err == nil {
		err = write(0)
	}
	if err != nil {
		return fail(os.Stderr, err)
	}
	if args[2] == "publish" {
		writers = 1
	}
	fmt.Println("ready")
	var written atomic.Int64
	began := time.Now()
	for i := range writers {
		go func() {
			for ctx.Err() == nil && written.Load() < limit {
				if write(i) == nil {
					written.Add(1)
				}
			}
		}()
	}
	<-ctx.Done()
	fmt.Println(float64(1+written.Load()) / time.Since(began).Seconds())
	return exitOK
}

// floodWrite returns the write that a flood repeats, for each of its writers.
func floodWrite(ctx context.Context, storeName, url, how string, value []byte) (func(writer int) error, error) {
	key := func(writer int) string { return "flood." + strconv.Itoa(writer) }
	switch how {
	case "publish":
		conn, err := natsgo.Connect(url)
		return func(int) error { return conn.Publish("kv.put."+key(0), value) }, err
	case "http":
		web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 100}}
		return func(writer int) error {
			r, err := http.NewRequestWithContext(ctx, http.MethodPut, url+"/v1/kv/"+key(writer), bytes.NewReader(value))
			if err != nil {
				return err
			}
			response, err := web.Do(r)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			if text, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: %s", response.Status, text)
			}
			return nil
		}, nil
	}
	s := watchcast
	if storeName == etcd.name {
		s = etcd
	}
	c, err := s.dial(ctx, url)
	if how == "put" {
		return func(writer int) error { return c.put(ctx, key(writer), value) }, err
	}
	return func(writer int) error {
		keys := make([]string, 100)
		for i := range keys {
			keys[i] = key(writer) + "." + strconv.Itoa(i)
		}
		return cmp.Or(c.(application).putAll(ctx, keys, value), c.(application).deleteAll(ctx, key(writer)+"."))
	}, err
}
