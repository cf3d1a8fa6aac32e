package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// followLoops measures plain NATS clients that repeat the follow request.
var followLoops = func() *measure {
	m := followComparison(".").measure() // with every row, for --store
	m.group, m.full = "", size{samples: 3, watchers: 9000, count: 100_000, duration: 2 * time.Second}
	m.run = func(ctx context.Context, e env, s size) ([]finding, error) {
		return followComparison(e.baseline).run(ctx, e, s)
	}
	return m
}()

// followComparison includes the watchcast binary in the directory baseline, unless that is empty.
func followComparison(baseline string) comparison {
	loops := &store{name: watchcast.name, servers: watchcastNodes, dial: dialLoop}
	earlier := &store{name: earlierBuild, dial: dialLoop, servers: func(dir string, n int) ([]*member, error) {
		members, err := watchcastNodes(dir, n)
		for _, m := range members {
			m.binary = filepath.Join(baseline, "watchcast")
		}
		return members, err
	}}
	builds := []*store{loops}
	if baseline != "" {
		builds = append(builds, earlier)
	}
	withPeer := append(slices.Clip(builds), jetStreamSynced)
	noSlower := ratio{watchcast, atMost(1.11), earlier}
	noWorse := []ratio{{watchcast, atMost(1), jetStreamSynced}, noSlower}
	idleColumns := func(figure, title string) []column {
		return []column{
			{figure + "-cpu", "% of a core", title + ": % of a core", []ratio{{watchcast, atMost(1.1), earlier}}},
			{figure + "-failed", incidents, "failed requests", limitFor(0, watchcast)},
		}
	}
	return comparison{
		name:   "follow",
		title:  "Follow loops",
		nodes:  3,
		stores: append(slices.Clip(builds), watchcastPlain, jetStreamSynced),
		trials: []trial{
			{latencyToOne, nil, []column{{"1-p50", "ms", "1: p50, ms", []ratio{{watchcast, atMost(1.5), watchcastPlain}, noSlower}}}},
			{latencyToFleet, withPeer, []column{{"900-p50", "ms", "900: p50, ms", noWorse}, {"900-put", "ms", "another put, ms", noWorse}}},
			{deliveriesToLoops, withPeer, []column{
				{"deliveries", "deliveries/s", "1,000: deliveries/s", []ratio{{watchcast, atLeast(2), jetStreamSynced}, {watchcast, atLeast(0.9), earlier}}},
			}},
			{idleLoops(1), builds, idleColumns("idle", "9,000 idle")},
			{idleLoops(math.MaxInt), builds, idleColumns("distinct", "all different")},
			{startLoop, builds, []column{
				{"start", "s", "100,000 keys: start, s", []ratio{noSlower}},
				{"start-ratio", "x", "start / list", limitFor(2, watchcast)},
			}},
			{largeValueToLoops, builds[:1], []column{{"large", "x", "1 MB to 3,000 / rate limit", limitFor(1.5, watchcast)}}},
		},
	}
}

const (
	earlierBuild = "Baseline"

	followRate    = 50 // changes per second
	followWait    = 5 * time.Second
	followTimeout = 10 * time.Second
	// followBytesPerSecond is the rate to which a node limits its replies.
	followBytesPerSecond = 160e6
)

// latencyToOne connects the watcher to each server in turn, because any of them may be the leader.
func latencyToOne(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	size.watchers, size.duration = 1, size.duration/4
	var medians []float64
	for i := range members {
		ms, err := s.fleetLatencies(ctx, slices.Concat(members[i:], members[:i]), size, peerValueBytes, followRate)
		if err != nil {
			return nil, err
		}
		medians = append(medians, ms[0])
	}
	return []float64{median(medians)}, nil
}

func latencyToFleet(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	a, all, err := s.startAudience(ctx, members, min(fleetSize, size.watchers))
	defer hangUp(all)
	if err != nil {
		return nil, err
	}
	writer := s
	if s.name == earlierBuild {
		writer = watchcast // the writer's process knows only the fixed stores
	}
	stopWriter, err := writer.startWriter(members[0].url, "median-put")
	if err != nil {
		return nil, err
	}
	ms, err := a.measureAt(ctx, followRate, size.duration, peerValueBytes)
	put, writerErr := stopWriter()
	if err := cmp.Or(err, writerErr); err != nil {
		return nil, err
	}
	return []float64{median(ms), put.Seconds() * 1000}, nil
}

func deliveriesToLoops(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	size.count, size.duration = 6*size.count, size.duration/2
	return deliveries(1000)(ctx, s, members, size)
}

// idleLoops spreads the loops over up to a number of prefixes.
func idleLoops(prefixes int) workload {
	return func(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
		all, err := s.clients(ctx, members, size.watchers)
		if err != nil {
			return nil, err
		}
		defer hangUp(all)
		if err := inParallel(len(all), dialsAtOnce, func(i int) error {
			return all[i].watch(ctx, fmt.Sprintf("idle.%d.", i%prefixes), func([]byte) {})
		}); err != nil {
			return nil, err
		}
		idle, err := (&fleet{audience: audience{writers: all}}).idle(ctx, members, size.duration/2, 5*size.duration)
		var failed int64
		for _, c := range all {
			failed += c.(*loopClient).failed.Load()
		}
		return []float64{idle.servers, float64(failed)}, err
	}
}

