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

// These activities check locks and TTLs without the nodes' log, by "Full restores" in
// docs/reference/operations.md.

// lockAcrossRestores checks that no restore starts a second holder, or sets a fencing token back.
func (a *app) lockAcrossRestores() {
	const ttl = 5 * time.Second
	who := a.name + "'s lock"
	for ; ; rest(4 * time.Second) {
		waiting, giveUp := context.WithTimeout(ctx, about(time.Minute))
		l, err := lock.Acquire(waiting, a.client, "jobs", ttl)
		giveUp()
		if !attempted(who, err) {
			continue
		}
		checkSuccession(who, "jobs", l)
		time.Sleep(rand.N(pick(ttl, 4*ttl)))
		l.Release()
	}
}

// expireAcrossRestores checks that a key expires neither early nor never, and that no restore
// removes it or brings back an earlier one.
func (a *app) expireAcrossRestores() {
	const ttl = 4 * time.Second
	who, prefix := a.name+"'s key with a TTL", "ttl."+a.name+"."
	for expired := make(map[string]bool); ; rest(time.Second) {
		key, sent := prefix+newID(), time.Now()
		if _, err := a.client.Put(ctx, key, nil, nats.TTL(ttl)); err != nil {
			continue
		}
		for err := errNotYet; !attempted(who, err); time.Sleep(about(time.Second)) {
			var entries []*fanout.Event
			_, entries, err = a.listAll(prefix + ">")
			isGone := err == nil && !slices.ContainsFunc(entries, func(e *fanout.Event) bool { return e.Key == key })
			if isGone && time.Since(sent) < ttl {
				check(who, history.Exclusive.Errorf("%s is gone after %v, but its TTL is %v", key, time.Since(sent), ttl))
			}
			for _, e := range entries {
				if expired[e.Key] {
					check(who, history.Exclusive.Errorf("%s has returned after it expired", e.Key))
				}
				err = errNotYet
			}
		}
		expired[key] = true
	}
}

// holdAcrossRestores holds a key, with a new value from time to time, so that backups contain
// earlier copies.
func (a *app) holdAcrossRestores() {
	who, key := a.name+"'s held key", "services."+a.name
	for ; ; rest(time.Second) {
		value := []byte(newID())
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
		if err := <-ended; !errors.Is(err, context.Canceled) {
			check(who, history.Recovers.Errorf("Hold has returned %v", err))
		}
	}
}
