package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// store describes how to run one of the compared stores. Each server is a process, and each
// client has its own connection.
type store struct {
	name    string
	servers layout
	prepare func(context.Context, []*member) error                  // optional; called once when all servers are ready
	dial    func(ctx context.Context, url string) (client, error)   // url may list several servers, separated by commas
	leader  func(context.Context, []*member) (id string, err error) // optional; returns the leader's ID
	term    func(context.Context, *member) (uint64, error)          // optional; returns the Raft term
}

// client has its own connection to one server.
type client interface {
	put(ctx context.Context, key string, value []byte) error
	// watch returns when the server has the watch. From then on received is called for each
	// change of a key with the prefix, by one goroutine, until the client is closed. Calls of watch
	// must not overlap.
	watch(ctx context.Context, prefix string, received func(value []byte)) error
	close()
}

var errNoLeader = errors.New("there is no leader")

const (
	peerValueBytes = 128
	dialsAtOnce    = 16
	trialTimeout   = 5 * time.Minute // generous, for a busy machine
	putTimeout     = 5 * time.Second // for one attempt; the default of JetStream's client
)

// start starts n servers, prepares them, and waits until each accepts a write.
func (s *store) start(ctx context.Context, dir string, n int) (*processes, error) {
	p, err := startProcesses(ctx, dir, n, s.servers)
	if err != nil {
		return nil, err
	}
	if s.prepare != nil {
		limited, cancel := context.WithTimeout(ctx, memberReady)
		err = s.prepare(limited, p.members)
		cancel()
	}
	for _, m := range p.members {
		if err == nil {
			err = s.writable(ctx, m)
		}
	}
	if err != nil {
		p.stop()
		return nil, err
	}
	return p, nil
}

// writable waits until a server accepts a write. The servers of a cluster may report that they
// are ready before they know the leader.
func (s *store) writable(ctx context.Context, m *member) error {
	ctx, cancel := context.WithTimeout(ctx, memberReady)
	defer cancel()
	c, err := s.dial(ctx, m.url)
	if err != nil {
		return err
	}
	defer c.close()
	if err := putUntilDone(ctx, c, "ready", make([]byte, peerValueBytes), putTimeout); err != nil {
		return fmt.Errorf("%s accepts no write: %w", m.id, err)
	}
	return nil
}

// putUntilDone puts a key, and retries if the put fails or times out. A put that was sent to a dead
// leader may never get a reply.
func putUntilDone(ctx context.Context, c client, key string, value []byte, timeout time.Duration) error {
	return untilDone(ctx, timeout, func(ctx context.Context) error { return c.put(ctx, key, value) })
}

// untilDone retries attempt, each time with the timeout, until it succeeds or ctx ends.
func untilDone(ctx context.Context, timeout time.Duration, attempt func(context.Context) error) error {
	poll := time.NewTicker(memberPoll)
	defer poll.Stop()
	for {
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := attempt(limited)
		cancel()
		if err == nil {
			return nil
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return err
		}
	}
}

// findLeader returns the leader.
func (s *store) findLeader(ctx context.Context, members []*member) (*member, error) {
	id, err := s.leader(ctx, members)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(members, func(m *member) bool { return m.id == id })
	if i < 0 {
		return nil, fmt.Errorf("%w: %q is none of them", errNoLeader, id)
	}
	return members[i], nil
}

// killLeader kills the leader and returns the time of its death.
func (s *store) killLeader(ctx context.Context, members []*member) (killed time.Time, err error) {
	leader, err := s.findLeader(ctx, members)
	if err != nil {
		return killed, err
	}
	killed = time.Now()
	leader.kill()
	leader.wait()
	return killed, nil
}

// failoverURLs returns a member for each of the members, with the URLs of all of them. A client of
// it can use another server when its own has failed.
func failoverURLs(members []*member) []*member {
	all := make([]*member, len(members))
	for i := range members {
		var urls string
		for j := range members {
			urls += "," + members[(i+j)%len(members)].url
		}
		all[i] = &member{url: urls[1:]}
	}
	return all
}

// clients returns n clients, spread over the servers.
func (s *store) clients(ctx context.Context, members []*member, n int) ([]client, error) {
	all := make([]client, n)
	err := inParallel(n, dialsAtOnce, func(i int) (err error) {
		all[i], err = s.dial(ctx, members[i%len(members)].url)
		if err != nil {
			all[i] = nil
		}
		return err
	})
	if err != nil {
		hangUp(all)
		return nil, err
	}
	return all, nil
}

func hangUp(clients []client) {
	inParallel(len(clients), dialsAtOnce, func(i int) error {
		if clients[i] != nil {
			clients[i].close()
		}
		return nil
	})
}

