package broker_test

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// reloadable starts an in-process external NATS server whose configuration can be reloaded.
func reloadable(t *testing.T, conf string) (addr string, reload func(conf string)) {
	t.Helper()
	addr = freeport.Address(t)
	listen := fmt.Sprintf("listen: %q\n", addr)
	file := clustertest.NATSConfigFile(t, listen+conf)
	o, err := server.ProcessConfigFile(file)
	if err != nil {
		t.Fatal(err)
	}
	s, _ := natstest.Serve(t, o)
	return addr, func(conf string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(listen+conf), 0o600); err != nil {
			t.Fatal(err)
		}
		o, err := server.ProcessConfigFile(file)
		if err != nil {
			t.Fatal(err)
		}
		natstest.AllowSlowLogins(o)
		if err := s.ReloadOptions(o); err != nil {
			t.Fatal(err)
		}
	}
}

// TestReloadedPermissions: when a server reloads its configuration, it may cancel the node's
// subscriptions, and does not restore them later. The node reports that it receives no requests and
// is not ready. It serves again as soon as the server permits it.
func TestReloadedPermissions(t *testing.T) {
	t.Parallel()
	users := func(service string) string {
		return `authorization { users: [
			{user: service, password: s, permissions: {subscribe: [` + service + `]}}
			{user: publisher, password: s}
			{user: client, password: s}
		] }`
	}
	const all = `"kv.>", "_watch.>", "$SRV.>"`
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct{ name, allowed, lost, reason string }{
		{"requests", `"other.>", "_watch.>", "$SRV.>"`, "kv.put.k", "subscription to kv."},
		{"beacons", `"kv.>", "$SRV.>"`, "", "subscription to _watch."},
		{"deletes", `"kv.put.>", "kv.get.>", "kv.stale.>", "_watch.>", "$SRV.>"`, "kv.delete.k", "subscription to kv.delete.>"},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			addr, reload := reloadable(t, users(all))
			log := &clustertest.Log{}
			config := clustertest.Single(t)
			config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:s@"+addr, "nats://publisher:s@"+addr
			config.Logger = slog.New(slog.NewTextHandler(log, nil))
			n := clustertest.StartReady(t, config)
			conn := clustertest.Connect(t, "nats://client:s@"+addr)
			answered := func(subject string) func() bool {
				return func() bool {
					_, err := conn.Request(subject, []byte(`[{"op":"put","key":"k","value":"v"}]`), time.Second)
					return err == nil
				}
			}
			said := func(text string) func() bool {
				before := len(log.Lines(text))
				return func() bool { return len(log.Lines(text)) > before }
			}
			complained, relieved := said("cannot serve: the NATS server at"), said("allows the node's subscriptions again")
			reload(users(c.allowed))
			wait.Eventually(t, "the node is not ready", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), c.reason) })
			wait.Eventually(t, "the node logs the denied permission", complained)
			if c.lost != "" && answered(c.lost)() {
				t.Errorf("%s is served although its permission was removed", c.lost)
			}
			reload(users(all))
			wait.Eventually(t, "the node is ready", func() bool { return clustertest.Inside(n).Unready() == "" })
			wait.Eventually(t, "the node logs its recovery", relieved)
			for _, subject := range []string{"kv.put.k", "kv.get.k", "kv.batch", "kv.stale.get.k", "kv.delete.k", "$SRV.PING.watchcast"} {
				wait.Eventually(t, subject+" is answered", answered(subject))
			}
		})
	}
}

