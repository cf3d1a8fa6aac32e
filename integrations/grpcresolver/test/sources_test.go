//go:build unix

package grpcresolver_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/grpcresolver"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestSealedValueDoesNotStopUpdates(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.NATS = node.Off })
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	if _, err := client.Put(t.Context(), "shop.password", []byte("watchcast-sealed:AAAA")); err != nil {
		t.Fatal(err)
	}
	a, c := register(t, client), dial(t, n, shop, grpcresolver.Options{})
	c.awaitBackends(a)
}

func TestEmbeddedNode(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.NATS = node.Off })
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	a, c := register(t, client), dial(t, n, shop, grpcresolver.Options{CacheDir: t.TempDir()})
	c.awaitBackends(a)
	b := register(t, client)
	a.unregister()
	c.awaitBackends(b)
}

// TestBus: an application's unit test needs no node.
func TestBus(t *testing.T) {
	t.Parallel()
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(bus.Close)
	c := dial(t, bus, shop, grpcresolver.Options{})
	for _, b := range []*backend{serve(t), serve(t)} {
		if _, err := bus.Put("shop.a", []byte(b.address)); err != nil {
			t.Fatal(err)
		}
		c.awaitBackends(b)
	}
}

// TestUnknownService: calls fail with a remedy instead of waiting for their deadline, until a
// backend registers.
func TestUnknownService(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	put(t, client, "shopping.a", serve(t).address)
	channels := []*channel{dial(t, client, shop, grpcresolver.Options{}), dial(t, client, shop, grpcresolver.Options{CacheDir: t.TempDir()})}
	for _, c := range channels {
		c.wantFailure("no backend is registered under shop.>; check the service's name, or start a backend")
	}
	b := register(t, client)
	for _, c := range channels {
		c.awaitRecovery()
		c.awaitBackends(b)
	}
}

func TestBadTarget(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	register(t, client)
	const slashes, prefix = "write watchcast:///SERVICE", "use a key prefix such as shop"
	for target, want := range map[string]string{
		"watchcast://shop":                slashes,
		"watchcast://127.0.0.1:4222/shop": slashes,
		"watchcast:///shop?zone=a":        slashes,
		"watchcast:///":                   prefix,
		"watchcast:///shop.":              prefix,
		"watchcast:///shop.>":             prefix,
		"watchcast:///*":                  prefix,
		"watchcast:///../shop":            prefix,
	} {
		dial(t, client, target, grpcresolver.Options{}).wantFailure(want)
	}
	for _, target := range []string{"watchcast://secret@127.0.0.1:4222/shop", "watchcast:///shop?token=secret"} {
		if _, err := dial(t, client, target, grpcresolver.Options{}).call(); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("a call to %s returned %v; want an error without the token", target, err)
		}
	}
}

// startSecured starts a node with TLS. The user backend may write the prefix shop, reader may read
// it, and stranger may do neither, until grant is called.
func startSecured(t *testing.T) (login func(user string) *nats.Client, grant func()) {
	dir := t.TempDir()
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	donor := httptest.NewTLSServer(nil) // for its certificate, which is valid for 127.0.0.1
	donor.Close()
	key, err := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	certFile := write("cert.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}))
	keyFile := write("key.pem", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	configure := func(strangerReads string) string {
		return write("clients.conf", fmt.Appendf(nil, `
			tls { cert_file: %q, key_file: %q, timeout: 30 }
			authorization { timeout: 30, users = [
				{user: backend, password: secret, keys: {write: ["shop"]}}
				{user: reader, password: secret, keys: {read: ["shop"]}}
				{user: stranger, password: secret, keys: {read: [%q]}}
			] }`, certFile, keyFile, strangerReads))
	}
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = configure("other") })
	roots := x509.NewCertPool()
	roots.AddCert(donor.Certificate())
	return func(user string) *nats.Client {
		return dialStore(t, n.NATSURL(), natsgo.Secure(&tls.Config{RootCAs: roots}), natsgo.UserInfo(user, "secret"))
	}, func() { configure("shop") }
}

func TestTLSAndReadOnlyUser(t *testing.T) {
	t.Parallel()
	login, _ := startSecured(t)
	writer := login("backend")
	a, c := register(t, writer), dial(t, login("reader"), shop, grpcresolver.Options{CacheDir: t.TempDir()})
	c.awaitBackends(a)
	b := register(t, writer)
	a.unregister()
	c.awaitBackends(b)
}

// TestMissingPermission: calls and Register fail with a remedy, and a channel recovers once the
// remedy is applied.
func TestMissingPermission(t *testing.T) {
	t.Parallel()
	login, grant := startSecured(t)
	b, stranger := register(t, login("backend")), login("stranger")
	const mayWrite = `add "shop" to the prefixes that this user may write`
	if _, err := grpcresolver.Register(wait.Bounded(t), login("reader"), "shop", b.address); err == nil || !strings.Contains(err.Error(), mayWrite) {
		t.Errorf("Register() = %v, want %q", err, mayWrite)
	}
	channels := []*channel{dial(t, stranger, shop, grpcresolver.Options{}), dial(t, stranger, shop, grpcresolver.Options{CacheDir: t.TempDir()})}
	for _, c := range channels {
		c.wantFailure(`add "shop" to the prefixes that this user may read`)
	}
	grant()
	for _, c := range channels {
		c.awaitRecovery()
		c.awaitBackends(b)
	}
}