// inParallel calls do for 0 to n-1, up to atOnce at a time, and returns one of the errors.
func inParallel(n, atOnce int, do func(i int) error) error {
	errs := make([]error, atOnce)
	var wg sync.WaitGroup
	for first := range atOnce {
		wg.Go(func() {
			for i := first; i < n && errs[first] == nil; i += atOnce {
				errs[first] = do(i)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// putsPerSecond returns the throughput of 64 clients over the duration d.
func (s *store) putsPerSecond(ctx context.Context, members []*member, d time.Duration) (float64, error) {
	putters, err := s.clients(ctx, members, writers)
	if err != nil {
		return 0, err
	}
	defer hangUp(putters)
	names := keys(writers * keysPerWriter)
	put := func(key int) error {
		return putters[key/keysPerWriter].put(ctx, names[key], make([]byte, peerValueBytes))
	}
	if _, err := putRate(d/10, put); err != nil { // warm-up, so that files and heaps have grown
		return 0, err
	}
	return putRate(d, put)
}

// keepPutting makes each client put its own keys, one at a time, and counts the puts. stop waits
// for those in flight.
func keepPutting(ctx context.Context, clients []client) (puts *atomic.Int64, stop func() error) {
	var wg sync.WaitGroup
	var ending atomic.Bool
	puts = new(atomic.Int64)
	errs, names := make([]error, len(clients)), keys(len(clients)*keysPerWriter)
	for w, c := range clients {
		wg.Go(func() {
			for n := 0; !ending.Load() && errs[w] == nil; n++ {
				errs[w] = putUntilDone(ctx, c, names[w*keysPerWriter+n%keysPerWriter], make([]byte, peerValueBytes), putTimeout)
				puts.Add(1)
			}
		})
	}
	return puts, func() error {
		ending.Store(true)
		wg.Wait()
		return cmp.Or(errs...)
	}
}

// latencies puts keys for the duration d, one at a time. It returns the milliseconds from the
// start of each put until a watcher at the next server has received the change. The writer is
// connected to each server for an equal part of the time.
func (s *store) latencies(ctx context.Context, members []*member, d time.Duration) ([]float64, error) {
	var all []float64
	for i := range members {
		some, err := s.latenciesFrom(ctx, members, i, d/time.Duration(len(members)))
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

func (s *store) latenciesFrom(ctx context.Context, members []*member, i int, d time.Duration) (all []float64, err error) {
	pair, err := s.clients(ctx, []*member{members[i], members[(i+1)%len(members)]}, 2)
	if err != nil {
		return nil, err
	}
	defer hangUp(pair)
	prefix := fmt.Sprintf("latency%d.", i)
	got := make(chan time.Time, 1)
	if err := pair[1].watch(ctx, prefix, func([]byte) { got <- time.Now() }); err != nil {
		return nil, err
	}
	value := make([]byte, peerValueBytes)
	const warmUp = 10
	for end := time.Now().Add(d); len(all) <= warmUp || time.Now().Before(end); {
		begun := time.Now()
		if err := pair[0].put(ctx, prefix+"key", value); err != nil {
			return nil, err
		}
		at, err := await(ctx, got)
		if err != nil {
			return nil, fmt.Errorf("a change did not arrive: %w", err)
		}
		all = append(all, at.Sub(begun).Seconds()*1000)
	}
	return all[warmUp:], nil
}

// deliveriesPerSecond returns the rate of changes that all watchers together receive.
// 64 clients put, each to its own key, and every watcher watches all of these keys. The time ends
// when each watcher has the last change of each key. A store may skip a change that a newer one
// has replaced. Skipped changes are not counted.
//
// A warm-up comes first, so that every server knows all watchers and every watcher has settled.
func (s *store) deliveriesPerSecond(ctx context.Context, members []*member, watchers, deliveries int, warmUp time.Duration) (float64, error) {
	putters, err := s.clients(ctx, members, writers)
	if err != nil {
		return 0, err
	}
	defer hangUp(putters)
	audience, err := s.clients(ctx, members, watchers)
	if err != nil {
		return 0, err
	}
	defer hangUp(audience)
	const prefix, last = "watched.", 1
	// When a watcher has the last change of each key, it sends the number of changes received.
	done := make(chan int, watchers)
	if err := inParallel(watchers, dialsAtOnce, func(i int) error {
		changes, ends := 0, 0
		return audience[i].watch(ctx, prefix, func(value []byte) {
			changes++
			if value[0] == last {
				ends++
			}
			if ends == writers {
				done <- changes
				changes, ends = 0, 0
			}
		})
	}); err != nil {
		return 0, err
	}
	deliver := func(puts int) (float64, error) {
		errs := make([]error, writers)
		var wg sync.WaitGroup
		begun := time.Now()
		for w, c := range putters {
			wg.Go(func() {
				key := fmt.Sprint(prefix, w)
				for i := puts; i > 0 && errs[w] == nil; i-- {
					value := make([]byte, peerValueBytes)
					if i == 1 {
						value[0] = last
					}
					errs[w] = c.put(ctx, key, value)
				}
			})
		}
		wg.Wait()
		if err := cmp.Or(errs...); err != nil {
			return 0, err
		}
		total := 0
		for i := range watchers {
			changes, err := await(ctx, done)
			if err != nil {
				return 0, fmt.Errorf("the last changes did not reach %d of %d watchers: %w", watchers-i, watchers, err)
			}
			total += changes
		}
		return rate(total, time.Since(begun)), nil
	}
	for begun := time.Now(); time.Since(begun) < warmUp; {
		if _, err := deliver(1); err != nil {
			return 0, err
		}
	}
	return deliver(max(1, deliveries/watchers/writers))
}