// TestNodeLeavesRejectingServer: if one of several servers does not let the node receive requests,
// the node connects to another.
func TestNodeLeavesRejectingServer(t *testing.T) {
	t.Parallel()
	users := func(service string) string {
		return `authorization { users: [ {user: service, password: s, permissions: {subscribe: [` + service + `]}}, {user: publisher, password: s} ] }`
	}
	const all = `"kv.>", "_watch.>", "$SRV.>"`
	reloads := make(map[string]func(string))
	var urls []string
	for range 2 {
		addr, reload := reloadable(t, users(all))
		reloads[addr], urls = reload, append(urls, "nats://service:s@"+addr)
	}
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", strings.Join(urls, ",")
	config.NATSPublisherURL = strings.ReplaceAll(config.NATSURL, "service", "publisher")
	n := clustertest.StartReady(t, config)
	first := clustertest.Inside(n).Broker.Service.ConnectedAddr()
	reloads[first](users(`"_watch.>"`))
	wait.Eventually(t, "the node connects to the other NATS server", func() bool {
		at := clustertest.Inside(n).Broker.Service.ConnectedAddr()
		return at != "" && at != first
	})
	wait.Eventually(t, "the node is ready", func() bool { return clustertest.Inside(n).Unready() == "" })
}

// TestTooFewSubscriptions: a node is not ready if the server allows it too few subscriptions.
func TestTooFewSubscriptions(t *testing.T) {
	t.Parallel()
	addr, _ := reloadable(t, "max_subscriptions: 20\n")
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://"+addr
	n := clustertest.StartReady(t, config)
	wait.Eventually(t, "the node is not ready", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), "raise max_subscriptions") })
}

// TestReloadedPublisher: a leader whose events the server rejects is not ready. It publishes them
// once the server permits it again.
func TestReloadedPublisher(t *testing.T) {
	t.Parallel()
	users := func(publisher string) string {
		return `authorization { users: [
			{user: service, password: s}
			{user: publisher, password: s, permissions: {publish: [` + publisher + `]}}
			{user: client, password: s}
		] }`
	}
	const all = `"watch.>", "_watch.>"`
	addr, reload := reloadable(t, users(all))
	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:s@"+addr, "nats://publisher:s@"+addr
	n := clustertest.StartReady(t, config)
	events := clustertest.Subscribe(t, clustertest.Connect(t, "nats://client:s@"+addr), ">")
	events.Seen(clustertest.Put(t, n, "k", "before"))
	reload(users(`"_watch.>"`))
	revision := clustertest.Put(t, n, "k", "refused")
	wait.Eventually(t, "the node is not ready", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), "events are not published") })
	reload(users(all))
	events.Seen(revision)
	wait.Eventually(t, "the node is ready", func() bool { return clustertest.Inside(n).Unready() == "" })
}

// TestReloadedWatcher: when a server reloads its configuration, it may cancel a watch's
// subscription. The watch then reads from the leader, and receives events again once that is
// permitted.
func TestReloadedWatcher(t *testing.T) {
	t.Parallel()
	users := func(denied string) string {
		return `authorization { users: [ {user: node, password: s}, {user: client, password: s, permissions: {subscribe: {deny: ["kv.>"` + denied + `]}}} ] }`
	}
	addr, reload := reloadable(t, users(""))
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://node:s@"+addr
	n := clustertest.StartReady(t, config)
	conn := clustertest.Connect(t, "nats://client:s@"+addr, nats.ClientConn()...)
	c, err := nats.NewClient(nats.ClientOptions{Conn: conn, Verify: time.Hour}) // so that verification cannot find the loss
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	m := clustertest.MirrorOf(t, c, "app.>", nats.WatchOptions{})
	has := func(value string) {
		t.Helper()
		clustertest.Put(t, n, "app.k", value)
		m.Equals("with "+value, map[string]string{"app.k": value})
	}
	has("before")
	for _, denied := range []string{`, "watch.>"`, `, "_watch.>"`, `, "watch.>", "_watch.>"`} {
		connections := conn.Stats().Reconnects
		reload(users(denied))
		if denied == `, "watch.>"` {
			has("while it may not hear events")
			wait.Eventually(t, "the watch reports that it is stale", func() bool { return m.Told(nats.Stale) > m.Told(nats.Fresh) })
		}
		reload(users(""))
		wait.Eventually(t, "the client reconnects", func() bool { return conn.Stats().Reconnects > connections })
		has("after " + denied)
		wait.Eventually(t, "the watch is fresh", func() bool { return m.Told(nats.Stale) == m.Told(nats.Fresh) })
	}
}

