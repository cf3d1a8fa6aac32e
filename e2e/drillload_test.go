//go:build docker

package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
)

// load continuously writes new keys, and watches them.
type load struct {
	t      *testing.T
	client *nats.Client
	stop   context.CancelFunc // ends the writers
	done   sync.WaitGroup     // of the writers

	mu    sync.Mutex
	acked map[string]string // key to value
	seen  map[string]string // by the watch
	last  time.Time         // of the last acknowledged write
	pause time.Duration     // longest time without one
}

// startLoad starts the load on all nodes.
func (c *drill) startLoad() *load {
	c.t.Helper()
	urls := c.nats("n1") + "," + c.nats("n2") + "," + c.nats("n3") // clients learn of the others from these
	client, err := nats.Dial(c.t.Context(), urls, natsgo.UserInfo("admin", "drill"))
	if err != nil {
		c.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	l := &load{t: c.t, client: client, stop: stop, acked: make(map[string]string), seen: make(map[string]string), last: time.Now()}
	c.t.Cleanup(client.Close)
	c.t.Cleanup(l.end)
	w, err := client.Watch(c.t.Context(), ">", nats.WatchOptions{})
	if err != nil {
		c.t.Fatal(err)
	}
	go func() {
		for u := range w.Updates() {
			if u.Kind == nats.Changed {
				l.mu.Lock()
				l.seen[u.Event.Key] = string(u.Event.Value)
				l.mu.Unlock()
			}
		}
	}()
	for writer := range 2 {
		l.done.Go(func() {
			pace := time.NewTicker(20 * time.Millisecond)
			defer pace.Stop()
			for i := 0; ctx.Err() == nil; i++ {
				l.put(fmt.Sprintf("load.%d.%d", writer, i), fmt.Sprint(i))
				<-pace.C
			}
		})
	}
	return l
}

// put writes a key, and notes when that was acknowledged.
func (l *load) put(key, value string) {
	_, err := l.client.Put(context.Background(), key, []byte(value))
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.t.Errorf("put %s: %v", key, err)
		return
	}
	l.acked[key] = value
	now := time.Now()
	l.pause, l.last = max(l.pause, now.Sub(l.last)), now
}

func (l *load) longestPause() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pause
}

// goesOn waits until n more writes were acknowledged.
func (l *load) goesOn(n int) {
	l.t.Helper()
	count := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.acked)
	}
	target := count() + n
	eventually(l.t, "writes go on", func() bool { return count() >= target })
}

// end stops the writes. The watch keeps running.
func (l *load) end() {
	l.stop()
	l.done.Wait()
}

// nothingLost compares the acknowledged writes with the keys of the cluster, and with what the
// watch has seen.
func (l *load) nothingLost() {
	l.t.Helper()
	held := make(map[string]string)
	list, err := l.client.List(l.t.Context(), ">")
	if err != nil {
		l.t.Fatal(err)
	}
	for e, err := range list.All() {
		if err != nil {
			l.t.Fatal(err)
		}
		held[e.Key] = string(e.Value)
	}
	for key, want := range l.acked {
		if held[key] != want {
			l.t.Errorf("%s is %q; want %q", key, held[key], want)
		}
		eventually(l.t, fmt.Sprintf("the watch has seen %s as %q", key, want), func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			return l.seen[key] == want
		})
	}
	l.t.Logf("%d writes", len(l.acked))
}
