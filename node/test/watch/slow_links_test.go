package watch_test

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestLargeValuesOverSlowLink: followers behind slow links store values that take more than two
// seconds to send. One of the followers is stopped during the writes.
func TestLargeValuesOverSlowLink(t *testing.T) {
	t.Parallel()
	const (
		values = 5
		rate   = 2 << 20 // bytes per second
	)
	nodes, links := clustertest.StartLinked(t, 3)
	_, others := clustertest.Split(t, nodes)
	value := bytes.Repeat([]byte("0123456789"), 100_000)
	putAll := func(key string) {
		var wg sync.WaitGroup
		for i := range values {
			wg.Go(func() { putAnywhere(t, nodes, fmt.Sprint(key, i), value) })
		}
		wg.Wait()
	}
	away := links[others[0].ID()]
	away.Refuse()
	putAll("away")
	for _, n := range others {
		links[n.ID()].Slow(rate, 0)
	}
	away.Allow()
	putAll("slow")
	last := putAnywhere(t, nodes, "small", nil)
	for _, n := range nodes {
		for i := range values {
			for _, key := range []string{"away", "slow"} {
				if e, err := n.Get(wait.Bounded(t), fmt.Sprint(key, i), node.Stale(last)); err != nil || !bytes.Equal(e.Value, value) {
					t.Errorf("%s has %d bytes of %s%d: %v", n.ID(), len(e.Value), key, i, err)
				}
			}
		}
	}
}

// putAnywhere writes to the current leader, which may change on a busy host.
func putAnywhere(t *testing.T, nodes []*node.Node, key string, value []byte) (revision uint64) {
	ctx := wait.Bounded(t)
	for ctx.Err() == nil {
		for _, n := range nodes {
			if n.Leader() != n.ID() {
				continue
			}
			if revision, err := n.Put(ctx, key, value); err == nil {
				return revision
			}
		}
		timing.Sleep(ctx, consensus.LeaderPoll)
	}
	t.Errorf("%s is not stored", key)
	return 0
}

// TestClientOverASlowLink: a request or reply may take longer than the client waits before it
// retries. The late reply still counts.
func TestClientOverASlowLink(t *testing.T) {
	t.Parallel()
	const size, rate = 300 << 10, 100 << 10 // takes 3 s; the longest delay before a retry is 2 s
	n := clustertest.StartReady(t, clustertest.Single(t))
	value := strings.Repeat("x", size)
	clustertest.Put(t, n, "a", value)
	var requests longtest.Subtests
	defer requests.Wait()
	for name, ask := range map[string]func(*nats.Client) (string, error){
		"get": func(c *nats.Client) (string, error) {
			e, err := c.Get(wait.Bounded(t), "a")
			return string(e.Value), err
		},
		"put": func(c *nats.Client) (string, error) {
			if _, err := c.Put(wait.Bounded(t), "b", []byte(value)); err != nil {
				return "", err
			}
			e, err := n.Get(wait.Bounded(t), "b")
			return string(e.Value), err
		},
		"list": func(c *nats.Client) (got string, err error) {
			l, err := c.List(wait.Bounded(t), "a")
			if err != nil {
				return "", err
			}
			for e, err := range l.All() {
				if err != nil {
					return "", err
				}
				got = string(e.Value)
			}
			return got, nil
		},
	} {
		requests.Run(t, name, func(t *testing.T) {
			k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
			c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
			k.Slow(rate, rate)
			if got, err := ask(c); err != nil || got != value {
				t.Errorf("%d bytes, %v; want %d", len(got), err, len(value))
			}
		})
	}
}

// TestClientWatchOverASlowLink: a long list delays the leader's beacons on a slow link. The client
// does not keep replacing the connection for that.
func TestClientWatchOverASlowLink(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	for i := range 60 {
		clustertest.Put(t, n, fmt.Sprint(i), strings.Repeat("x", 10<<10))
	}
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
	k.Slow(0, 100<<10) // takes 6 s
	m := clustertest.MirrorOf(t, c, ">", nats.WatchOptions{})
	m.Equals("over a slow link", clustertest.KeysOf(t, n, ">"))
}

