package nats

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/certs"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/congestion"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestWriterLeavesVanishedHost checks that a client that only writes moves to another server if the host of its
// server vanishes, and that the write is applied once. The pings of nats.go are off, so only a probe can notice.
func TestWriterLeavesVanishedHost(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	proxies := make(map[string]*faultnet.Link)
	var urls string
	for range 2 {
		p := faultnet.NewLink(t, k.Broker.Addr().String())
		proxies[p.URL()], urls = p, urls+","+p.URL()
	}
	conn := natstest.Dial(t, urls[1:], append(ClientConn(), nats.IgnoreDiscoveredServers(), nats.PingInterval(time.Hour))...)
	c := clientOn(t, conn)
	put := func() {
		t.Helper()
		if _, err := c.Put(k.Ctx, "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
	}
	put()
	vanished := proxies[conn.ConnectedUrl()]
	vanished.Stall(faultnet.ToServer)
	vanished.Stall(faultnet.ToClient)
	put()
	if noticed := firstAttemptTimeout + congestion.MinPingTimeout; noticed > 3*time.Second {
		t.Errorf("a client waits %v for a vanished host, want 3s at most", noticed)
	}
	if n := len(k.Backend.Writes()); n != 2 {
		t.Errorf("the node applied %d writes, want 2", n)
	}
	vanished.Cut()
}

// frozenClient returns a client with two addresses for the same server, and a function that freezes the one in use.
func frozenClient(t *testing.T, target string) (c *Client, freeze func()) {
	t.Helper()
	first, second := faultnet.NewLink(t, target), faultnet.NewLink(t, target)
	options := append(ClientConn(), nats.DontRandomize(), nats.IgnoreDiscoveredServers(), nats.PingInterval(time.Hour))
	return clientOn(t, natstest.Dial(t, first.URL()+","+second.URL(), options...)), func() {
		first.Stall(faultnet.ToServer)
		first.Stall(faultnet.ToClient)
	}
}

// TestBlockedLoggerDoesNotStopRetries: requests are still retried while the reason for a reconnect waits for the logger.
func TestBlockedLoggerDoesNotStopRetries(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	node := natstest.Dial(t, broker.ClientURL())
	var requests atomic.Int64
	if _, err := node.Subscribe("kv.put.a", func(m *nats.Msg) {
		if requests.Add(1) > 1 {
			m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"1"}}})
		}
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, node)
	logging := make(chan struct{}, 1)
	logger := slog.New(slog.NewTextHandler(writerFunc(func() {
		logging <- struct{}{}
		<-t.Context().Done()
	}), nil))
	c, err := NewClient(ClientOptions{Conn: natstest.Dial(t, broker.ClientURL(), ClientConn()...), Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	go c.reconnect(slog.LevelWarn, "a reason", func() bool { return true })
	natstest.Receive(t, ctx, "the client logs the reason", logging)
	if _, err := c.Put(ctx, "a", nil); err != nil {
		t.Errorf("a put that needs a retry failed: %v", err)
	}
}

// TestShortDeadlinesLeaveFrozenServer checks that a client moves even if each request ends before a probe does.
func TestShortDeadlinesLeaveFrozenServer(t *testing.T) {
	t.Parallel()
	for _, timeout := range []time.Duration{firstAttemptTimeout / 2, congestion.MinPingTimeout / 2} {
		t.Run(timeout.String(), func(t *testing.T) {
			t.Parallel()
			k := kvtest.Start(t, kvtest.NewBackend())
			c, freeze := frozenClient(t, k.Broker.Addr().String())
			freeze()
			wait.Eventually(t, "a put succeeds", func() bool {
				ctx, cancel := context.WithTimeout(k.Ctx, timeout)
				defer cancel()
				return errorOf(c.Put(ctx, "k", nil)) == nil
			})
		})
	}
}

// TestFirstRequestLeavesFrozenServer checks that the permission check before the first request detects a frozen server.
func TestFirstRequestLeavesFrozenServer(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	c, freeze := frozenClient(t, k.Broker.Addr().String())
	freeze()
	if _, err := c.Put(k.Ctx, "k", nil); err != nil {
		t.Error(err)
	}
}

// TestHoldLeavesFrozenServer checks that Hold continues to renew its key through another server.
func TestHoldLeavesFrozenServer(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	c, freeze := frozenClient(t, broker.Addr().String())
	node, renewals := natstest.Dial(t, broker.ClientURL()), make(chan uint64, 1<<10)
	if _, err := node.Subscribe("kv.>", func(m *nats.Msg) {
		m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}})
		if m.Subject == "kv.renew.a" {
			renewals <- c.connection()
		}
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, node)
	go c.Hold(ctx, "a", nil, 2*time.Second) // Close waits for it
	frozen := natstest.Receive(t, ctx, "the first renewal", renewals)
	freeze()
	for natstest.Receive(t, ctx, "a renewal on another connection", renewals) == frozen {
	}
}

