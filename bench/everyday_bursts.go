package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/nats"
)

// burstColumns are the results of [everyday] that do not count toward its mean.
var burstColumns = []column{
	{"put-20", "ms", "Send 20 puts and wait for all", []ratio{{watchcast, atMost(1), etcd}}},
	{"burst", "ms", "30,000 simultaneous puts from one client", []ratio{{watchcast, atMost(1), etcd}}},
	{"burst-acknowledged", "%", "Share of those that is acknowledged (%)", []ratio{{watchcast, atLeast(100), nil}}},
	{"lock-beside-lists", "ms", "The longest lock while 200 clients keep listing", []ratio{{watchcast, atMost(0.5), etcd}}},
}

// runBursts returns a value for each of the [burstColumns].
func (s *site) runBursts(ctx context.Context) ([]float64, error) {
	values := []float64{notApplicable, notApplicable, notApplicable, notApplicable}
	s.hangUp()
	if s.size.wants("put-20") {
		d, err := alone(putTwenty)(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("put-20: %w", err)
		}
		values[0] = d.Seconds() * 1000
	}
	if s.size.wants("burst", "burst-acknowledged") {
		d, share, err := s.burst(ctx, min(30_000, s.size.count))
		if err != nil {
			return nil, fmt.Errorf("burst: %w", err)
		}
		values[1], values[2] = d.Seconds()*1000, 100*share
	}
	if s.size.wants("lock-beside-lists") {
		d, err := s.lockBesideLists(ctx)
		if err != nil {
			return nil, fmt.Errorf("lock-beside-lists: %w", err)
		}
		values[3] = d.Seconds() * 1000
	}
	return values, nil
}

func putTwenty(ctx context.Context, s *site, a application, round int) error {
	const puts = 20
	return inParallel(puts, puts, func(i int) error { return a.put(ctx, s.key(round*puts+i), s.noise[:peerValueBytes]) })
}

// burst starts a goroutine per put, at each server in turn. It returns the mean time of a burst,
// and the share of puts that succeeded.
func (s *site) burst(ctx context.Context, puts int) (mean time.Duration, share float64, err error) {
	clients, err := s.connect(ctx, len(s.members))
	if err != nil {
		return 0, 0, err
	}
	var acknowledged atomic.Int64
	for _, a := range clients {
		var wg sync.WaitGroup
		began := time.Now()
		for i := range puts {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, nats.DefaultTimeout)
				defer cancel()
				if a.put(ctx, "burst."+strconv.Itoa(i), s.noise[:peerValueBytes]) == nil {
					acknowledged.Add(1)
				}
			})
		}
		wg.Wait()
		mean += time.Since(began) / time.Duration(len(clients))
		s.rest(ctx, 1)
	}
	return mean, float64(acknowledged.Load()) / float64(puts*len(clients)), nil
}

// lockBesideLists returns the longest time to take and release a free lock, at each server in turn,
// while 200 clients keep listing 1,000 keys.
func (s *site) lockBesideLists(ctx context.Context) (longest time.Duration, err error) {
	listers, err := s.connect(ctx, 200)
	if err != nil {
		return 0, err
	}
	s.rest(ctx, 2) // the servers may still be busy with the previous row
	for _, m := range s.members {
		stopLocking, err := s.store.startWriter(m.url, "lock")
		if err != nil {
			return 0, err
		}
		_, listErr := s.repeat(ctx, listers, 3*s.size.duration, listAll("many."))
		d, lockErr := stopLocking()
		if err := cmp.Or(listErr, lockErr); err != nil {
			return 0, err
		}
		longest = max(longest, d)
	}
	return longest, nil
}
