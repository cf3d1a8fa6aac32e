package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	crowdTime        = 10 * time.Second // after the leader was killed
	crowdConnections = 300
	crowdWriters     = 16
	crowdKeys        = 50 // below the watched prefix
	crowdPrefix      = "crowd."

	// changeTimeout is short, so that the time until watches have a change does not depend on a put
	// that is lost with the leader.
	changeTimeout = 250 * time.Millisecond

	// changeLimit is twice as long as the watches of JetStream need, the slowest.
	changeLimit = 40 * time.Second
)

// interruption is what clients notice when the leader is killed.
type interruption struct {
	before   float64       // puts a second before the kill
	after    float64       // puts a second in the time after it
	longest  time.Duration // the longest put in that time
	informed time.Duration // from the kill until every watch had the next change
	missed   error         // why not every watch had it, or nil
}

// interrupt kills the leader while 16 clients put other keys than those that are watched. It
// measures puts for half of the time d before that, and for d afterwards.
func (s *store) interrupt(ctx context.Context, members []*member, watches int, d time.Duration) (i interruption, err error) {
	anywhere := failoverURLs(members)
	putters, err := s.clients(ctx, anywhere, crowdWriters+1)
	if err != nil {
		return i, err
	}
	defer hangUp(putters)
	writer, putters := putters[0], putters[1:]
	for k := range crowdKeys {
		if err := putUntilDone(ctx, writer, fmt.Sprint(crowdPrefix, k), make([]byte, peerValueBytes), putTimeout); err != nil {
			return i, err
		}
	}
	audience, err := s.clients(ctx, anywhere, min(watches, crowdConnections))
	if err != nil {
		return i, err
	}
	defer hangUp(audience)
	informed, err := watchAll(ctx, audience, watches)
	if err != nil {
		return i, err
	}
	// change changes a watched key and returns when the last watch had the change.
	change := func(ctx context.Context, n byte) (last time.Time, err error) {
		value := make([]byte, peerValueBytes)
		value[0] = n
		putting, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		// The put may fail if it takes effect but is not answered in time. That does not matter.
		wg.Go(func() { putUntilDone(putting, writer, crowdPrefix+"0", value, changeTimeout) })
		for missing := watches; missing > 0; missing-- {
			at, err := await(ctx, informed)
			if err != nil {
				return last, fmt.Errorf("the change did not reach %d of %d watches: %w", missing, watches, err)
			}
			if at.After(last) {
				last = at
			}
		}
		return last, nil
	}
	if _, err := change(ctx, 1); err != nil { // now each server knows all watches
		return i, err
	}
	stop := keepPutting(ctx, putters)
	defer stop()
	await(ctx, time.After(d/5)) // warm-up, so that files and heaps have grown
	begun := time.Now()
	await(ctx, time.After(d/2))
	killed, err := s.killLeader(ctx, members)
	if err != nil {
		return i, err
	}
	end := time.After(d)
	limited, cancel := context.WithTimeoutCause(ctx, changeLimit, fmt.Errorf("%v have passed", changeLimit))
	defer cancel()
	last, missed := change(limited, 2)
	await(ctx, end)
	puts, err := stop()
	return interruption{
		before:   puts.rate(begun, killed),
		after:    puts.rate(killed, killed.Add(d)),
		longest:  puts.longest(killed, killed.Add(d)),
		informed: last.Sub(killed),
		missed:   missed,
	}, err
}

// watchAll starts watches of the same prefix, spread over the clients. The channel gets the time
// when each watch has received a change whose first byte is higher than before.
func watchAll(ctx context.Context, clients []client, watches int) (informed chan time.Time, err error) {
	informed = make(chan time.Time, 2*watches) // for both changes, so that no watch blocks
	var started atomic.Int64
	err = inParallel(len(clients), len(clients), func(i int) error {
		for w := i; w < watches; w += len(clients) {
			newest := byte(0)
			if err := clients[i].watch(ctx, crowdPrefix, func(value []byte) {
				if value[0] > newest {
					newest = value[0]
					informed <- time.Now()
				}
			}); err != nil {
				return err
			}
			started.Add(1)
		}
		return nil
	})
	var refused noValue
	if errors.As(err, &refused) {
		err = noValue{fmt.Errorf("only %d watches: %w", started.Load(), refused.error)}
	}
	return informed, err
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
