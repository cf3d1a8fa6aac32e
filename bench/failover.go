package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

// failover measures how long the loss of a leader interrupts the events. The time starts when
// the leader of three nodes is killed. It ends when plain subscribers at both other brokers have
// received a change whose put was started after the kill. Meanwhile a writer at each broker puts
// a key every 2 ms.
var failover = &measure{
	name:    "failover",
	figures: []figure{{"failover", "s", atMost(1)}},
	full:    size{samples: 15},
	tiny:    size{samples: 1},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		p, err := startProcesses(ctx, e.dir, 3, watchcastNodes)
		if err != nil {
			return nil, err
		}
		defer p.stop()
		var samples []float64
		for range s.samples {
			took, err := p.failover(ctx)
			if err != nil {
				return nil, err
			}
			samples = append(samples, took.Seconds())
		}
		return []finding{{samples: samples, compare: map[string]float64{"p90": quantile(samples, 0.9), "max": quantile(samples, 1)}}}, nil
	},
}

const (
	failoverPause   = 2 * time.Millisecond
	failoverTimeout = 30 * time.Second
)

// failover kills the leader, returns the time until changes arrived again, and restarts the
// node.
func (p *processes) failover(ctx context.Context) (time.Duration, error) {
	took, gone, err := p.killLeader(ctx)
	if err != nil {
		return 0, err
	}
	if err := gone.start(); err != nil {
		return 0, err
	}
	return took, gone.ready(ctx)
}

// killLeader returns the time until changes arrived again, and the member that was killed.
func (p *processes) killLeader(ctx context.Context) (took time.Duration, gone *member, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, failoverTimeout, errors.New("no change arrives after the leader was killed"))
	defer cancel()
	var all closers
	defer func() { all.close() }()
	stop, err := p.write(ctx)
	if err != nil {
		return 0, nil, err
	}
	all.add(stop)
	var dead atomic.Int64 // Unix time in ns when the leader had ended; 0 before
	type arrival struct {
		member *member
		at     time.Time
	}
	arrived := make(chan arrival, len(p.members))
	for _, m := range p.members {
		conn, err := natsgo.Connect(m.url)
		if err != nil {
			return 0, nil, err
		}
		all.add(conn.Close)
		done := false
		if _, err := conn.Subscribe("watch.>", func(msg *natsgo.Msg) {
			now, after := time.Now(), dead.Load()
			if begun, err := strconv.ParseInt(string(msg.Data), 10, 64); err == nil && after > 0 && begun > after && !done {
				done = true
				arrived <- arrival{m, now}
			}
		}); err != nil {
			return 0, nil, err
		}
		if err := conn.Flush(); err != nil {
			return 0, nil, err
		}
	}
	id, err := watchcastLeader(ctx, p.members)
	if err != nil {
		return 0, nil, err
	}
	for _, m := range p.members {
		if m.id != id {
			continue
		}
		begun := time.Now()
		m.kill()
		m.wait()
		dead.Store(time.Now().UnixNano()) // an earlier put may have been answered by the old leader
		var last time.Time
		for others := len(p.members) - 1; others > 0; {
			a, err := await(ctx, arrived)
			if err != nil {
				return 0, nil, err
			}
			if a.member != m {
				last, others = a.at, others-1
			}
		}
		return last.Sub(begun), m, nil
	}
	return 0, nil, fmt.Errorf("the leader %q is not one of the three nodes", id)
}

func await[T any](ctx context.Context, from <-chan T) (got T, err error) {
	select {
	case got = <-from:
		return got, nil
	case <-ctx.Done():
		return got, context.Cause(ctx)
	}
}

// write starts a writer at each broker. If the broker fails, the writer uses another one. The
// value of each put is the time when it was started.
func (p *processes) write(ctx context.Context) (stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	all := closers{}
	defer func() {
		if err != nil {
			cancel()
			all.close()
		}
	}()
	for i, m := range p.members {
		urls := m.url
		for _, other := range p.members {
			urls += "," + other.url
		}
		conn, err := natsgo.Connect(urls, append(nats.ClientConn(), natsgo.DontRandomize())...)
		if err != nil {
			return nil, err
		}
		all.add(conn.Close)
		client, err := nats.NewClient(nats.ClientOptions{Conn: conn})
		if err != nil {
			return nil, err
		}
		all.add(client.Close)
		wg.Go(func() {
			pause := time.NewTicker(failoverPause)
			defer pause.Stop()
			for ctx.Err() == nil {
				// A put that fails is not measured, and another one follows.
				client.Put(ctx, key(i), strconv.AppendInt(nil, time.Now().UnixNano(), 10))
				select {
				case <-pause.C:
				case <-ctx.Done():
				}
			}
		})
	}
	all.add(func() { cancel(); wg.Wait() })
	return all.close, nil
}

// closers are functions that end things, which close calls in reverse order.
type closers []func()

func (c *closers) add(f func()) { *c = append(*c, f) }

func (c closers) close() {
	for i := len(c) - 1; i >= 0; i-- {
		c[i]()
	}
}
