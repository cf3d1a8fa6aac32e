package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// grpcFaults counts the gRPC calls that fail while backends or the store misbehave, with our
// resolver and with etcd's.
var grpcFaults = &measure{
	name:    "grpc",
	figures: grpcFigures(),
	// count is the number of simultaneous clusters, and duration the length of a scenario's second.
	full: size{samples: 3, count: 6, duration: time.Second},
	tiny: size{samples: 1, count: 2, duration: 5 * time.Millisecond},
	run:  runGRPCFaults,
}

// failedCalls is the unit of the results.
const failedCalls = "failed calls"

// scenario is a sequence of steps, during which clients keep calling three backends.
type scenario struct {
	name  string
	kills bool // backends, whose calls in flight must fail
	steps []step
}

type step func(*deployment, context.Context) error

// scenarios is ordered so that each can also run after its predecessors, as it does with --tiny. An
// outage of 20 s, and the time after it, outlast the TTL of a backend's key.
var scenarios = []scenario{
	{name: "rolling", steps: []step{connect(), replaceBackends(syscall.SIGTERM)}},
	{name: "kill", kills: true, steps: []step{connect(), replaceBackends(syscall.SIGKILL)}},
	{name: "leader", steps: []step{connect(), (*deployment).killLeader, replaceBackends(syscall.SIGTERM), idleFor(12), (*deployment).startServers}},
	{name: "outage", steps: []step{connect(), (*deployment).killServers, idleFor(20), (*deployment).startServers, idleFor(20)}},
	{name: "freeze", steps: []step{connect(), signalServers(freezeSignal), idleFor(20), signalServers(thawSignal), idleFor(20)}},
	{name: "cold-start", steps: []step{
		connect(), (*deployment).killServers, (*deployment).restartClients, idleFor(10), (*deployment).startServers, idleFor(5),
	}},
	{name: "idle", steps: []step{
		connect(grpc.WithIdleTimeout(time.Second)), (*deployment).pauseCalls, (*deployment).killServers, (*deployment).resumeCalls,
		idleFor(10), (*deployment).startServers, idleFor(5),
	}},
	{name: "maintenance", steps: []step{connect(), (*deployment).compact, (*deployment).restartServers, replaceBackends(syscall.SIGTERM)}},
	{name: "backends-lose-store", steps: []step{
		connect(), disconnectBackends(0, 1), idleFor(6), disconnectBackends(2), idleFor(20), stopBackend(2), idleFor(5), restartBackend(2),
	}},
	{name: "malformed", steps: []step{connect(), (*deployment).putMalformed, idleFor(10)}},
	{name: "delete-all", steps: []step{connect(), (*deployment).deleteAll, idleFor(20)}},
}

func grpcFigures() (all []figure) {
	for _, s := range scenarios {
		goal := atMost(0)
		if s.kills {
			goal = noGoal.and("at most etcd's")
		}
		all = append(all, figure{"grpc-" + s.name, failedCalls, goal})
	}
	return all
}

func runGRPCFaults(ctx context.Context, e env, s size) ([]finding, error) {
	if _, err := watchcastBinary(); err != nil { // now, or etcd's scenarios would compete with the compiler
		return nil, err
	}
	// A cluster has one scenario, except that a tiny run saves the time of starting many.
	var groups [][]int
	for i, f := range grpcFigures() {
		switch {
		case !slices.Contains(e.figures, f.name):
		case e.tiny && groups != nil:
			groups[0] = append(groups[0], i)
		default:
			groups = append(groups, []int{i})
		}
	}
	groups = slices.Repeat(groups, s.samples)
	registries := []*registry{watchcastRegistry, etcdRegistry}
	failed := make([]map[int]map[string]int, len(groups)*len(registries)) // by cluster, scenario and client
	if err := inParallel(len(failed), s.count, func(i int) (err error) {
		failed[i], err = runScenarios(ctx, registries[i%len(registries)], groups[i/len(registries)], e.dir, s.duration)
		return err
	}); err != nil {
		return nil, err
	}
	found := make([]finding, len(scenarios))
	for i, s := range scenarios {
		rounds := make(map[string][]float64)
		for _, cluster := range failed {
			for client, n := range cluster[i] {
				rounds[client] = append(rounds[client], float64(n))
			}
		}
		f := finding{samples: rounds[watchcast.name], rounds: rounds, compare: make(map[string]float64)}
		delete(rounds, watchcast.name)
		for client, samples := range rounds {
			f.compare[client] = median(samples)
		}
		f.missed = s.kills && f.samples != nil && median(f.samples) > f.compare[etcd.name]
		found[i] = f
	}
	return found, nil
}

// runScenarios runs the scenarios with these indexes on a new cluster, and returns the failed calls
// of each client in each.
func runScenarios(ctx context.Context, r *registry, indexes []int, dir string, second time.Duration) (map[int]map[string]int, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, trialTimeout, errors.New("the trial timed out"))
	defer cancel()
	servers, err := r.store.start(ctx, dir, 3)
	if err != nil {
		return nil, err
	}
	defer servers.stop()
	d := &deployment{registry: r, servers: servers, url: allURLs(servers.members), second: second}
	defer d.stop()
	defer cancel() // first, for calls that wait for a store that a failed step has left down
	for i := range d.backends {
		if err := d.startBackend(ctx, i); err != nil {
			return nil, err
		}
		timing.Sleep(ctx, second*7/10) // so that the renewals are not in step
	}
	failed := make(map[int]map[string]int)
	for _, i := range indexes {
		for _, step := range scenarios[i].steps {
			if err := step(d, ctx); err != nil {
				return nil, fmt.Errorf("%s with %s: %w", scenarios[i].name, r.store.name, err)
			}
		}
		failed[i] = d.stopClients()
	}
	return failed, context.Cause(ctx)
}

