package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// fleetScale starts a large fleet, which then receives changes, idles, loses the leader, and loses
// all servers. One workload does all of this, because starting the fleet takes long. It skips the
// steps whose results are not wanted.
var fleetScale = fleetMeasure(comparison{
	name:   "fleet-scale",
	title:  "Clients connect and read 500 keys",
	nodes:  3,
	stores: scaleStores,
	trials: []trial{{run: scale, columns: []column{
		{"9000", "s", "9,000, s", []ratio{{watchcast, atMost(1.3), etcdPinned}, {watchcastSlow, atMost(0.8), etcdPinned}, {watchcastTLS, atMost(1.5), watchcast}}},
		{"growth", "x", "9,000 / 900", []ratio{{watchcast, atMost(12), nil}}},
		{"longest-put", "s", "longest put, s", limitFor(0.5, watchcast, watchcastSlow, watchcastTLS)},
		{"elections", incidents, "elections", limitFor(0, watchcast, watchcastSlow, watchcastTLS, httpWatch, httpWatchTLS)},
		{"latency", "ms", "then p50, ms", []ratio{{watchcast, atMost(1.3), bareNATS}}},
		{"left", incidents, "left a node", limitFor(0, watchcast, watchcastSlow, watchcastTLS)},
		{"idle-cpu", "% of a core", "idle servers, % of a core", []ratio{{watchcast, atMost(6), etcdPinned}, {watchcast, atMost(1), etcdProgress}, {watchcastSlow, atMost(2), etcdPinned}}},
		{"idle-client-cpu", "% of a core", "idle clients, % of a core", nil},
		{"memory", "MB", "servers' memory, MB", []ratio{{watchcast, atMost(1), etcdPinned}, {watchcastSlow, atMost(1), etcdPinned}}},
		{"kill", "s", "leader killed, s", []ratio{{watchcast, atMost(2.8), etcdPinned}, {watchcastSlow, atMost(1.2), etcdPinned}}},
		{"restart", "s", "all restarted, s", nil},
		{"recovery", "x", "slower of both / start", limitFor(1, watchcast, watchcastTLS)},
		{"refused", incidents, "failed connections", limitFor(0, watchcast, watchcastSlow, watchcastTLS)},
		{"failed", incidents, "failed watches", limitFor(0, watchcast, watchcastSlow, watchcastTLS, httpWatch, httpWatchTLS, etcdProgress)},
	}}},
}, size{watchers: 9000, count: 500, duration: 10 * time.Second})

var (
	scaleStores = []*store{watchcast, watchcastSlow, watchcastTLS, httpWatch, httpWatchTLS, etcdPinned, etcdProgress, bareNATS}
	idleStores  = []*store{watchcast, watchcastSlow, httpWatch, etcdPinned, etcdProgress} // only some, because idling takes a minute
)

// limitFor returns the same goal for each of the stores.
func limitFor(limit float64, stores ...*store) (goals []ratio) {
	for _, s := range stores {
		goals = append(goals, ratio{s, atMost(limit), nil})
	}
	return goals
}

// knownTo returns the servers as the store's clients know them: all of them, if the clients can
// fail over.
func knownTo(s *store, members []*member) []*member {
	if s.leader == nil {
		return members
	}
	return failoverURLs(members)
}

// timeStart returns the seconds that a fleet takes to start.
func (s *store) timeStart(ctx context.Context, members []*member, watchers, keys int) (float64, error) {
	f, err := s.startFleet(ctx, knownTo(s, members), fleetUser, watchers, keys)
	if err != nil {
		return 0, err
	}
	f.close()
	return f.took.Seconds(), f.failure
}

