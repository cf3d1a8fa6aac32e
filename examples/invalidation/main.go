// Command invalidation caches database rows in memory, and drops a row when any process invalidates
// it. "Cache invalidation" in docs/recipes.md explains the design and its limits.
//
//	watchcast node                       # in one terminal
//	go run -C examples ./invalidation    # in another
package main

import (
	"context"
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
	client *nats.Client
	mu     sync.Mutex
	slots  map[string]*slot // nil while invalidations may be missing
}

func openCache(ctx context.Context, client *nats.Client) (*cache, error) {
	w, err := client.Watch(ctx, prefix+">", nats.WatchOptions{})
	if err != nil {
		return nil, err
	}
	c := &cache{client: client}
	go func() {
		for u := range w.Updates() {
			switch u.Kind {
			case nats.Changed:
				c.drop(u.Event.Key)
			case nats.Stale:
				c.replace(nil)
			case nats.Synced, nats.Fresh:
				c.replace(make(map[string]*slot))
			}
		}
		c.replace(nil)
		log.Print("the cache is off: ", w.Err())
	}()
	return c, nil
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
	if c.slots == nil {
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

func (c *cache) replace(slots map[string]*slot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.slots = slots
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
