package main

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// timedPuts are the puts of several clients, in any order.
type timedPuts []timedPut

// timedPut is a put with all its attempts.
type timedPut struct{ begun, ended time.Time }

// rate returns how many puts a second ended in a time.
func (p timedPuts) rate(from, to time.Time) float64 {
	n := 0
	for _, put := range p {
		if !put.ended.Before(from) && put.ended.Before(to) {
			n++
		}
	}
	return rate(n, to.Sub(from))
}

// longest returns the duration of the longest put of which any part was in a time.
func (p timedPuts) longest(from, to time.Time) (longest time.Duration) {
	for _, put := range p {
		if put.ended.After(from) && put.begun.Before(to) {
			longest = max(longest, put.ended.Sub(put.begun))
		}
	}
	return longest
}

// keepPutting makes each client put keys of its own, one after the other. Stop waits for the puts
// that are under way, and returns all of them.
func keepPutting(ctx context.Context, clients []client) (stop func() (timedPuts, error)) {
	var wg sync.WaitGroup
	var ending atomic.Bool
	puts := make([]timedPuts, len(clients))
	errs := make([]error, len(clients))
	names := keys(len(clients) * keysPerWriter)
	for w, c := range clients {
		wg.Go(func() {
			for n := 0; !ending.Load() && errs[w] == nil; n++ {
				begun := time.Now()
				errs[w] = putUntilDone(ctx, c, names[w*keysPerWriter+n%keysPerWriter], make([]byte, peerValueBytes), putTimeout)
				puts[w] = append(puts[w], timedPut{begun, time.Now()})
			}
		})
	}
	return func() (all timedPuts, err error) {
		ending.Store(true)
		wg.Wait()
		for _, p := range puts {
			all = append(all, p...)
		}
		return all, cmp.Or(errs...)
	}
}