// largeValueToLoops returns the time until all loops have one put, relative to what the rate limit needs.
func largeValueToLoops(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	const valueBytes = 1e6
	all, err := s.clients(ctx, members, size.watchers/3)
	if err != nil {
		return nil, err
	}
	defer hangUp(all)
	arrived := make(chan struct{}, len(all))
	if err := inParallel(len(all), dialsAtOnce, func(i int) error {
		return all[i].watch(ctx, "large.", func([]byte) { timing.Wake(arrived) })
	}); err != nil {
		return nil, err
	}
	began := time.Now()
	err = all[0].put(ctx, "large.value", make([]byte, valueBytes))
	for i := 0; err == nil && i < len(all); i++ {
		_, err = await(ctx, arrived)
	}
	return []float64{time.Since(began).Seconds() / (float64(len(all)) * valueBytes / followBytesPerSecond)}, err
}

func startLoop(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	const prefix = "start."
	importer, err := nats.Dial(ctx, members[0].url)
	if err != nil {
		return nil, err
	}
	defer importer.Close()
	if _, err := importer.Import(ctx, func(yield func(nats.Operation, error) bool) {
		for i := 0; i < size.count && yield(nats.Operation{Key: fmt.Sprint(prefix, i), Value: serviceRecord(i)}, nil); i++ {
		}
	}, nil); err != nil {
		return nil, err
	}
	c, err := s.dial(ctx, members[0].url)
	if err != nil {
		return nil, err
	}
	defer c.close()
	timed := func(read func(context.Context, string, func([]byte)) error) func() (float64, error) {
		return func() (float64, error) {
			began, keys := time.Now(), 0
			err := read(ctx, prefix, func([]byte) { keys++ })
			if err == nil && keys != size.count {
				err = fmt.Errorf("a client read %d of %d keys", keys, size.count)
			}
			return time.Since(began).Seconds(), err
		}
	}
	loop := c.(*loopClient)
	loop.maxBytes = "500000"
	seconds, err := interleave(ctx, 3, timed(loop.start), timed(loop.list))
	if err != nil {
		return nil, err
	}
	return []float64{median(seconds[0]), median(ratios(seconds[0], seconds[1]))}, nil
}

// loopClient is a plain client with one follow loop.
type loopClient struct {
	plainClient
	position string
	maxBytes string       // of a reply; empty for the default
	failed   atomic.Int64 // requests
}

func dialLoop(_ context.Context, url string) (client, error) {
	s, err := dialSubscriber(url)
	return &loopClient{plainClient: plainClient{s}}, err
}

func (c *loopClient) watch(ctx context.Context, prefix string, received func([]byte)) error {
	if err := c.start(ctx, prefix, func([]byte) {}); err != nil {
		return err
	}
	go func() {
		// The first wait is random, so that any part of followWait has its share of the requests.
		for wait := time.Millisecond + rand.N(followWait); c.next(ctx, prefix, wait, received) == nil; {
			wait = followWait
		}
	}()
	return nil
}

// start reads the current values.
func (c *loopClient) start(ctx context.Context, prefix string, received func([]byte)) error {
	c.position = ""
	return c.next(ctx, prefix, followWait, received)
}

// next follows the keys up to the next whole state. It fails only if ctx ends or c is closed.
func (c *loopClient) next(ctx context.Context, prefix string, wait time.Duration, received func([]byte)) error {
	for {
		header := natsgo.Header{"Kv-Follow": {wait.String()}, "Kv-Position": {c.position}}
		if c.maxBytes != "" {
			header.Set("Watch-Max-Bytes", c.maxBytes)
		}
		reply, err := c.RequestMsg(&natsgo.Msg{Subject: "kv.since", Header: header, Data: []byte(prefix + ">")}, followTimeout)
		if err == nil {
			err = protocol.AnswerError(reply)
		}
		if err != nil {
			c.failed.Add(1)
			if _, ended := await(ctx, time.After(memberPoll)); ended != nil || c.IsClosed() {
				return err
			}
			continue
		}
		c.position = reply.Header.Get("Watch-Position")
		if readEntries(reply, received) {
			return nil
		}
	}
}

// list reads the current values with a list request, in the same text format.
func (c *loopClient) list(ctx context.Context, prefix string, received func([]byte)) error {
	chunks, err := c.SubscribeSync(c.NewInbox())
	if err != nil {
		return err
	}
	defer chunks.Unsubscribe()
	for err = c.PublishRequest("kv.list", chunks.Subject, []byte(prefix+">")); err == nil; {
		var chunk *natsgo.Msg
		if chunk, err = chunks.NextMsgWithContext(ctx); err != nil || readEntries(chunk, received) {
			break
		}
		err = cmp.Or(protocol.AnswerError(chunk), chunk.Respond(nil))
	}
	return err
}

// readEntries passes on the value of each entry, and reports whether the message has Kv-Last.
func readEntries(m *natsgo.Msg, received func([]byte)) (last bool) {
	for data := m.Data; len(data) > 0; {
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		size, _ := strconv.Atoi(string(bytes.Fields(line)[4]))
		received(rest[:size])
		data = rest[size+1:]
	}
	return m.Header.Get("Kv-Last") != ""
}
