package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// followLoops measures plain NATS clients that repeat the follow request.
var followLoops = func() *measure {
	loops := &store{name: watchcast.name, servers: watchcastNodes, dial: dialLoop}
	both, alone := []*store{loops, jetStreamSynced}, []*store{loops}
	noWorse := []ratio{{watchcast, atMost(1), jetStreamSynced}}
	m := comparison{
		name:   "follow",
		title:  "Follow loops",
		nodes:  3,
		stores: []*store{loops, watchcastPlain, jetStreamSynced},
		trials: []trial{
			{latencyToOne, nil, []column{{"1-p50", "ms", "1: p50, ms", []ratio{{watchcast, atMost(1.5), watchcastPlain}}}}},
			{latencyToFleet, both, []column{{"900-p50", "ms", "900: p50, ms", noWorse}, {"900-put", "ms", "another put, ms", noWorse}}},
			{deliveriesToLoops, both, []column{{"deliveries", "deliveries/s", "1,000: deliveries/s", []ratio{{watchcast, atLeast(2), jetStreamSynced}}}}},
			{idleLoops, alone, []column{
				{"idle-cpu", "% of a core", "9,000 idle: % of a core", limitFor(5, watchcast)},
				{"idle-failed", incidents, "failed requests", limitFor(0, watchcast)},
			}},
			{startLoop, alone, []column{
				{"start", "s", "100,000 keys: start, s", nil},
				{"start-ratio", "x", "start / list", limitFor(2, watchcast)},
			}},
		},
	}.measure()
	m.group, m.full = "", size{samples: 3, watchers: 9000, count: 100_000, duration: 2 * time.Second}
	return m
}()

const (
	followRate = 50 // changes per second
	followWait = 30 * time.Second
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
	stopWriter, err := s.startWriter(members[0].url, "median-put")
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

func idleLoops(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	all, err := s.clients(ctx, members, size.watchers)
	if err != nil {
		return nil, err
	}
	defer hangUp(all)
	if err := inParallel(len(all), dialsAtOnce, func(i int) error { return all[i].watch(ctx, "idle.", func([]byte) {}) }); err != nil {
		return nil, err
	}
	idle, err := (&fleet{audience: audience{writers: all}}).idle(ctx, members, size.duration/2, 5*size.duration)
	var failed int64
	for _, c := range all {
		failed += c.(*loopClient).failed.Load()
	}
	return []float64{idle.servers, float64(failed)}, err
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
		reply, err := c.RequestMsg(&natsgo.Msg{Subject: "kv.since", Header: header, Data: []byte(prefix + ">")}, wait+putTimeout)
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
