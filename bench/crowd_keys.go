package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/nats"
)

const keyWatchesTimeout = 4 * time.Minute // for a sample on a busy machine

var errKeyWatches = errors.New("the watches take too long")

// keyWatches are watches of Watchcast on up to 300 connections. Each has a key of its own.
type keyWatches struct {
	clients []client
	keys    []string
	readers sync.WaitGroup
}

// watchKeys puts as many keys as there are watches, and returns when each watch has its own. For
// each watch it calls update once, and the function that this returns for all that follows.
func watchKeys(ctx context.Context, members []*member, watches int, update func() func(nats.Update)) (w *keyWatches, err error) {
	w = &keyWatches{keys: keys(watches)}
	defer func() {
		if err != nil {
			w.close()
		}
	}()
	if w.clients, err = watchcast.clients(ctx, failoverURLs(members), min(watches, crowdConnections)); err != nil {
		return w, err
	}
	if _, err := w.putAll(ctx); err != nil {
		return w, err
	}
	return w, inParallel(len(w.clients), len(w.clients), func(i int) error {
		for k := i; k < watches; k += len(w.clients) {
			one, err := w.clients[i].(watchcastClient).Watch(ctx, w.keys[k], nats.WatchOptions{})
			if err != nil {
				return err
			}
			for synced := false; !synced; {
				u, err := one.Next(ctx)
				if err != nil {
					return fmt.Errorf("watch %d: %w", k, err)
				}
				synced = u.Kind == nats.Synced
			}
			received := update()
			w.readers.Go(func() {
				for u := range one.Updates() {
					received(u)
				}
			})
		}
		return nil
	})
}

// putAll changes all keys, and returns when each change was acknowledged.
func (w *keyWatches) putAll(ctx context.Context) (acked map[string]time.Time, err error) {
	acked = make(map[string]time.Time)
	for some := range slices.Chunk(w.keys, nats.MaxOperations) {
		var puts []nats.Operation
		for _, key := range some {
			puts = append(puts, nats.Operation{Key: key, Value: make([]byte, peerValueBytes)})
		}
		if _, err := w.clients[0].(watchcastClient).Batch(ctx, puts); err != nil {
			return nil, cmp.Or(context.Cause(ctx), err)
		}
		for _, key := range some {
			acked[key] = time.Now()
		}
	}
	return acked, nil
}

func (w *keyWatches) close() {
	hangUp(w.clients)
	w.readers.Wait()
}
