package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/watchcast/watchcast/nats"
)

const (
	observedPrefix = "observed."
	observedPause  = 50 * time.Millisecond // between the puts of a writer
	observedPoll   = 10 * time.Millisecond // the resolution of the results
	attemptTimeout = time.Second           // after which a put is retried
)

// observer runs the clients of a degraded cluster, and records what each has achieved. Every writer
// puts 1, 2, 3 and so on to its own key.
type observer struct {
	ctx     context.Context
	cancel  context.CancelFunc
	clients closers
	running sync.WaitGroup

	mu       sync.Mutex
	acked    [][]time.Time // for each writer, when each of its puts was acknowledged
	watchers []*observedWatcher
}

// observedWatcher is guarded by the observer's lock.
type observedWatcher struct {
	*observer
	received map[int]int // the highest number from each writer
	stale    bool
	fresh    time.Time // when it last stopped being stale
}

func newObserver(ctx context.Context) *observer {
	o := &observer{}
	o.ctx, o.cancel = context.WithCancel(ctx)
	return o
}

func (o *observer) stop() {
	o.cancel()
	o.clients.close()
	o.running.Wait()
}

// write starts a writer. After a failed attempt, it uses the next of the clients.
func (o *observer) write(clients ...client) {
	o.mu.Lock()
	defer o.mu.Unlock()
	writer := len(o.acked)
	o.acked = append(o.acked, nil)
	o.running.Go(func() {
		for number, failures := 1, 0; o.ctx.Err() == nil; await(o.ctx, time.After(observedPause)) {
			attempt, cancel := context.WithTimeout(o.ctx, attemptTimeout)
			err := clients[failures%len(clients)].put(attempt, fmt.Sprint(observedPrefix, writer), fmt.Append(nil, writer, number))
			cancel()
			if err != nil {
				failures++
				continue
			}
			number++
			o.mu.Lock()
			o.acked[writer] = append(o.acked[writer], time.Now())
			o.mu.Unlock()
		}
	})
}

// watch starts a watcher, which is stale once run has returned.
func (o *observer) watch(run func(*observedWatcher)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	w := &observedWatcher{observer: o, received: make(map[int]int)}
	o.watchers = append(o.watchers, w)
	o.running.Go(func() {
		run(w)
		w.setStale(true)
	})
}

func (w *observedWatcher) receive(value []byte) {
	var writer, number int
	if _, err := fmt.Sscan(string(value), &writer, &number); err != nil {
		return // counts as a missing change
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.received[writer] = max(w.received[writer], number)
}

func (w *observedWatcher) setStale(stale bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stale && !stale {
		w.fresh = time.Now()
	}
	w.stale = stale
}

// awaitClients waits until every writer has succeeded, and every watcher has received a put from
// each.
func (o *observer) awaitClients() error {
	for {
		o.mu.Lock()
		waiting := slices.ContainsFunc(o.watchers, func(w *observedWatcher) bool { return w.stale || len(w.received) < len(o.acked) }) ||
			slices.ContainsFunc(o.acked, func(acked []time.Time) bool { return len(acked) == 0 })
		o.mu.Unlock()
		if !waiting {
			return nil
		}
		if _, err := await(o.ctx, time.After(observedPoll)); err != nil {
			return fmt.Errorf("the clients do not work before the fault: %w", err)
		}
	}
}

// observe returns the longest outages of any writer and of any watcher during d. It follows an
// outage beyond that time, until the outage ends or has itself lasted for d, but for at most 2d in
// total.
func (o *observer) observe(d time.Duration) (outage, error) {
	longestWrites, longestSilent := observedPoll, observedPoll
	pending := func(outage time.Duration) bool { return outage > attemptTimeout && outage < d }
	for begun := time.Now(); ; {
		if _, err := await(o.ctx, time.After(observedPoll)); err != nil {
			return outage{}, err
		}
		writes, silent := o.outages()
		longestWrites, longestSilent = max(longestWrites, writes), max(longestSilent, silent)
		if elapsed := time.Since(begun); elapsed > 2*d || elapsed > d && !pending(writes) && !pending(silent) {
			return outage{min(longestWrites, d).Seconds(), min(longestSilent, d).Seconds()}, nil
		}
	}
}

// outages returns for how long the worst writer has had no success, and the worst watcher has
// silently lacked a change.
func (o *observer) outages() (writes, silent time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for writer, acked := range o.acked {
		writes = max(writes, time.Since(acked[len(acked)-1]))
		for _, w := range o.watchers {
			if next := w.received[writer]; !w.stale && next < len(acked) {
				silent = max(silent, min(time.Since(acked[next]), time.Since(w.fresh)))
			}
		}
	}
	return writes, silent
}

func allURLs(members []*member) string { return failoverURLs(members)[0].url }

// startWatchcast starts a writer and a watcher over both NATS and HTTP. They try the members in
// order, except that the HTTP watch stays with the first.
func (o *observer) startWatchcast(members []*member) error {
	var overNATS [2]*nats.Client // separate connections, so that a writer that moves does not take the watcher along
	for i := range overNATS {
		c, err := nats.Dial(o.ctx, allURLs(members), natsgo.DontRandomize())
		if err != nil {
			return err
		}
		overNATS[i] = c
		o.clients.add(c.Close)
	}
	var overHTTP []client
	for _, m := range members {
		c := httpClient{url: httpURL(m), transport: &http.Transport{}}
		overHTTP = append(overHTTP, c)
		o.clients.add(c.close)
	}
	o.write(watchcastClient{Client: overNATS[0]})
	o.write(overHTTP...)

	watch, err := overNATS[1].Watch(o.ctx, observedPrefix+">", nats.WatchOptions{})
	if err != nil {
		return err
	}
	o.watch(func(w *observedWatcher) {
		for u := range watch.Updates() {
			switch u.Kind {
			case nats.Changed:
				w.receive(u.Event.Value)
			case nats.Stale, nats.Fresh:
				w.setStale(u.Kind == nats.Stale)
			}
		}
	})

	stream, err := overHTTP[0].(httpClient).open(o.ctx, http.MethodGet, "/v1/watch?match="+observedPrefix+">", nil, nil)
	if err != nil {
		return err
	}
	o.watch(func(w *observedWatcher) {
		defer stream.Close()
		for lines := bufio.NewScanner(stream); lines.Scan(); {
			var change struct{ Value string }
			switch field, text, _ := strings.Cut(lines.Text(), ": "); {
			case field == "event" && (text == "stale" || text == "fresh"):
				w.setStale(text == "stale")
			case field == "data" && json.Unmarshal([]byte(text), &change) == nil:
				w.receive([]byte(change.Value))
			}
		}
	})
	return nil
}

// startEtcd starts a writer and a watcher that know all members. The writer spreads its puts over
// them, which is the default. The watcher starts at the first, and requires a leader, so that a
// member without one closes the watch.
func (o *observer) startEtcd(members []*member) error {
	writer, err := dialEtcd(allURLs(members))
	if err != nil {
		return err
	}
	o.clients.add(writer.close)
	o.write(writer)

	watcher, err := dialEtcd(allURLs(members), grpc.WithDisableServiceConfig()) // see etcdPinned
	if err != nil {
		return err
	}
	o.clients.add(watcher.close)
	o.watch(func(w *observedWatcher) {
		forwardEtcd(watcher.Watch(clientv3.WithRequireLeader(o.ctx), observedPrefix, clientv3.WithPrefix()), w.receive)
	})
	return nil
}
