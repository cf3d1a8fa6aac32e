package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

// fleetLogins starts fleets with TLS and hashed passwords in the two cases that [fleetScale] lacks:
// clients with the default timeouts of nats.go, and other clients whose logins keep failing.
var fleetLogins = fleetMeasure(comparison{
	name:   "fleet-logins",
	title:  "900 clients with TLS and passwords",
	nodes:  3,
	stores: []*store{{name: watchcast.name, servers: secureNodes, dial: dialWatchcast}},
	trials: []trial{
		{run: plainSubscribers, columns: []column{
			{"plain", "s", "plain subscribers, s", nil},
			{"plain-failed", incidents, "failed connections", []ratio{{watchcast, atMost(0), nil}}},
		}},
		{run: oldPasswords, columns: []column{
			{"start", "s", "Go clients, s", nil},
			{"old-start", "s", "with 300 old passwords, s", nil},
			{"old-ratio", "x", "with / without", []ratio{{watchcast, atMost(1.25), nil}}},
			{"old-longest-put", "s", "longest put, s", []ratio{{watchcast, atMost(0.5), nil}}},
			{"old-failed", incidents, "failed connections", []ratio{{watchcast, atMost(0), nil}}},
		}},
	},
}, size{count: 500, duration: 3 * time.Second})

func plainSubscribers(ctx context.Context, _ *store, members []*member, size size) ([]float64, error) {
	f, err := watchcastPlain.startFleet(ctx, members, fleetUser, size.watchers, 0)
	if err != nil {
		return nil, err
	}
	f.close()
	return []float64{f.took.Seconds(), float64(f.refused.Load())}, f.failure
}

// oldPasswords starts a fleet on an idle cluster. It then starts another while a third as many
// clients keep trying an old password for that fleet's user.
func oldPasswords(ctx context.Context, s *store, members []*member, size size) ([]float64, error) {
	if err := s.fill(ctx, members, size.count); err != nil {
		return nil, err
	}
	if _, err := s.timeStart(ctx, members, size.watchers, size.count); err != nil { // so that both starts find warm servers
		return nil, err
	}
	members = failoverURLs(members)
	alone, err := s.startFleet(ctx, members, secondUser, size.watchers, size.count)
	if err != nil {
		return nil, err
	}
	alone.close()

	ctx, cancel := context.WithCancel(ctx)
	var outdated sync.WaitGroup
	defer outdated.Wait()
	defer cancel()
	var rejections atomic.Int64
	old := loggedInAs(members, rotatedUser, "old")
	for i := range size.watchers / 3 {
		outdated.Go(func() { retryLogin(ctx, old[i%len(old)].url, &rejections) })
	}
	if _, err := await(ctx, time.After(size.duration)); err != nil {
		return nil, err
	}
	f, err := s.startFleet(ctx, members, rotatedUser, size.watchers, size.count)
	if err != nil {
		return nil, err
	}
	f.close()
	for rejections.Load() == 0 { // otherwise the clients were no burden
		if _, err := await(ctx, time.After(memberPoll)); err != nil {
			return nil, fmt.Errorf("no old password was rejected: %w", err)
		}
	}
	without, with := alone.took.Seconds(), f.took.Seconds()
	return []float64{without, with, with / without, f.longestPut.Seconds(), float64(f.refused.Load())}, cmp.Or(alone.failure, f.failure)
}

// retryLogin reconnects until ctx ends, like a Go client whose password was changed while it ran.
func retryLogin(ctx context.Context, url string, rejections *atomic.Int64) {
	c, err := nats.Dial(ctx, url, trusting(url), natsgo.RetryOnFailedConnect(true),
		natsgo.ReconnectErrHandler(func(_ *natsgo.Conn, err error) {
			if errors.Is(err, natsgo.ErrAuthorization) {
				rejections.Add(1)
			}
		}))
	if err == nil {
		<-ctx.Done()
		c.Close()
	}
}
