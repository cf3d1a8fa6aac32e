package connection

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/dial"
)

// TestReplacedServersAreNoPartition checks that new addresses replace old ones, and that a real
// partition is still detected.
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

// TestPinnedServersAreReplaced checks that the pool does not grow in the rolling restarts that
// follow a partition, that it keeps an address of the application even if that is dead, and that
// the client still notices the next partition.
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
	conn := natstest.Dial(t, given, dial.Options()...)
	c, now := &Conn{nc: conn, o: Options{Logger: wait.Logger(t)}}, time.Now()
	join := func() {
		t.Helper()
		start()
		wait.Eventually(t, "the new server is discovered", func() bool {
			return conn.IsConnected() && slices.Contains(conn.Servers(), running[len(running)-1].ClientURL())
		})
		now = now.Add(rememberInterval)
		c.rememberServers(now)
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
	c.maybeLeave(partitioned, 0)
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
	c.maybeLeave(partitioned, 0)
	if pool := conn.Servers(); len(pool) < 4 || slices.Contains(pool, "nats://"+restored[0]) || !slices.Contains(pool, given) {
		t.Errorf("after the second partition the pool is %v, want %s and the last 3 servers", pool, given)
	}
}

// TestOnlyARealPartitionIsAWarning checks that the client always tries the missing servers, but
// warns only if they are running.
func TestOnlyARealPartitionIsAWarning(t *testing.T) {
	t.Parallel()
	for name, warnings := range map[string]int{"partitioned": 1, "stopped": 0} {
		t.Run(name, func(t *testing.T) {
			alone, _ := natstest.StartBroker(t)
			otherSide, _ := natstest.StartBroker(t)
			conn := natstest.Dial(t, alone.ClientURL(), dial.Options()...)
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			c, pool := &Conn{nc: conn, o: Options{Logger: logger}}, conn.ServerPool()
			for range 2 {
				link := faultnet.NewLink(t, otherSide.Addr().String())
				if name == "stopped" {
					link.Refuse()
				}
				pool = append(pool, nats.Server{URL: &url.URL{Scheme: "nats", Host: link.Addr()}})
			}
			c.servers.remember(time.Now(), func() []nats.Server { return pool })
			c.maybeLeave(partitioned, 0)
			wait.Eventually(t, "the client has reconnected", func() bool { return c.Number() > 1 && conn.IsConnected() })
			c.rememberServers(time.Now())
			c.rememberServers(time.Now())
			if got := strings.Count(log.String(), "level=WARN"); got != warnings {
				t.Errorf("got %d warnings, want %d: %s", got, warnings, &log)
			}
		})
	}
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

// TestRestoringKeepsTLSNames checks that IP addresses are not restored if their certificates are
// verified against a host name.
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

// TestNewRemembersServers: a client can be partitioned before any node has replied to it.
func TestNewRemembersServers(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := New(natstest.Dial(t, broker.ClientURL(), dial.Options()...), Options{})
	wait.Eventually(t, "the client remembers its server", func() bool {
		c.servers.mu.Lock()
		defer c.servers.mu.Unlock()
		return len(c.servers.byHost) == 1
	})
}