// deployment is a store, three backends that are registered in it, and their clients.
type deployment struct {
	*registry
	servers  *processes
	url      string // of all servers
	second   time.Duration
	backends [3]*member
	callers  []*caller
	hangUp   func() // closes the callers' client of the store
}

func (d *deployment) stop() {
	d.stopClients()
	for _, b := range d.backends {
		if b != nil {
			b.kill()
			b.wait()
		}
	}
}

func idleFor(seconds time.Duration) step {
	return func(d *deployment, ctx context.Context) error {
		timing.Sleep(ctx, seconds*d.second)
		return context.Cause(ctx)
	}
}

// startBackend starts a backend on a new port, and waits until it is listed.
func (d *deployment) startBackend(ctx context.Context, i int) error {
	addresses, err := freeAddresses(1)
	if err != nil {
		return err
	}
	b := serverMember(addresses[0], "", "", "grpc-backend", func() []string { return []string{d.store.name, d.url, addresses[0]} })
	d.backends[i] = b
	backendAddresses.Store(b.id, true)
	if err := b.start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, memberReady)
	defer cancel()
	return untilDone(ctx, memberReady, func(context.Context) error {
		if !strings.Contains(b.said.String(), backendListed) {
			return fmt.Errorf("a backend has not registered; its last output is %q", b.said)
		}
		return nil
	})
}

// replaceBackends stops each backend with the signal and starts a successor, one at a time.
func replaceBackends(signal syscall.Signal) step {
	return func(d *deployment, ctx context.Context) error {
		for i, b := range d.backends {
			if err := b.running.Process.Signal(signal); err != nil {
				return err
			}
			b.wait()
			if err := d.startBackend(ctx, i); err != nil {
				return err
			}
			timing.Sleep(ctx, 2*d.second)
		}
		return nil
	}
}

// disconnectBackends makes backends lose the store permanently. They keep serving.
func disconnectBackends(indexes ...int) step {
	return func(d *deployment, _ context.Context) (err error) {
		for _, i := range indexes {
			err = errors.Join(err, d.backends[i].running.Process.Signal(syscall.SIGHUP))
		}
		return err
	}
}

func stopBackend(i int) step {
	return func(d *deployment, _ context.Context) error {
		if err := d.backends[i].running.Process.Signal(syscall.SIGTERM); err != nil {
			return err
		}
		d.backends[i].wait()
		return nil
	}
}

func restartBackend(i int) step {
	return func(d *deployment, ctx context.Context) error { return d.startBackend(ctx, i) }
}

func (d *deployment) killLeader(ctx context.Context) error {
	_, err := d.store.killLeader(ctx, d.servers.members)
	return err
}

func (d *deployment) killServers(context.Context) error {
	for _, m := range d.servers.members {
		m.kill()
	}
	for _, m := range d.servers.members {
		m.wait()
	}
	return nil
}

// startServers starts the servers that are not running, and waits until all are ready.
func (d *deployment) startServers(ctx context.Context) error {
	for _, m := range d.servers.members {
		if m.running == nil {
			if err := m.start(); err != nil {
				return err
			}
		}
	}
	for _, m := range d.servers.members {
		if err := m.ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// restartServers performs a rolling restart.
func (d *deployment) restartServers(ctx context.Context) error {
	for _, m := range d.servers.members {
		if err := m.running.Process.Signal(syscall.SIGTERM); err != nil {
			return err
		}
		m.wait()
		if err := d.startServers(ctx); err != nil {
			return err
		}
		timing.Sleep(ctx, 2*d.second)
	}
	return nil
}

func signalServers(signal syscall.Signal) step {
	return func(d *deployment, _ context.Context) (err error) {
		for _, m := range d.servers.members {
			err = errors.Join(err, m.running.Process.Signal(signal))
		}
		return err
	}
}

// edit calls change with a new client of the store until it succeeds.
func (d *deployment) edit(ctx context.Context, change func(context.Context, client) error) error {
	c, err := d.store.dial(ctx, d.url)
	if err != nil {
		return err
	}
	defer c.close()
	return untilDone(ctx, putTimeout, func(ctx context.Context) error { return change(ctx, c) })
}

// compact changes another key, and makes etcd forget the history up to there. Watchcast has no such
// command.
func (d *deployment) compact(ctx context.Context) error {
	return d.edit(ctx, func(ctx context.Context, c client) error {
		for i := range 20 {
			if err := c.put(ctx, "other", fmt.Append(nil, i)); err != nil {
				return err
			}
		}
		return d.forget(ctx, c)
	})
}

// putMalformed adds five keys without an address, and overwrites the keys of two backends.
func (d *deployment) putMalformed(ctx context.Context) error {
	values := map[string]string{
		"a": "", "b": "{}", "c": "not an address", "d": "127.0.0.1:99999", "e": "\x00\xff",
		d.backends[0].id: "garbage", d.backends[1].id: "garbage",
	}
	return d.edit(ctx, func(ctx context.Context, c client) (err error) {
		for name, value := range values {
			err = errors.Join(err, c.put(ctx, d.prefix+name, []byte(value)))
		}
		return err
	})
}

func (d *deployment) deleteAll(ctx context.Context) error { return d.edit(ctx, d.empty) }
