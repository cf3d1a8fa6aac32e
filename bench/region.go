package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// region measures what clients in a far region cost each process: see [farRegion].
var region = &measure{
	name: "region",
	figures: []figure{
		{"region-connection", "bytes", noGoal},
		{"region-watch", "bytes", noGoal},
		{"region-put", "µs", noGoal},
		{"region-delivery", "µs", noGoal},
		{"region-verify", "µs", noGoal},
		{"region-verify-key", "µs", noGoal},
	},
	full: size{samples: 3, watchers: 1000, count: 20_000, duration: 4 * time.Second},
	tiny: size{samples: 1, watchers: 50, count: 2000, duration: 300 * time.Millisecond},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		var samples [][]regionCost
		for range s.samples {
			costs, err := regionCosts(ctx, e.dir, s)
			if err != nil {
				return nil, err
			}
			samples = append(samples, costs)
		}
		findings := make([]finding, len(samples[0]))
		for i := range findings {
			f := finding{compare: make(map[string]float64)}
			for _, costs := range samples {
				f.samples = append(f.samples, costs[i].value)
			}
			for name := range samples[0][i].others {
				var values []float64
				for _, costs := range samples {
					values = append(values, costs[i].others[name])
				}
				f.compare[name] = median(values)
			}
			findings[i] = f
		}
		return findings, nil
	},
}

// regionCost is a sample of a figure, with values for other processes.
type regionCost struct {
	value  float64
	others map[string]float64
}

const (
	regionTimeout  = 2 * time.Minute // for a sample on a busy machine
	sharedKey      = "shared.key"
	verifiedAtOnce = 1000 // keys in one request
)

// regionCosts takes one sample of each figure.
func regionCosts(ctx context.Context, dir string, s size) ([]regionCost, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, regionTimeout, errors.New("the region takes too long"))
	defer cancel()
	r, err := startRegion(ctx, dir)
	if err != nil {
		return nil, err
	}
	defer r.stop()
	putters, err := watchcast.clients(ctx, []*member{r.hub}, writers)
	if err != nil {
		return nil, err
	}
	defer hangUp(putters)
	watched := append(keys(s.count), sharedKey)
	if err := inParallel(len(watched), len(putters), func(i int) error {
		return putters[i%len(putters)].put(ctx, watched[i], make([]byte, peerValueBytes))
	}); err != nil {
		return nil, err
	}
	crowd := &regionClients{url: r.edge.url, conns: make([]*natsgo.Conn, s.watchers), clients: make([]*nats.Client, s.watchers)}
	defer crowd.close()
	// Soon after its start a watch verifies what it has, and then the broker's buffers become small
	// again.
	settled := func(start error) error {
		if start == nil {
			await(ctx, time.After(s.duration))
		}
		return start
	}
	connection, err := r.growth(ctx, s.watchers, func() error { return settled(crowd.connect(ctx)) })
	if err != nil {
		return nil, err
	}
	watch, err := r.growth(ctx, s.count, func() error { return settled(crowd.watchEach(ctx, watched[:s.count])) })
	if err != nil {
		return nil, err
	}
	delivery, err := r.deliver(ctx, putters[0], crowd, s.duration)
	if err != nil {
		return nil, err
	}
	put, err := r.put(ctx, putters, s.duration)
	if err != nil {
		return nil, err
	}
	verify, err := r.verify(ctx, crowd, s.count/2)
	if err != nil {
		return nil, err
	}
	key, err := r.verifyKeys(ctx, crowd, watched[:min(verifiedAtOnce, s.count)], s.count/200)
	if err != nil {
		return nil, err
	}
	if now, err := watchcast.findLeader(ctx, r.nodes); err != nil || now != r.leader {
		return nil, cmp.Or(err, errors.New("the leader has changed meanwhile"))
	}
	return []regionCost{connection, watch, put, delivery, verify, key}, err
}

// growth returns by how many bytes the edge, the hub and this process grow for each of n things
// that do makes.
func (r *farRegion) growth(ctx context.Context, n int, do func() error) (c regionCost, err error) {
	var edge, hub, client [2]float64 // before and after
	for i := range 2 {
		if i == 1 {
			if err := do(); err != nil {
				return c, err
			}
		}
		if edge[i], err = r.memory(ctx, r.edge); err != nil {
			return c, err
		}
		if hub[i], err = r.memory(ctx, r.hub); err != nil {
			return c, err
		}
		client[i] = float64(memory() + stacks())
	}
	per := func(size [2]float64) float64 { return (size[1] - size[0]) / float64(n) }
	return regionCost{per(edge), map[string]float64{"hub": per(hub), "client": per(client)}}, nil
}

