package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// fleetScale starts ever larger fleets. The largest then receives changes, loses the leader, and loses all servers. One
// workload does all of this, because starting that fleet takes most of the time.
var fleetScale = fleetMeasure(comparison{
	name:   "fleet-scale",
	title:  "Clients read 500 keys",
	nodes:  3,
	stores: scaleStores,
	trials: []trial{{run: scale, columns: []column{
		{"900", "s", "900, s", nil},
		{"3000", "s", "3,000, s", nil},
		{"6000", "s", "6,000, s", nil},
		{"9000", "s", "9,000, s", []ratio{{watchcast, atMost(0.7), etcdPinned}}},
		{"growth", "x", "9,000 / 900", []ratio{{watchcast, atMost(12), nil}}},
		{"longest-put", "s", "longest put, s", []ratio{{watchcast, atMost(0.5), nil}}},
		{"latency", "ms", "then p50, ms", []ratio{{watchcast, atMost(1.3), bareNATS}}},
		{"left", incidents, "left a node", []ratio{{watchcast, atMost(0), nil}}},
		{"kill", "s", "leader killed, s", nil},
		{"restart", "s", "all restarted, s", nil},
		{"recovery", "x", "slower of both / start", []ratio{{watchcast, atMost(1), nil}}},
		{"failed", incidents, "failed watches", []ratio{{watchcast, atMost(0), nil}}},
	}}},
}, size{watchers: 9000, count: 500, duration: 10 * time.Second})

var scaleStores = []*store{watchcast, httpWatch, etcdPinned, bareNATS}

func scale(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	if err := s.fill(ctx, members, size.count); err != nil {
		return nil, err
	}
	servers, canFailOver := members, s.leader != nil
	if canFailOver {
		servers = failoverURLs(members)
	}
	idle := size.duration / 10

	starts, failed := []float64{notApplicable, notApplicable, notApplicable, notApplicable}, 0
	for i, watchers := range []int{900, 3000, 6000} {
		if s == bareNATS { // it has no keys to read
			break
		}
		f, err := s.startFleet(ctx, servers, min(watchers, size.watchers), size.count, idle)
		if err != nil {
			return nil, err
		}
		f.close()
		starts[i], failed = f.took.Seconds(), failed+f.failed
	}
	f, err := s.startFleet(ctx, servers, size.watchers, size.count, idle)
	if err != nil {
		return nil, err
	}
	defer f.close()
	if f.failed == size.watchers {
		return nil, f.failure
	}
	longestPut := notApplicable
	if s != bareNATS {
		starts[3], longestPut = f.took.Seconds(), f.longestPut.Seconds()
	}

	const changes = 10
	ms, err := f.measure(ctx, size.duration/changes, 0, changes, peerValueBytes)
	if err != nil {
		return nil, err
	}
	left := f.disconnected()

	kill, restart := notApplicable, notApplicable
	if canFailOver {
		if kill, restart, err = f.outages(ctx, s, members, 3*idle); err != nil {
			return nil, err
		}
	}
	growth, recovery := starts[3]/starts[0], max(kill, restart)/starts[3]
	return append(starts, growth, longestPut, median(ms), left, kill, restart, recovery, float64(failed+f.failed)), nil
}

// disconnected returns the number of Watchcast's Go clients that have left a server, or notApplicable for other clients.
func (f *fleet) disconnected() (n float64) {
	for _, c := range f.clients {
		c, ok := c.(watchcastClient)
		if !ok {
			return notApplicable
		}
		if c.disconnected.Load() {
			n++
		}
	}
	return n
}

// outages kills the leader, and later kills and restarts all servers. For each outage, it returns the seconds from the
// kill until every watch is current.
func (f *fleet) outages(ctx context.Context, s *store, members []*member, idle time.Duration) (kill, restart float64, err error) {
	killed, err := s.killLeader(ctx, members)
	if err != nil {
		return 0, 0, err
	}
	if kill, err = f.awaitRecovery(ctx, killed); err != nil {
		return 0, 0, fmt.Errorf("after killing the leader: %w", err)
	}
	if _, err := await(ctx, time.After(idle)); err != nil {
		return 0, 0, err
	}
	killed = time.Now()
	for _, m := range members {
		m.kill()
	}
	for _, m := range members {
		m.wait()
	}
	for _, m := range members {
		if err := m.start(); err != nil {
			return 0, 0, err
		}
	}
	if restart, err = f.awaitRecovery(ctx, killed); err != nil {
		return 0, 0, fmt.Errorf("after restarting all servers: %w", err)
	}
	return kill, restart, nil
}

// awaitRecovery writes one change, and returns the seconds from the outage until every watch has received it. Unlike
// catchUp, it stops writing once a put succeeds, so a watch that missed the change must recover it by itself.
func (f *fleet) awaitRecovery(ctx context.Context, outage time.Time) (seconds float64, err error) {
	f.phase++
	value := f.value(peerValueBytes, 0)
	limited, cancel := context.WithTimeout(ctx, startTimeout)
	var put sync.WaitGroup
	defer put.Wait()
	defer cancel()
	// If the put never succeeds, all watches count as failed.
	put.Go(func() { putUntilDone(limited, f.writers[0], fleetPrefix+"phase", value, time.Second) })
	for f.behind() > 0 && limited.Err() == nil {
		await(limited, time.After(memberPoll))
	}
	seconds = time.Since(outage).Seconds()
	for i := range f.watchers {
		f.giveUp(&f.watchers[i], f.phase)
	}
	return seconds, context.Cause(ctx)
}
