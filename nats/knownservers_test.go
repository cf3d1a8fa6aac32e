package nats

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/dial"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

// TestReplacedServersAreNoPartition checks that new addresses replace old ones, and that a real partition is still detected.
func TestReplacedServersAreNoPartition(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, history, now, want string }{
		{"rolling restart", "a b c, b c, b c A, c A, c A B", "A B", ""},
		{"quicker than the copies", "a b c", "A B", ""},
		{"all together", "a b c, A B, A B C", "A B", ""},
		{"five nodes", "a b c d e, A B C d e, A B C D e", "A B C D", ""},
		{"partition after a rolling restart", "a b c, b c A, c A B, A B C", "A", "B C"},
		{"partition after scaling up", "a b c, a b c d e", "a b", "c d e"},
		{"a replacement is partitioned", "a b c", "A", "a b c"},
	} {
		var k knownServers
		at := time.Now()
		for hosts := range strings.SplitSeq(test.history, ",") {
			at = at.Add(rememberInterval)
			k.remember(at, func() []nats.Server { return poolOf("service " + hosts) })
		}
		var got []string
		for _, u := range k.beyondPartition(poolOf("service "+test.now), len(poolOf(test.now))) {
			got = append(got, u.Host)
		}
		if slices.Sort(got); strings.Join(got, " ") != test.want {
			t.Errorf("%s: restores %q, want %q", test.name, got, test.want)
		}
	}
}

// TestPinnedServersAreReplaced checks that the pool does not grow in the rolling restarts that follow a partition, that it
// keeps an address of the application even if that is dead, and that the client still notices the next partition.
func TestPinnedServersAreReplaced(t *testing.T) {
	t.Parallel()
	var running []*server.Server
	start := func() {
		s, _ := natstest.StartBroker(t, func(o *server.Options) {
			o.Cluster = server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: -1}
			for _, peer := range running {
				o.Routes = append(o.Routes, server.RoutesFromStr("nats://"+peer.ClusterAddr().String())...)
			}
		})
		running = append(running, s)
	}
	start()
	given := running[0].ClientURL()
	conn := natstest.Dial(t, given, ClientConn()...)
	c, now := &Client{o: ClientOptions{Conn: conn, Logger: wait.Logger(t)}}, time.Now()
	join := func() {
		t.Helper()
		start()
		wait.Eventually(t, "the new server is discovered", func() bool {
			return conn.IsConnected() && slices.Contains(conn.Servers(), running[len(running)-1].ClientURL())
		})
		now = now.Add(rememberInterval)
		c.rememberServersAt(now)
	}
	stop := func(i int) {
		t.Helper()
		id := running[i].ID()
		running[i].Shutdown()
		running = slices.Delete(running, i, i+1)
		wait.Eventually(t, "the client is connected", func() bool { return !slices.Contains([]string{"", id}, conn.ConnectedServerId()) })
	}
	join()
	join()
	restored := []string{running[1].Addr().String(), running[2].Addr().String()}
	stop(1)
	stop(1)
	wait.Eventually(t, "the other servers are dropped", func() bool { return len(conn.Servers()) == 1 })
	c.leavePartition()
	if pool := conn.Servers(); len(pool) != 3 {
		t.Fatalf("after a partition the pool is %v, want 3 servers", pool)
	}
	join()
	join()
	for range 9 {
		stop(0)
		join()
	}
	wait.Eventually(t, "the client knows the running servers", func() bool { return len(conn.DiscoveredServers()) == 3 })
	if pool := conn.Servers(); len(pool) != 6 || !slices.Contains(pool, given) {
		t.Errorf("the pool is %v, want %s, the 2 restored addresses and 3 discovered ones", pool, given)
	}
	dialer := dial.DialerOf(&conn.Opts)
	for _, address := range restored {
		wait.Eventually(t, "the dialer skips "+address, func() bool {
			conn.Flush() // so that the next dial counts as the first after a lost connection
			other, err := dialer.Dial("tcp", address)
			if err == nil {
				other.Close()
			}
			return strings.Contains(fmt.Sprint(err), "skipped")
		})
	}

	current := conn.ConnectedServerId()
	for range 2 {
		stop(slices.IndexFunc(running, func(s *server.Server) bool { return s.ID() != current }))
	}
	wait.Eventually(t, "the other servers are dropped again", func() bool { return len(conn.DiscoveredServers()) == 1 })
	c.leavePartition()
	if pool := conn.Servers(); len(pool) < 4 || slices.Contains(pool, "nats://"+restored[0]) || !slices.Contains(pool, given) {
		t.Errorf("after the second partition the pool is %v, want %s and the last 3 servers", pool, given)
	}
}

