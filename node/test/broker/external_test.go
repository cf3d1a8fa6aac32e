package broker_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// threeBrokers runs the configuration in docs/guide/external-nats.md: a cluster of three nats-server
// processes with users and TLS.
func threeBrokers(t *testing.T) (brokers []*clustertest.NATSServer, files node.RaftTLS) {
	t.Helper()
	run := clustertest.NATSServers(t)
	files = clustertest.NewAuthority(t).Issue()
	var clients, routes []string
	for range 3 {
		clients, routes = append(clients, freeport.Address(t)), append(routes, freeport.Address(t))
	}
	for i := range 3 {
		brokers = append(brokers, run(clustertest.SampleConfig(t, "broker.conf",
			"server_name: b1", fmt.Sprintf("server_name: b%d", i+1),
			"0.0.0.0:4222", clients[i], "0.0.0.0:6222", routes[i],
			"b2:6222", routes[(i+1)%3], "b3:6222", routes[(i+2)%3],
			"/etc/nats/server.pem", files.Cert, "/etc/nats/server.key", files.Key,
		), clients[i]))
	}
	return brokers, files
}

// oneBroker starts a nats-server without users in this process.
func oneBroker(t *testing.T, maxPayload int32, change ...func(*server.Options)) *server.Server {
	t.Helper()
	o := &server.Options{MaxPayload: maxPayload}
	for _, c := range change {
		c(o)
	}
	s, _ := natstest.Serve(t, o)
	return s
}

// TestStartNeedsNoDeadline: with external NATS, a node starts with a context that has no deadline.
func TestStartNeedsNoDeadline(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.NATS, c.NATSURL = "", oneBroker(t, 0).ClientURL()
	n, err := node.Start(context.Background(), c)
	if err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)
}

// TestValueLimitFollowsExternalNATS: a cluster that is bootstrapped on external NATS limits values
// to what that server accepts.
func TestValueLimitFollowsExternalNATS(t *testing.T) {
	t.Parallel()
	const takes = 64 << 10
	c := clustertest.Single(t)
	c.NATS, c.NATSURL = "", oneBroker(t, takes).ClientURL()
	n := clustertest.StartReady(t, c)
	if cluster, _ := clustertest.Inside(n).Machine.Cluster(); cluster.MaxValueBytes != takes-clustertest.ValueHeadroom {
		t.Errorf("the value limit is %d bytes, want the NATS server's maximum payload of %d minus the headroom", cluster.MaxValueBytes, takes)
	}
	if _, err := n.Put(wait.Bounded(t), "k", make([]byte, takes)); !errors.Is(err, fsm.ErrValueTooLarge) {
		t.Errorf("put of %d bytes = %v, want ErrValueTooLarge", takes, err)
	}
}

// TestLoweredMaxPayloadRejectsLargeValues: the writes would succeed, but reach no NATS client.
func TestLoweredMaxPayloadRejectsLargeValues(t *testing.T) {
	t.Parallel()
	const takes = 64 << 10
	c := clustertest.Single(t)
	c.NATS, c.NATSURL = "", oneBroker(t, 0).ClientURL()
	clustertest.Stop(t, clustertest.StartReady(t, c))
	c.NATSURL = oneBroker(t, takes).ClientURL()
	n, ctx, large := clustertest.StartReady(t, c), wait.Bounded(t), make([]byte, takes)
	_, put := n.Put(ctx, "k", large)
	_, batch := n.Batch(ctx, []node.Op{node.OpPut("a", nil), node.OpPut("k", large)})
	for _, err := range []error{put, batch} {
		if !errors.Is(err, fsm.ErrValueTooLarge) || !strings.Contains(err.Error(), "max_payload") {
			t.Errorf("a write of %d bytes = %v, want ErrValueTooLarge with the remedy", takes, err)
		}
	}
	clustertest.Put(t, n, "k", string(large[clustertest.ValueHeadroom:]))
}

// as returns the servers' URLs with a user's credentials.
func as(user, password string, brokers ...*clustertest.NATSServer) string {
	var urls []string
	for _, b := range brokers {
		urls = append(urls, "tls://"+url.UserPassword(user, password).String()+"@"+b.Addr)
	}
	return strings.Join(urls, ",")
}

func onBrokers(t *testing.T, brokers []*clustertest.NATSServer, files node.RaftTLS) node.Config {
	t.Helper()
	c := clustertest.Single(t)
	c.NATS = ""
	c.NATSURL = as("service", "change-this-2", brokers...)
	c.NATSPublisherURL = as("publisher", "change-this-1", brokers...)
	c.NATSTLS.CA = files.CA
	return c
}

