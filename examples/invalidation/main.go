// Command invalidation caches database rows in memory, and drops a row when any process invalidates
// it. "Cache invalidation" in docs/guide/recipes.md explains the design and its limits.
//
//	watchcast node                       # in one terminal
//	go run -C examples ./invalidation    # in another
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/nats"
)

const prefix = "rows.product."

type slot = atomic.Pointer[string]

type cache struct {
	client  *nats.Client
	current atomic.Bool // false while invalidations may be missing
	mu      sync.Mutex
	slots   map[string]*slot
}

func openCache(ctx context.Context, client *nats.Client) (*cache, error) {
	c := &cache{client: client, slots: make(map[string]*slot)}
	w, err := c.watch(ctx)
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			if err == nil {
				err = c.follow(w)
			}
			if ctx.Err() != nil || errors.Is(err, nats.ErrClientClosed) {
				return
			}
			log.Print("the cache is off: ", err)
			time.Sleep(time.Second)
			w, err = c.watch(ctx)
		}
	}()
	return c, nil
}

// watch follows every change from now on. The default watch can skip short-lived keys.
func (c *cache) watch(ctx context.Context) (*nats.Watch, error) {
	list, err := c.client.List(ctx, prefix+">")
	if err != nil {
		return nil, err
	}
	list.Close() // only its position is needed
	return c.client.WatchFrom(ctx, prefix+">", list.Position(), nats.WatchOptions{})
}

// follow starts with an empty cache, and drops rows until the watch ends, as it does after a loss.
func (c *cache) follow(w *nats.Watch) error {
	c.clear()
	defer c.current.Store(false)
	var synced, stale bool
	for u := range w.Updates() {
		switch u.Kind {
		case nats.Changed:
			c.drop(u.Event.Key)
		case nats.Synced:
			synced = true
		case nats.Stale, nats.Fresh:
			stale = u.Kind == nats.Stale
		}
		c.current.Store(synced && !stale)
	}
	return w.Err()
}

func (c *cache) product(id string, query func(id string) (string, error)) (string, error) {
	s := c.slot(prefix + id)
	if row := s.Load(); row != nil {
		return *row, nil
	}
	row, err := query(id)
	if err == nil {
		s.Store(&row)
	}
	return row, err
}

func (c *cache) invalidate(ctx context.Context, id string) error {
	c.drop(prefix + id)
	_, err := c.client.Put(ctx, prefix+id, nil, nats.TTL(time.Minute))
	return err
}

func (c *cache) slot(key string) *slot {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.current.Load() {
		return new(slot)
	}
	if c.slots[key] == nil {
		for other := range c.slots { // evicts a random row if the cache is full
			if len(c.slots) < 10_000 {
				break
			}
			delete(c.slots, other)
		}
		c.slots[key] = new(slot)
	}
	return c.slots[key]
}

func (c *cache) drop(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.slots, key)
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.slots)
}

func main() {
	if err := run(context.Background(), "nats://127.0.0.1:4222", os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// run prints a row before and after it changes.
func run(ctx context.Context, url string, out io.Writer) error {
	client, err := nats.Dial(ctx, url)
	if err != nil {
		return err
	}
	defer client.Close()
	c, err := openCache(ctx, client)
	if err != nil {
		return err
	}

	database := make(map[string]string)
	query := func(id string) (string, error) { return database[id], nil }
	for _, color := range []string{"blue", "red"} {
		database["17"] = color
		if err := c.invalidate(ctx, "17"); err != nil {
			return err
		}
		row, err := c.product("17", query)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, row)
	}
	return nil
}
