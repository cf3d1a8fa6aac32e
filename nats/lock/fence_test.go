package lock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestFencedWrites: while connections break and a leader goes, contenders write under a lock. Some are like paused
// programs: they do not renew the lock, ignore that it was lost, and write until the store refuses it. In the history of the key, the
// writes of two holders never mix.
func TestFencedWrites(t *testing.T) {
	t.Parallel()
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	nodes := nodetest.Cluster(t, 3, func(c *node.Config) { c.ElectionTimeout = time.Second })
	const contenders, ttl = 5, time.Second
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.NATSURL())
	}
	observer := clientOf(t, strings.Join(urls, ","))
	w, err := observer.Watch(t.Context(), "report", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()

	writing, stop := context.WithCancel(t.Context())
	defer stop()
	var writers atomic.Int32 // holders that have written
	var working sync.WaitGroup
	var faults []*faultnet.Link
	for i := range contenders {
		proxy := faultnet.NewLink(t, strings.TrimPrefix(urls[i%len(urls)], "nats://"))
		faults = append(faults, proxy)
		other := urls[(i+1)%len(urls)]
		conn := natstest.Dial(t, proxy.URL()+","+other, append(nats.ClientConn(), natsgo.DontRandomize(), natsgo.IgnoreDiscoveredServers())...)
		c, err := nats.NewClient(nats.ClientOptions{Conn: conn, Timeout: 2 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Close)
		working.Go(func() {
			for writing.Err() == nil {
				l, err := Acquire(writing, c, "jobs", ttl)
				if err != nil {
					continue // the connection may be broken just now
				}
				paused := l.revision%3 == 0
				if paused {
					l.end(nil) // no more renewals, as if the program did not run, but it does not release the lock
				}
				for n := 0; (n < 50 || paused) && writing.Err() == nil; n++ {
					value := fmt.Appendf(nil, "%d", *l.Held().IfRevision)
					if _, err := c.Batch(writing, []nats.Operation{{Key: "report", Value: value}, l.Held()}); errors.Is(err, nats.ErrConflict) {
						break
					} else if err == nil && n == 0 {
						writers.Add(1)
					}
					if paused {
						<-time.After(ttl / 50)
					}
				}
				l.Release()
			}
		})
	}
	working.Go(func() {
		for half := time.Now().Add(2 * time.Second); writing.Err() == nil; {
			p := faults[random.IntN(len(faults))]
			p.Refuse()
			select {
			case <-time.After(ttl/2 + time.Duration(random.Int64N(int64(2*ttl)))):
			case <-writing.Done():
			}
			p.Allow()
			if !half.IsZero() && time.Now().After(half) {
				half = time.Time{}
				for _, n := range nodes {
					if n.Leader() == n.ID() {
						n.Close()
						break
					}
				}
			}
		}
	})
	<-time.After(longtest.Pick(2*time.Second, 20*time.Second))
	ctx := natstest.Context(t)
	wait.Eventually(t, "several holders have written", func() bool { return writers.Load() > 1 }) // a busy machine takes longer
	stop()
	working.Wait()
	last, err := observer.Put(ctx, "report", []byte("end"))
	if err != nil {
		t.Fatal(err)
	}

	holder, holders, writes := uint64(0), 0, 0
	for revision := uint64(0); revision < last; {
		u, err := w.Next(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if u.Kind != nats.Changed || u.Event.Op != fanout.Put {
			continue
		}
		if revision = u.Event.Revision; revision == last {
			break
		}
		var by uint64
		if _, err := fmt.Sscan(string(u.Event.Value), &by); err != nil {
			t.Fatal(err)
		}
		if by < holder {
			t.Fatalf("at revision %d writes holder %d, after holder %d", revision, by, holder)
		}
		if writes++; by > holder {
			holder, holders = by, holders+1
		}
	}
	if holders < 2 {
		t.Errorf("%d holders have written", holders)
	}
	t.Logf("%d holders have made %d writes", holders, writes)
}