// TestOnlyARealPartitionIsAWarning checks that the client always tries the missing servers, but warns only if they are running.
func TestOnlyARealPartitionIsAWarning(t *testing.T) {
	t.Parallel()
	for name, warnings := range map[string]int{"partitioned": 1, "stopped": 0} {
		t.Run(name, func(t *testing.T) {
			alone, _ := natstest.StartBroker(t)
			otherSide, _ := natstest.StartBroker(t)
			conn := natstest.Dial(t, alone.ClientURL(), ClientConn()...)
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			c, pool := &Client{o: ClientOptions{Conn: conn, Logger: logger}}, conn.ServerPool()
			for range 2 {
				link := faultnet.NewLink(t, otherSide.Addr().String())
				if name == "stopped" {
					link.Refuse()
				}
				pool = append(pool, nats.Server{URL: &url.URL{Scheme: "nats", Host: link.Addr()}})
			}
			c.servers.remember(time.Now(), func() []nats.Server { return pool })
			c.leavePartition()
			wait.Eventually(t, "the client has reconnected", func() bool { return c.connection() > 1 && conn.IsConnected() })
			c.rememberServers()
			c.rememberServers()
			if got := strings.Count(log.String(), "level=WARN"); got != warnings {
				t.Errorf("got %d warnings, want %d: %s", got, warnings, &log)
			}
		})
	}
}

// TestReconnectDoesNotWaitForDNS checks that a client moves to a server whose name it has never dialed, while DNS is silent.
func TestReconnectDoesNotWaitForDNS(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	first, second := faultnet.NewLink(t, k.Broker.Addr().String()), faultnet.NewLink(t, k.Broker.Addr().String())
	var silent atomic.Bool
	var answered sync.Map
	resolver := func(o *nats.Options) error {
		dial.DialerOf(o).Names.Query = func(_ context.Context, host string, _ bool) ([]string, error) {
			if silent.Load() {
				<-t.Context().Done()
				return nil, t.Context().Err()
			}
			answered.Store(host, true)
			return []string{"127.0.0.1"}, nil
		}
		return nil
	}
	_, port, _ := net.SplitHostPort(second.Addr())
	urls := fmt.Sprintf("%s,localhost:%s", first.URL(), port)
	c, err := Dial(k.Ctx, urls, resolver, nats.DontRandomize(), nats.IgnoreDiscoveredServers())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	wait.Eventually(t, "the client looks up the other server", func() bool { _, ok := answered.Load("localhost"); return ok })
	silent.Store(true)
	first.Refuse()
	if _, err := c.Put(k.Ctx, "k", nil); err != nil || !c.o.Conn.Opts.SkipHostLookup {
		t.Errorf("Put = %v, and SkipHostLookup = %v; want nil and true", err, c.o.Conn.Opts.SkipHostLookup)
	}
}

// TestCustomDialerGetsIPAddresses checks that nats.go still resolves names for a dialer of the application.
func TestCustomDialerGetsIPAddresses(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c, err := Dial(natstest.Context(t), broker.ClientURL(), nats.SetCustomDialer(new(net.Dialer)))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if c.o.Conn.Opts.SkipHostLookup {
		t.Error("SkipHostLookup is set for the application's dialer")
	}
}