// partitionedClient returns a client that was given one of three clustered servers, and a function that leaves this server
// on its own. The addresses that the other two advertise lead to k, which stands for the majority.
func partitionedClient(t *testing.T, k *kvtest.KV) (c *Client, partition func()) {
	t.Helper()
	clustered := func(o *server.Options) { o.Cluster = server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: -1} }
	given, _ := natstest.StartBroker(t, clustered)
	var others []*server.Server
	for range 2 {
		other, _ := natstest.StartBroker(t, clustered, func(o *server.Options) {
			o.Routes = server.RoutesFromStr("nats://" + given.ClusterAddr().String())
			o.ClientAdvertise = strings.TrimPrefix(faultnet.NewLink(t, k.Broker.Addr().String()).URL(), "nats://")
		})
		others = append(others, other)
	}
	conn := natstest.Dial(t, given.ClientURL(), ClientConn()...)
	wait.Eventually(t, "the other servers are discovered", func() bool { return len(conn.DiscoveredServers()) == 2 })
	c = clientOn(t, conn)
	wait.Eventually(t, "the client remembers them", func() bool {
		c.servers.mu.Lock()
		defer c.servers.mu.Unlock()
		return len(c.servers.byHost) == 3
	})
	return c, func() {
		for _, other := range others {
			other.Shutdown()
		}
	}
}

// TestClientLeavesPartitionedServer checks that a client moves to a discovered server which its own no longer advertises.
func TestClientLeavesPartitionedServer(t *testing.T) {
	t.Parallel()
	t.Run("request", func(t *testing.T) {
		k := kvtest.Start(t, kvtest.NewBackend())
		c, partition := partitionedClient(t, k)
		partition()
		if _, err := c.Put(k.Ctx, "k", nil); err != nil {
			t.Error(err)
		}
	})
	t.Run("no beacons", func(t *testing.T) {
		k := kvtest.Start(t, kvtest.NewBackend())
		c, partition := partitionedClient(t, k)
		if err := c.startMonitor(); err != nil { // as a watch does, but without its requests
			t.Fatal(err)
		}
		partition()
		wait.Eventually(t, "the client moves", func() bool { return c.o.Conn.ConnectedServerId() == k.Broker.ID() })
	})
}

func poolOf(hosts string) (pool []nats.Server) {
	for host := range strings.FieldsSeq(hosts) {
		pool = append(pool, nats.Server{URL: &url.URL{Scheme: "nats", Host: host}})
	}
	return pool
}

// TestOnlyAPartitionRestoresServers checks that failed and removed servers cause no reconnect.
func TestOnlyAPartitionRestoresServers(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, before, after string // the first server was given, and the others were discovered
		working             time.Duration
		want                int
	}{
		{"alone of three", "a b c", "a", 0, 2},
		{"alone, but the old leader still replies", "a b c", "a", 2 * time.Second, 2},
		{"given by name", "name a b c", "name a", 0, 2},
		{"two of five", "a b c d e", "a b", 0, 3},
		{"one of three failed", "a b c", "a b", 0, 0},
		{"two of five failed", "a b c d e", "a b c", 0, 0},
		{"removed long ago", "a b c", "a", 2 * forgetAfter, 0},
	} {
		var k knownServers
		start, after := time.Now(), poolOf(test.after)
		k.remember(start, func() []nats.Server { return poolOf(test.before) })
		for d := time.Second; d <= test.working; d += time.Second {
			k.remember(start.Add(d), func() []nats.Server { return after })
		}
		if got := k.beyondPartition(after, len(after)-1); len(got) != test.want {
			t.Errorf("%s: restores %v, want %d servers", test.name, got, test.want)
		}
	}
}

// TestDiscoveredServersKeepTheTLSName checks that a client verifies advertised IP addresses against the host name that it
// was given, also those that it learns from a server that it has itself discovered.
func TestDiscoveredServersKeepTheTLSName(t *testing.T) {
	t.Parallel()
	ca, err := certs.OpenAuthority(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue("n", "localhost") // not valid for 127.0.0.1
	if err != nil {
		t.Fatal(err)
	}
	start := func(route *server.Server) *server.Server {
		s, _ := natstest.StartBroker(t, func(o *server.Options) {
			o.TLSConfig, o.TLSTimeout = &tls.Config{Certificates: []tls.Certificate{cert}}, natstest.Timeout.Seconds()
			o.Cluster = server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: -1}
			if route != nil {
				o.Routes = server.RoutesFromStr("nats://" + route.ClusterAddr().String())
			}
		})
		return s
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	current := start(nil)
	given := strings.Replace(current.Addr().String(), "127.0.0.1", "tls://localhost", 1)
	conn := natstest.Dial(t, given, append(ClientConn(), nats.Secure(&tls.Config{RootCAs: roots}))...)
	for range 2 {
		next := start(current)
		wait.Eventually(t, "the next server is discovered", func() bool {
			return slices.ContainsFunc(conn.ServerPool(), func(s nats.Server) bool { return s.URL.Host == next.Addr().String() })
		})
		current.Shutdown()
		wait.Eventually(t, "the client connects to it", func() bool { return conn.ConnectedServerId() == next.ID() })
		current = next
	}
}

// TestRestoringKeepsTLSNames checks that IP addresses are not restored if their certificates are verified against a host name.
func TestRestoringKeepsTLSNames(t *testing.T) {
	t.Parallel()
	ip, name := []*url.URL{{Host: "192.0.2.1:4222"}}, []*url.URL{{Host: "n2.example:4222"}}
	byName := tls.ConnectionState{ServerName: "n1.example"}
	if !losesTLSName(byName, nil, ip) {
		t.Error("an IP address discovered through a host name is restored")
	}
	if losesTLSName(byName, nil, name) || losesTLSName(tls.ConnectionState{}, nil, ip) || losesTLSName(byName, &tls.Config{ServerName: "all"}, ip) {
		t.Error("an address is not restored although its name stays the same")
	}
}
