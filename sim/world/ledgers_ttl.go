package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/sim/history"
)

// These activities check locks and TTLs without the nodes' log, by "What clients see" in
// docs/backup.md.

// lastHolder is the latest holder of the lock, and when it started to wait for it.
var lastHolder struct {
	*lock.Lock
	since time.Time
}

// lockAcrossRestores accepts an overlap only after a restore, and only until the earlier holder's
// TTL has passed.
func (a *app) lockAcrossRestores() {
	const ttl = 5 * time.Second
	who := a.name + "'s lock"
	for ; ; rest(4 * time.Second) {
		start := time.Now()
		waiting, giveUp := context.WithTimeout(ctx, about(time.Minute))
		l, err := lock.Acquire(waiting, a.client, "jobs", ttl)
		giveUp()
		if !attempted(who, err) {
			continue
		}
		other, acquired := lastHolder, time.Now()
		overlaps := func() bool { return other.Lock != nil && other.Context().Err() == nil && l.Context().Err() == nil }
		if overlaps() && !busy.RestoredSince(other.since) {
			check(who, history.Exclusive.Errorf("the holders of revisions %d and %d overlap", other.Revision(), l.Revision()))
		}
		if l.Context().Err() == nil {
			lastHolder.Lock, lastHolder.since = l, start
		}
		time.Sleep(rand.N(pick(ttl, 4*ttl)))
		if held := time.Since(acquired); overlaps() && held > ttl && !busy.RestoredSince(time.Now().Add(-ttl)) {
			check(who, history.Exclusive.Errorf("the holders of revisions %d and %d still overlap after %v", other.Revision(), l.Revision(), held))
		}
		l.Release()
	}
}

// expireAcrossRestores checks that a key expires neither early nor never, although a restore sets
// the cluster's time back. It also waits for all earlier keys, which a restore can bring back.
func (a *app) expireAcrossRestores() {
	const ttl = 4 * time.Second
	who, prefix := a.name+"'s key with a TTL", "ttl."+a.name+"."
	for ; ; rest(time.Second) {
		key, sent := prefix+newID(), time.Now()
		if _, err := a.client.Put(ctx, key, nil, nats.TTL(ttl)); err != nil {
			continue
		}
		for err := errNotYet; !attempted(who, err); time.Sleep(about(time.Second)) {
			var entries []*fanout.Event
			_, entries, err = a.listAll(prefix + ">")
			isGone := err == nil && !slices.ContainsFunc(entries, func(e *fanout.Event) bool { return e.Key == key })
			if isGone && time.Since(sent) < ttl && !busy.RestoredSince(sent) {
				check(who, history.Exclusive.Errorf("%s is gone after %v, but its TTL is %v", key, time.Since(sent), ttl))
			}
			if len(entries) > 0 {
				err = errNotYet
			}
		}
	}
}

// holdAcrossRestores holds a key, with a new value from time to time, so that a restore brings back
// an earlier copy.
func (a *app) holdAcrossRestores() {
	who, key := a.name+"'s held key", "services."+a.name
	for ; ; rest(time.Second) {
		value, start := []byte(newID()), time.Now()
		holding, release := context.WithCancel(ctx)
		ended := make(chan error, 1)
		go func() { ended <- a.client.Hold(holding, key, value, pick(2*time.Second, 6*time.Second)) }()
		for found := 0; found < 20 && len(ended) == 0; time.Sleep(about(2 * time.Second)) {
			e, err := a.client.Get(ctx, key)
			if err == nil && !bytes.Equal(e.Value, value) {
				err = fmt.Errorf("it has the value %s", e.Value)
			}
			if attempted(who, err) {
				found++
			}
		}
		release()
		err := <-ended
		if excused := errors.Is(err, nats.ErrConflict) && busy.RestoredSince(start); !excused && !errors.Is(err, context.Canceled) {
			check(who, history.Recovers.Errorf("Hold has returned %v", err))
		}
	}
}
