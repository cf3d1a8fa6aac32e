package test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func dial(t *testing.T, url string, options ...natsgo.Option) *nats.Client {
	t.Helper()
	c, err := nats.Dial(wait.Bounded(t), url, append(options, nats.WithLogger(wait.Logger(t)))...)
	must(t, err)
	t.Cleanup(c.Close)
	return c
}

// put writes pairs of a key and its value in one batch. It uses a client, because n need not be the
// leader.
func put(t *testing.T, n *node.Node, pairs ...string) {
	t.Helper()
	var ops []nats.Operation
	for i := 0; i < len(pairs); i += 2 {
		ops = append(ops, nats.Operation{Key: pairs[i], Value: []byte(pairs[i+1])})
	}
	client, err := n.Client()
	must(t, err)
	defer client.Close()
	_, err = client.Batch(wait.Bounded(t), ops)
	must(t, err)
}

func remove(t *testing.T, n *node.Node, key string) {
	t.Helper()
	_, err := n.Delete(wait.Bounded(t), key)
	must(t, err)
}

func receive[T any](t *testing.T, what string, from <-chan T) T {
	t.Helper()
	return wait.Within(t, "the wait for "+what, func() T { return <-from })
}

// linkTo returns a link to n that a test can break.
func linkTo(t *testing.T, n *node.Node) *faultnet.Link {
	return faultnet.NewLink(t, n.NATSURL()[len("nats://"):])
}

// dialOffline returns a client that can reach the node only through link, and starts even if that
// is broken.
func dialOffline(t *testing.T, link *faultnet.Link) *nats.Client {
	return dial(t, link.URL(), nats.AllowOffline(), natsgo.IgnoreDiscoveredServers())
}

// startSecured starts a node with TLS, and returns it with a client whose user may only read the
// keys under "app".
func startSecured(t *testing.T) (*node.Node, *nats.Client) {
	key, err := certs.NewKey()
	must(t, err)
	authority, err := certs.New("test", key, time.Now().Add(-time.Hour), time.Now().Add(time.Hour))
	must(t, err)
	dir := filepath.Join(t.TempDir(), "n1")
	must(t, authority.WriteNode(dir, "n1", "127.0.0.1"))
	certFile, keyFile, caFile := certs.Files(dir)
	config := filepath.Join(dir, "clients.conf")
	must(t, os.WriteFile(config, fmt.Appendf(nil, `
		authorization { timeout: 30, users = [ {user: reader, password: secret, keys: {read: ["app"]}} ] }
		tls { timeout: 30, cert_file: %q, key_file: %q }`, certFile, keyFile), 0o600))
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = config })
	return n, dial(t, n.NATSURL(), natsgo.UserInfo("reader", "secret"), natsgo.RootCAs(caFile))
}

// withEverySource runs test with each kind of source, and with a function that sets a key under
// "app" in it.
func withEverySource(t *testing.T, test func(t *testing.T, source fanout.Source, set func(key, value string))) {
	run := func(name string, start func(*testing.T) (*node.Node, fanout.Source)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, source := start(t)
			test(t, source, func(key, value string) { put(t, n, key, value) })
		})
	}
	run("client of three nodes", func(t *testing.T) (*node.Node, fanout.Source) {
		nodes := nodetest.Cluster(t, 3)
		return nodes[0], dial(t, nodes[1].NATSURL())
	})
	run("read-only user with TLS", func(t *testing.T) (*node.Node, fanout.Source) { return startSecured(t) })
	run("embedded node", func(t *testing.T) (*node.Node, fanout.Source) {
		n := nodetest.Start(t)
		return n, n
	})
	t.Run("bus", func(t *testing.T) {
		t.Parallel()
		bus, err := fanout.NewBus(fanout.BusOptions{})
		must(t, err)
		t.Cleanup(bus.Close)
		test(t, bus, func(key, value string) {
			_, err := bus.Put(key, []byte(value))
			must(t, err)
		})
	})
}

// wantMissingPermission checks the error of a start with the prefix "other" and the client of
// [startSecured].
func wantMissingPermission(ctx context.Context, t *testing.T, err error) {
	t.Helper()
	if text := fmt.Sprint(err); ctx.Err() != nil || !errors.Is(err, natsgo.ErrPermissionViolation) || !strings.Contains(text, `add "other" to`) {
		t.Errorf("the error is %q (context: %v), want one that says which permission to add, before the deadline", text, ctx.Err())
	}
}