// TestClientWatchOfLargeValues: a watch over a slow link receives values that take longer than the
// timeout for the server's reply.
func TestClientWatchOfLargeValues(t *testing.T) {
	t.Parallel()
	type load struct{ values, size, rate int }
	loads := map[string]load{"one": {1, 400 << 10, 70 << 10}} // takes 6 s; without progress the client reconnects after 4 s
	if longtest.On() {
		loads["one after another"] = load{2, 700 << 10, 100 << 10} // 7 s each
		loads["short ones, slowly"] = load{60, 10 << 10, 30 << 10} // 20 s until the client hears from the server again
	}
	var cases longtest.Subtests
	defer cases.Wait()
	for name, o := range loads {
		cases.Run(t, name, func(t *testing.T) {
			n := clustertest.StartReady(t, clustertest.Single(t))
			for i := range o.values {
				clustertest.Put(t, n, fmt.Sprint(i), strings.Repeat("x", o.size))
			}
			k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
			c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
			k.Slow(0, o.rate)
			m := clustertest.MirrorOf(t, c, ">", nats.WatchOptions{})
			m.Equals("over a slow link", clustertest.KeysOf(t, n, ">"))
		})
	}
}

// TestClientSendsLargeValueOnce: the client does not retry a request that it is still sending.
func TestClientSendsLargeValueOnce(t *testing.T) {
	t.Parallel()
	const size, rate = 600 << 10, 100 << 10 // takes 6 s
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), faultnet.Recording)
	conn := clustertest.LinkConn(t, k)
	c := clustertest.ClientOn(t, conn)
	k.Slow(rate, rate)
	if _, err := c.Put(wait.Bounded(t), "a", bytes.Repeat([]byte("x"), size)); err != nil {
		t.Fatal(err)
	}
	// On a busy host the node may reply so late that the client retries once.
	if out := conn.Stats().OutBytes; out > size*5/2 {
		t.Errorf("sent %d bytes for a value of %d, want at most one retry", out, size)
	}
	if conn.Stats().Reconnects > 0 {
		t.Errorf("the client reconnected")
	}
}

// TestManyWatchesOverASlowLink: many watches of one client request long lists simultaneously over a
// slow link. The server must not disconnect the client for its backlog, because all watches would
// then request their lists again.
func TestManyWatchesOverASlowLink(t *testing.T) {
	t.Parallel()
	// 38 MiB in total, which takes 2.4 s. A client is disconnected if its backlog exceeds 32 MiB,
	// or 16 MiB for a second.
	const watches, size, rate = 60, 650 << 10, 16 << 20
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	revision := clustertest.Put(t, n, "k", strings.Repeat("x", size))
	// Otherwise the client could receive the event, too, once for each watch.
	wait.Eventually(t, "the change is published", func() bool { return n.Status().Publish.Confirmed >= revision })
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
	k.Slow(0, rate)
	ctx := wait.Bounded(t)
	// Start the watches concurrently. Otherwise each would start only when the lists of the earlier
	// ones have arrived.
	var all sync.WaitGroup
	for range watches {
		all.Go(func() {
			w, err := c.Watch(ctx, ">", nats.WatchOptions{})
			for u := (nats.Update{}); err == nil && u.Kind != nats.Synced; {
				u, err = w.Next(ctx)
			}
			if err != nil {
				t.Errorf("a watch did not receive its list: %v", err)
			}
		})
	}
	all.Wait()
	if cut := clustertest.Inside(n).Broker.SlowClients(); cut > 0 {
		t.Errorf("the client was disconnected as slow %d times, want never", cut)
	}
}

// TestSlowLinkStaysConnected: a client on a slow link has time to receive its events as long as its
// backlog is below the limit.
func TestSlowLinkStaysConnected(t *testing.T) {
	t.Parallel()
	const events, size, rate = 10, 1000 << 10, 2 << 20 // takes 5 s, of which the kernel's buffers hide 2 s
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	slow := clustertest.Subscribe(t, clustertest.Connect(t, k.URL()), ">")
	k.Slow(0, rate)
	value := string(make([]byte, size))
	var last uint64
	for range events {
		last = clustertest.Put(t, n, "k", value)
	}
	slow.Seen(last)
	if cut := clustertest.Inside(n).Broker.SlowClients(); cut > 0 {
		t.Errorf("the client was disconnected as slow %d times, want never", cut)
	}
}
