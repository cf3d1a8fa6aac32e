package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"
)

// startTimeout is how long a watch may take to start or recover before it counts as failed.
const startTimeout = time.Minute

// loader is a [client] that can start a watch with the existing keys.
type loader interface {
	// load reads the keys under fleetPrefix and returns their number. want is the expected number,
	// for streams that do not mark its end. The clients of [fleetScale] then pass changes to
	// received until ctx ends.
	load(ctx context.Context, want int, received func(value []byte)) (keys int, err error)
}

var _ = []loader{watchcastClient{}, mirrorClient{}, replayClient{}, plainClient{}, httpClient{}, (*etcdClient)(nil), (*progressClient)(nil), (*jetStreamClient)(nil)}

// serviceRecord returns the value of the nth key: a JSON record like those in a service registry,
// which compresses to about half its size.
func serviceRecord(n int) []byte {
	r := rand.New(rand.NewPCG(uint64(n), 0))
	record := fmt.Appendf(nil, `{"host":"10.%d.%d.%d","port":%d,"zone":"eu-west-%d","version":"2.%d.%d","weight":%d,"id":"%016x"}`,
		r.IntN(256), r.IntN(256), r.IntN(256), r.IntN(1<<16), r.IntN(3), r.IntN(20), r.IntN(10), r.IntN(100), r.Uint64())
	return fmt.Appendf(nil, "%-*s", peerValueBytes, record)
}

// fill puts the keys that a fleet reads.
func (s *store) fill(ctx context.Context, members []*member, keys int) error {
	c, err := s.dial(ctx, members[0].url)
	if err != nil {
		return err
	}
	defer c.close()
	return inParallel(keys, writers, func(i int) error { return c.put(ctx, fmt.Sprint(fleetPrefix, "k", i), serviceRecord(i)) })
}

// fleet is a set of clients that connected and started their watches simultaneously.
type fleet struct {
	audience
	clients []client
	cancel  context.CancelFunc

	took       time.Duration // until every watch had read the keys or failed
	longestPut time.Duration // of another key during that time
	refused    atomic.Int64  // attempts in which a client could not connect to any server
	failed     int           // number of watches that failed to start or recover, or missed progress notifications
	failure    error         // why one of them failed to start
}

// startFleet lets all watchers connect and start their watches simultaneously. If the servers have
// users, the watchers log in as user.
func (s *store) startFleet(ctx context.Context, members []*member, user string, watchers, keys int) (_ *fleet, err error) {
	f := &fleet{audience: audience{origin: time.Now(), watchers: make([]listener, watchers)}, clients: make([]client, watchers)}
	if f.writers, err = s.clients(ctx, members, len(members)); err != nil {
		return nil, err
	}
	ctx, f.cancel = context.WithCancel(ctx)
	defer func() {
		if err != nil {
			f.close()
		}
	}()
	debug.FreeOSMemory() // a new process has no warm heap
	stopWriter, err := s.startWriter(members[0].url, "put")
	if err != nil {
		return nil, err
	}
	members = loggedInAs(members, user, password)
	errs, began := make([]error, watchers), time.Now()
	f.failure = inParallel(watchers, watchers, func(i int) error {
		errs[i] = f.load(ctx, s, members[i%len(members)].url, i, keys)
		return errs[i]
	})
	f.took = time.Since(began)
	for i, err := range errs {
		if err != nil {
			f.giveUp(&f.watchers[i], math.MaxUint64)
		}
	}
	if f.longestPut, err = stopWriter(); err != nil {
		return nil, err
	}
	return f, nil
}

// load connects the ith client and starts its watch. A client that cannot connect is restarted, as
// by a supervisor.
func (f *fleet) load(ctx context.Context, s *store, url string, i, keys int) error {
	ctx, cancel := context.WithCancel(ctx) // not a deadline, because the watch must outlive its start
	timeout := time.AfterFunc(startTimeout, cancel)
	defer timeout.Stop()
	c, err := s.dial(ctx, url)
	for ; err != nil; c, err = s.dial(ctx, url) {
		f.refused.Add(1)
		if _, ended := await(ctx, time.After(time.Second+rand.N(2*time.Second))); ended != nil {
			return err
		}
	}
	f.clients[i] = c
	if c, ok := c.(watchcastClient); ok {
		f.refused.Add(c.retries)
	}
	got, err := c.(loader).load(ctx, keys, func(value []byte) { f.receive(&f.watchers[i], value) })
	if err == nil && got != keys {
		err = fmt.Errorf("a watcher read %d of %d keys", got, keys)
	}
	if err == nil && !timeout.Stop() { // the watch was canceled after it had received the keys
		err = fmt.Errorf("a watcher took more than %v to start", startTimeout)
	}
	return err
}

// giveUp counts a watcher as failed if it has not reached the phase, and excludes it from later
// waits.
func (f *fleet) giveUp(l *listener, phase uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.phase < phase {
		l.phase = math.MaxUint64
		f.failed++
	}
}

func (f *fleet) close() {
	f.cancel()
	hangUp(f.clients)
	hangUp(f.writers)
}

// startWriter starts [serveWriter]. It is a separate process, so that it does not wait for the
// other clients' goroutines.
func (s *store) startWriter(url, write string) (stop func() (time.Duration, error), err error) {
	last, err := startHelper("writer", s.name, url, write)
	return func() (time.Duration, error) {
		line, err := last()
		if err != nil {
			return 0, err
		}
		return time.ParseDuration(line)
	}, err
}

// serveWriter writes every 10 ms until it is interrupted. Its arguments are the name of a store, a
// URL, and "put" to put a key or "lock" to take and release a lock. It prints a line when it is
// ready, and finally the duration of the longest write. "median-put" is "put", but prints the median.
func serveWriter(args []string) int {
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(context.Background(), trialTimeout)
	defer cancel()
	stores := slices.Concat(startStores, scaleStores, latencyStores)
	c, err := stores[slices.IndexFunc(stores, func(s *store) bool { return s.name == args[0] })].dial(ctx, args[1])
	if err != nil {
		return fail(os.Stderr, err)
	}
	defer c.close()
	write := func() error { return putUntilDone(ctx, c, "other", make([]byte, peerValueBytes), putTimeout) }
	if args[2] == "lock" {
		write = func() error { return c.(application).lockAndRelease(ctx, "other") }
	}
	if err := write(); err != nil {
		return fail(os.Stderr, err)
	}
	fmt.Println("ready")
	var took []float64
	for {
		began := time.Now()
		if err := write(); err != nil {
			return fail(os.Stderr, err)
		}
		took = append(took, float64(time.Since(began)))
		if _, err := await(interrupted, time.After(10*time.Millisecond)); err != nil {
			break
		}
	}
	result := slices.Max(took)
	if args[2] == "median-put" {
		result = median(took)
	}
	fmt.Println(time.Duration(result))
	return exitOK
}
