package broker_test

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// brokerCluster starts an in-process cluster of three external NATS servers. again restarts one of
// them on the same addresses.
func brokerCluster(t *testing.T) (brokers []*server.Server, again func(i int)) {
	t.Helper()
	const size = 3
	var clients, routes []*net.TCPAddr
	for range size {
		for _, addrs := range []*[]*net.TCPAddr{&clients, &routes} {
			addr, err := net.ResolveTCPAddr("tcp", freeport.Address(t))
			if err != nil {
				t.Fatal(err)
			}
			*addrs = append(*addrs, addr)
		}
	}
	brokers = make([]*server.Server, size)
	again = func(i int) {
		t.Helper()
		brokers[i] = oneBroker(t, 0, func(o *server.Options) {
			o.ServerName = "b" + strconv.Itoa(i)
			o.Host, o.Port = clients[i].IP.String(), clients[i].Port
			o.LameDuckDuration, o.LameDuckGracePeriod = 2*time.Second, 100*time.Millisecond
			o.Cluster = server.ClusterOpts{Name: "brokers", Host: routes[i].IP.String(), Port: routes[i].Port}
			for j, r := range routes {
				if j != i {
					o.Routes = append(o.Routes, &url.URL{Scheme: "nats-route", Host: r.String()})
				}
			}
		})
	}
	for i := range brokers {
		again(i)
	}
	return brokers, again
}

// TestRollingRestartOfExternalNATS: the external servers restart one at a time, as in an upgrade.
// In lame duck mode, each first disconnects its clients, including the node. No write is lost or
// applied twice. Watches end up with everything, and a raw watch reports each loss.
func TestRollingRestartOfExternalNATS(t *testing.T) {
	t.Parallel()
	brokers, again := brokerCluster(t)
	var urls []string
	for _, b := range brokers {
		urls = append(urls, b.ClientURL())
	}
	from := func(i int) string { return strings.Join(slices.Concat(urls[i:], urls[:i]), ",") }
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", from(0)
	n := clustertest.StartReady(t, config)
	var healing, raw []*clustertest.Mirror
	for i := range brokers {
		healing = append(healing, clustertest.MirrorOf(t, clustertest.NewClient(t, from(i)), ">", nats.WatchOptions{}))
		raw = append(raw, clustertest.MirrorOf(t, clustertest.NewClient(t, from(i)), ">", nats.WatchOptions{Raw: true}))
	}

	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	for i := range brokers {
		c := clustertest.NewClient(t, from(i))
		writers.Go(func() { // each writer has its own key
			key, at := fmt.Sprintf("k.%d", i), uint64(0)
			for count := 0; ctx.Err() == nil; count++ {
				revision, err := c.CompareAndSet(context.Background(), key, at, fmt.Append(nil, count))
				if err != nil {
					t.Errorf("write %d to %s at revision %d: %v", count, key, at, err)
					return
				}
				at = revision
				timing.Sleep(ctx, 2*time.Millisecond) // leaves CPU time for other tests
			}
		})
	}
	for i := range brokers {
		brokers[i].LameDuckShutdown()
		again(i)
		wait.Eventually(t, "all NATS servers are connected", func() bool {
			for _, b := range brokers {
				if b.NumRemotes() < len(brokers)-1 {
					return false
				}
			}
			return true
		})
	}
	cancel()
	writers.Wait()
	for key := range clustertest.KeysOf(t, n, ">") {
		clustertest.Put(t, n, key, "last")
	}
	want := clustertest.KeysOf(t, n, ">")
	for _, m := range healing {
		m.Equals("after the last NATS server restarted", want)
	}
	for _, m := range raw {
		wait.Eventually(t, "a raw watch delivers the last change of each key or reports its loss", func() bool {
			for key, value := range want {
				if !m.GaveOrLost(key, value) {
					return false
				}
			}
			return true
		})
		m.Chained()
	}
}