// deliver changes the shared key for the time d, and waits until all clients have each change.
func (r *farRegion) deliver(ctx context.Context, putter client, crowd *regionClients, d time.Duration) (c regionCost, err error) {
	changes := 0
	use, err := r.during(func() error {
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		before := crowd.received.Load()
		for begun := time.Now(); time.Since(begun) < d; changes++ {
			if err := putter.put(ctx, sharedKey, make([]byte, peerValueBytes)); err != nil {
				return err
			}
			await(ctx, tick.C)
		}
		return crowd.awaitChanges(ctx, before+int64(changes*len(crowd.clients)))
	})
	if err != nil {
		return c, err
	}
	n := float64(changes * len(crowd.clients))
	return regionCost{use["edge"].microseconds / n, map[string]float64{
		"client":            use["clients"].microseconds / n,
		"bytes":             use["edge"].written / n,
		"bytes to the edge": use["edge"].read / float64(changes),
	}}, nil
}

// put changes keys that nobody watches for the time d.
func (r *farRegion) put(ctx context.Context, putters []client, d time.Duration) (c regionCost, err error) {
	var n float64
	use, err := r.during(func() error {
		puts, stop := keepPutting(ctx, putters)
		await(ctx, time.After(d))
		err := stop()
		n = float64(puts.Load())
		return err
	})
	if err != nil {
		return c, err
	}
	return regionCost{use["leader"].microseconds / n, map[string]float64{
		"follower":               use["follower"].microseconds / n,
		"non-voter":              use["non-voter"].microseconds / n,
		"hub":                    use["hub"].microseconds / n,
		"bytes to the non-voter": use["non-voter"].read / n,
	}}, nil
}

// verify sends requests like those of clients that verify a single watch: first some one by one,
// and then many at a time.
func (r *farRegion) verify(ctx context.Context, crowd *regionClients, requests int) (c regionCost, err error) {
	revision, err := crowd.clients[0].Revision(ctx)
	if err != nil {
		return c, err
	}
	ask := func(requests, atOnce int) (map[string]usage, error) {
		return r.during(func() error {
			return inParallel(requests, atOnce, func(i int) error {
				l, err := crowd.clients[i%len(crowd.clients)].Since(ctx, sharedKey, revision, nats.AnyNode())
				if err == nil {
					l.Close()
				}
				return err
			})
		})
	}
	single := requests / 50
	alone, err := ask(single, 1)
	if err != nil {
		return c, err
	}
	use, err := ask(requests, writers)
	if err != nil {
		return c, err
	}
	n := float64(requests)
	return regionCost{use["non-voter"].microseconds / n, map[string]float64{
		"edge":          use["edge"].microseconds / n,
		"client":        use["clients"].microseconds / n,
		"leader":        use["leader"].microseconds / n,
		"leader, alone": alone["leader"].microseconds / float64(single),
		"bytes":         use["edge"].written / n,
	}}, nil
}

// verifyKeys sends requests like those of a client that verifies a watch of each key.
func (r *farRegion) verifyKeys(ctx context.Context, crowd *regionClients, keys []string, requests int) (c regionCost, err error) {
	revision, err := crowd.clients[0].Revision(ctx)
	if err != nil {
		return c, err
	}
	m := &natsgo.Msg{Subject: "kv.stale.since", Data: []byte(strings.Join(keys, "\n")), Header: natsgo.Header{
		protocol.HeaderSince:  {strconv.FormatUint(revision, 10)},
		protocol.HeaderMinRev: {protocol.Current},
	}}
	use, err := r.during(func() error {
		for range requests {
			answer, err := crowd.conns[0].RequestMsgWithContext(ctx, m)
			if err != nil {
				return err
			}
			if answer.Header.Get(protocol.HeaderLast) != "true" {
				return fmt.Errorf("a verification is answered with %v", answer.Header)
			}
		}
		return nil
	})
	n := float64(requests * len(keys))
	return regionCost{use["non-voter"].microseconds / n, map[string]float64{
		"edge":  use["edge"].microseconds / n,
		"bytes": use["edge"].written / n,
	}}, err
}