func scale(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	if err := s.fill(ctx, members, size.count); err != nil {
		return nil, err
	}
	before, err := s.highestTerm(ctx, members)
	if err != nil {
		return nil, err
	}
	f, err := s.startFleet(ctx, knownTo(s, members), fleetUser, size.watchers, size.count)
	if err != nil {
		return nil, err
	}
	closeFleet := sync.OnceFunc(f.close)
	defer closeFleet()
	if f.failed == size.watchers {
		return nil, f.failure
	}
	start, longestPut := f.took.Seconds(), f.longestPut.Seconds()
	if s == bareNATS { // it has no keys to read
		start, longestPut = notApplicable, notApplicable
	}
	after, err := s.highestTerm(ctx, members)
	if err != nil {
		return nil, err
	}

	for _, c := range slices.Concat(f.clients, f.writers) {
		if c, ok := c.(*etcdClient); ok {
			c.addServers()
		}
	}

	allSteps := size.wants("growth", "restart", "recovery") // except for idling
	const changes = 10
	p50, left, settle := notApplicable, notApplicable, size.duration*3/2 // Go clients verify their first read within 12 s
	if allSteps || size.wants("latency", "left") {
		ms, err := f.measure(ctx, size.duration/changes, 0, changes, peerValueBytes)
		if err != nil {
			return nil, err
		}
		p50, left, settle = median(ms), f.disconnected(), 4*size.duration // and later changes within 36 s
	}

	if s == watchcastSlow {
		settle += size.duration // until the first slow beacon
	}
	idle := idleUsage{notApplicable, notApplicable, notApplicable}
	if slices.Contains(idleStores, s) && size.wants("idle-cpu", "idle-client-cpu", "memory") {
		if idle, err = f.idle(ctx, members, settle, 3*size.duration); err != nil {
			return nil, err
		}
	}

	kill, restart, pause := notApplicable, notApplicable, size.duration*3/10
	if s.leader != nil && (allSteps || size.wants("kill")) {
		if kill, err = f.loseLeader(ctx, s, members); err != nil {
			return nil, fmt.Errorf("after killing the leader: %w", err)
		}
	}
	if s.leader != nil && allSteps {
		if restart, err = f.loseAll(ctx, members, pause); err != nil {
			return nil, fmt.Errorf("after restarting all servers: %w", err)
		}
	}
	closeFleet()
	small := notApplicable
	if s == watchcast && size.wants("growth") { // last, on the restarted servers, so that it cannot affect the other results
		if _, err := await(ctx, time.After(pause)); err != nil { // the servers close the old connections
			return nil, err
		}
		keys := size.count + changes + 1 // each change has added a key, and so have the phases
		if small, err = s.timeStart(ctx, members, min(fleetSize, size.watchers), keys); err != nil {
			return nil, err
		}
	}
	if f.failed > 0 && !size.wants("failed") { // no result would show it
		return nil, fmt.Errorf("%d watches failed to start or recover, or missed progress notifications", f.failed)
	}
	return []float64{
		start, start / small, longestPut, after - before, p50, left, idle.servers, idle.clients, idle.megabytes,
		kill, restart, max(kill, restart) / start, float64(f.refused.Load()), float64(f.failed),
	}, nil
}

// idleUsage is what a fleet costs while its keys do not change.
type idleUsage struct {
	servers, clients float64 // CPU time, in percent of a core
	megabytes        float64 // resident memory of the servers at the end
}

// idle waits for settle, and then measures the fleet for d while a key that it does not watch
// changes 30 times. A watch of [etcdProgress] that is silent during that time counts as failed.
func (f *fleet) idle(ctx context.Context, members []*member, settle, d time.Duration) (idleUsage, error) {
	change := func() error { return f.writers[0].put(ctx, "other", make([]byte, peerValueBytes)) }
	if err := change(); err != nil { // etcd reports no progress to a watch until its start revision exists
		return idleUsage{}, err
	}
	if _, err := await(ctx, time.After(settle)); err != nil {
		return idleUsage{}, err
	}
	f.silentWatches() // earlier silence does not count, because etcd skips a notification after each event
	const changes = 30
	began, tick := time.Now(), time.Tick(d/changes)
	before, err := totalsOf(members)
	if err != nil {
		return idleUsage{}, err
	}
	for range changes {
		if err := change(); err != nil {
			return idleUsage{}, err
		}
		<-tick
	}
	after, err := totalsOf(members)
	percent := 100 / time.Since(began).Seconds()
	f.failed += f.silentWatches()
	return idleUsage{(after.servers - before.servers) * percent, (after.clients - before.clients) * percent, after.resident / 1e6}, err
}

// disconnected returns the number of Watchcast's Go clients that have left a server, or
// notApplicable for other clients.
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

// loseLeader kills the leader, and returns the seconds until every watch is current.
func (f *fleet) loseLeader(ctx context.Context, s *store, members []*member) (float64, error) {
	killed, err := s.killLeader(ctx, members)
	if err != nil {
		return 0, err
	}
	return f.awaitRecovery(ctx, killed)
}

// loseAll kills and restarts all servers after a pause, and returns the seconds from the kill until
// every watch is current.
func (f *fleet) loseAll(ctx context.Context, members []*member, pause time.Duration) (float64, error) {
	if _, err := await(ctx, time.After(pause)); err != nil {
		return 0, err
	}
	killed := time.Now()
	for _, m := range members {
		m.kill()
	}
	for _, m := range members {
		m.wait()
	}
	for _, m := range members {
		if err := m.start(); err != nil {
			return 0, err
		}
	}
	return f.awaitRecovery(ctx, killed)
}

// awaitRecovery writes one change, and returns the seconds from the outage until every watch has
// received it. Unlike catchUp, it stops writing once a put succeeds, so a watch that missed the
// change must recover it by itself.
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