// TestReplacedNKey: the seed of an NKey can be replaced while the node runs. The next connection
// uses the new key.
func TestReplacedNKey(t *testing.T) {
	t.Parallel()
	var seeds [][]byte
	var public []string
	for range 2 {
		key, name := newNKey(t, nkeys.CreateUser)
		seed, err := key.Seed()
		if err != nil {
			t.Fatal(err)
		}
		seeds, public = append(seeds, seed), append(public, name)
	}
	users := func(nkey string) string {
		return `authorization { users: [ {nkey: ` + nkey + `}, {user: client, password: s} ] }`
	}
	addr, reload := reloadable(t, users(public[0]))
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://"+addr
	config.NATSLogin.NKey = clustertest.WriteTemp(t, "seed", seeds[0])
	config.NATSPublisherLogin = config.NATSLogin
	n := clustertest.StartReady(t, config)
	if err := os.WriteFile(config.NATSLogin.NKey, seeds[1], 0o600); err != nil {
		t.Fatal(err)
	}
	reload(users(public[1])) // the server closes connections with the old key
	conn := clustertest.Connect(t, "nats://client:s@"+addr)
	events := clustertest.Subscribe(t, conn, ">")
	var revision uint64
	wait.Eventually(t, "a request is served", func() bool {
		reply, err := conn.Request("kv.put.k", []byte("v"), time.Second)
		if err == nil {
			revision, err = clustertest.RevisionOf(reply)
		}
		return err == nil
	})
	events.Seen(revision)
	for _, c := range []*natsgo.Conn{clustertest.Inside(n).Broker.Publisher, clustertest.Inside(n).Broker.Service} {
		if c.Stats().Reconnects == 0 {
			t.Error("a connection of the old key is still open")
		}
	}
}

// TestRefusedLeaderTransfersLeadership: the server no longer accepts the leader's password. The
// node reports that, another node takes over, and clients can write over NATS again.
func TestRefusedLeaderTransfersLeadership(t *testing.T) {
	t.Parallel()
	users := func(refused string) string {
		text := "authorization { users: ["
		for _, name := range []string{"n1", "n2", "n3", "client"} {
			password := "s"
			if name == refused {
				password = "another"
			}
			text += fmt.Sprintf("{user: %s, password: %s}, ", name, password)
		}
		return text + "] }"
	}
	addr, reload := reloadable(t, users(""))
	nodes := clustertest.TryStartCluster(t, 3, func(c *node.Config) {
		c.NATS, c.Routes, c.JoinRoutes, c.NATSURL = "", "", nil, "nats://"+c.ID+":s@"+addr
	})
	leader := clustertest.AwaitLeader(t, nodes)
	client := clustertest.Connect(t, "nats://client:s@"+addr)
	wantServed(t, leader, client)
	reload(users(leader.ID()))
	wait.Eventually(t, "a request is served", func() bool {
		reply, err := client.Request("kv.put.k", []byte("v"), time.Second)
		if err != nil {
			return false
		}
		_, err = clustertest.RevisionOf(reply)
		return err == nil
	})
	wait.Eventually(t, "the node reports the rejected credentials", func() bool {
		return strings.Contains(clustertest.Inside(leader).Unready(), "rejects the credentials of the node's ")
	})
}

// TestPublisherInAnotherAccount: the server accepts the events, but in an account without
// subscribers. The node reports that.
func TestPublisherInAnotherAccount(t *testing.T) {
	t.Parallel()
	addr, _ := reloadable(t, "accounts: { A: {users: [{user: service, password: s}]}, B: {users: [{user: publisher, password: s}]} }")
	config := clustertest.Single(t)
	config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:s@"+addr, "nats://publisher:s@"+addr
	n := clustertest.StartReady(t, config)
	wait.Eventually(t, "the node reports that its events reach nobody", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), "in the same account") })
}