// TestExternalNATSFailover: with external NATS, clients have the usual restrictions, and a user for
// one prefix can use only that prefix. When the node's server is killed, the node continues on
// another, and a subscriber on a third receives its events.
func TestExternalNATSFailover(t *testing.T) {
	t.Parallel()
	brokers, files := threeBrokers(t)
	n := clustertest.StartReady(t, onBrokers(t, brokers, files))
	ca := natsgo.RootCAs(files.CA)
	t.Run("rules", func(t *testing.T) {
		clustertest.WantClientRules(t, n, as("admin", "change-this-3", brokers[0]), ca)
	})
	t.Run("one prefix", func(t *testing.T) {
		option, refused := clustertest.Refusals()
		clustertest.WantOnlyApp(t, n, clustertest.Connect(t, as("app", "change-this-4", brokers[1]), ca, option, natsgo.CustomInboxPrefix("_INBOX_app")), refused)
	})

	publishes, serves := clustertest.Inside(n).Broker.Publisher.ConnectedAddr(), clustertest.Inside(n).Broker.Service.ConnectedAddr()
	third := slices.IndexFunc(brokers, func(b *clustertest.NATSServer) bool { return b.Addr != publishes && b.Addr != serves })
	conn := clustertest.Connect(t, as("admin", "change-this-3", brokers[third]), ca)
	events := clustertest.Subscribe(t, conn, ">")
	wait.Eventually(t, "the subscription reaches the node's NATS server", func() bool {
		ctx, cancel := context.WithTimeout(wait.Bounded(t), time.Second)
		defer cancel()
		return events.Hears(ctx, clustertest.Put(t, n, "before", "x"))
	})

	killed := slices.IndexFunc(brokers, func(b *clustertest.NATSServer) bool { return b.Addr == publishes })
	brokers[killed].Kill()
	first := clustertest.Put(t, n, "after", "x")
	events.Seen(first)
	if clustertest.Inside(n).Broker.Publisher.ConnectedAddr() == publishes {
		t.Errorf("the node is still connected to %s", publishes)
	}
	asked := func(key string) {
		t.Helper()
		var revision uint64
		wait.Eventually(t, "a request is served", func() bool { // a request to the killed server may be lost
			reply, err := conn.Request("kv.put."+key, []byte("x"), time.Second)
			if err == nil {
				revision, err = clustertest.RevisionOf(reply)
			}
			return err == nil
		})
		events.Seen(revision)
	}
	asked("two")
	for i, b := range brokers {
		if i != third {
			b.Kill() // now no server is left
		}
	}
	wait.Eventually(t, "both connections move to the last NATS server", func() bool {
		return clustertest.Inside(n).Broker.Publisher.ConnectedAddr() == brokers[third].Addr && clustertest.Inside(n).Broker.Service.ConnectedAddr() == brokers[third].Addr
	})
	asked("one")
	events.NoResets()
}

// TestSharedUser: with one login for both connections, a reply subject still forges no event.
func TestSharedUser(t *testing.T) {
	t.Parallel()
	broker := clustertest.ExternalBroker(t)
	n := clustertest.StartReady(t, clustertest.OnBroker(t, broker))
	clustertest.Put(t, n, "k", "planted")
	sub, err := broker.SubscribeSync("watch.victim")
	if err != nil {
		t.Fatal(err)
	}
	if err := broker.PublishRequest("kv.get.k", "watch.victim", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := broker.RequestWithContext(wait.Bounded(t), "kv.get.k", nil); err != nil { // served after the first
		t.Fatal(err)
	}
	clustertest.Put(t, n, "victim", "real")
	if m, err := sub.NextMsgWithContext(wait.Bounded(t)); err != nil || string(m.Data) != "real" {
		t.Errorf("the first event is %v, %v; want the real one", m, err)
	}
}

// TestRefusedLogin: if a server refuses the credentials, Start fails with one line that identifies
// the connection and omits the password.
func TestRefusedLogin(t *testing.T) {
	t.Parallel()
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, `listen: "`+addr+`", authorization { users: [ {user: known, password: good-secret} ] }`), addr)
	good, bad, unknown := "nats://known:good-secret@"+addr, "nats://known:bad-secret@"+addr, "nats://unknown:good-secret@"+addr
	for _, c := range []struct{ name, url, publisher, mentions string }{
		{"service", bad, good, "node's service connection"},
		{"publisher", good, bad, "node's publisher connection"},
		{"both", unknown, "", "node's publisher connection"},
		{"none", "nats://" + addr, "", "node's publisher connection"},
		{"several URLs", bad + "," + unknown, "", "node's publisher connection"},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			config.NATS, config.NATSURL, config.NATSPublisherURL = "", c.url, c.publisher
			n, err := node.Start(wait.Bounded(t), config)
			if err == nil {
				clustertest.Stop(t, n)
				t.Fatal("the node started, want an error")
			}
			if text := err.Error(); strings.Contains(text, "secret") || strings.Contains(text, "\n") || !strings.Contains(text, addr) ||
				!strings.Contains(text, "NATS server rejects the credentials") || !strings.Contains(text, c.mentions) {
				t.Errorf("error = %q, want it to report which credentials were rejected", text)
			}
		})
	}
}

// TestNodeUserLacksPermissions: a node does not start if its service user may not subscribe to
// requests. If its publisher user may not publish, the node logs the subject.
func TestNodeUserLacksPermissions(t *testing.T) {
	t.Parallel()
	addr := freeport.Address(t)
	clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, `listen: "`+addr+`", authorization { users: [
		{user: service, password: s, permissions: {subscribe: ["kv.>", "_watch.>", "$SRV.>"]}}
		{user: deaf, password: s, permissions: {subscribe: ["kv.get.>", "_watch.>", "$SRV.>"]}}
		{user: dumb, password: s, permissions: {publish: ["watch.other.>", "_watch.>"]}}
	] }`), addr)
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", "nats://deaf:s@"+addr
	n, err := node.Start(wait.Bounded(t), config)
	if err == nil {
		clustertest.Stop(t, n)
	}
	errstest.OneLine(t, err, node.ErrNotAllowed, addr, "service connection may not subscribe to all requests", "kv.>, _watch.> and $SRV.>", "kv.stale.get.")

	log := &clustertest.Log{}
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	config.NATSURL, config.NATSPublisherURL = "nats://service:s@"+addr, "nats://dumb:s@"+addr
	n = clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	wait.Eventually(t, "the log reports what the NATS server rejects", func() bool {
		said := log.Lines("the NATS server rejects published")
		return len(said) > 0 && strings.Contains(said[0], "watch.k")
	})
}
