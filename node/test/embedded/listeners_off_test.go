package embedded_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func off(c *node.Config) { c.NATS, c.HTTP = node.Off, node.Off }

// TestNATSOff: no node listens for clients, and Node.Client works on all of them.
func TestNATSOff(t *testing.T) {
	t.Parallel()
	users := clustertest.NATSConfigFile(t, `authorization { users = [{user: app, password: secret}] }`)
	single := clustertest.SingleInMemory(t)
	off(&single)
	nodes := clustertest.StartCluster(t, 3, off, func(c *node.Config) { c.NATSConfig = users })
	for _, n := range append(nodes, clustertest.StartReady(t, single)) {
		if addr := clustertest.Inside(n).Broker.Server().Addr(); addr != nil || n.NATSURL() != "" {
			t.Errorf("%s listens on %v, with the URL %q; want neither", n.ID(), addr, n.NATSURL())
		}
		client, err := n.Client()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		if _, err := client.Put(wait.Bounded(t), "flag", []byte(n.ID())); err != nil {
			t.Fatal(err)
		}
		wantMirror(t, client, n.ID())
	}

	single.NATSConfig = clustertest.NATSConfigFile(t, `websocket { listen: "127.0.0.1:-1", no_tls: true, allowed_origins: ["http://localhost"] }`)
	n, err := node.Start(t.Context(), single)
	t.Cleanup(func() { n.Close() })
	if !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "remove the websocket") {
		t.Errorf("Start with a websocket = %v; want it to be rejected", err)
	}
}

// TestAdminHandler: with HTTP off, a follower reports readiness and removes a member, but serves no
// data.
func TestAdminHandler(t *testing.T) {
	t.Parallel()
	const token = "sixteen-or-more-bytes"
	file := clustertest.TokenFile(t, token)
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, off, func(c *node.Config) { c.HTTPTokenFile = file }))
	server := httptest.NewServer(others[0].AdminHandler())
	defer server.Close()
	ready := func() bool { return clustertest.Do(t, "GET", server.URL+"/readyz", "").Code == http.StatusOK }
	wait.Eventually(t, "the node is ready", ready)
	for _, c := range []struct {
		method, path, token string
		want                int
	}{
		{"GET", "/v1/status", token, http.StatusOK},
		{"GET", "/v1/compare", token, http.StatusOK},
		{"GET", "/v1/compare", "", http.StatusUnauthorized},
		{"GET", "/v1/kv", token, http.StatusNotFound},
		{"GET", "/v1/backup", token, http.StatusNotFound},
		{"DELETE", "/v1/members/" + others[1].ID(), "", http.StatusUnauthorized},
		{"DELETE", "/v1/members/" + others[1].ID(), token, http.StatusOK},
	} {
		if got := clustertest.Do(t, c.method, server.URL+c.path, "", "Authorization", "Bearer "+c.token); got.Code != c.want {
			t.Errorf("%s %s with the token %q = %v; want %d", c.method, c.path, c.token, got, c.want)
		}
	}
	clustertest.AwaitGone(t, others[0], others[1].ID())
	clustertest.Stop(t, others[0])
	if ready() {
		t.Error("a closed node is ready")
	}
}

// TestAdminHandlerAccess: users keep their permissions, and the host name and client certificates
// are the application's concern.
func TestAdminHandlerAccess(t *testing.T) {
	t.Parallel()
	open := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)) // its own port accepts only local names
	c := clustertest.SingleInMemory(t)
	off(&c)
	c.HTTPTokenFile = clustertest.TokenFile(t, "sixteen-or-more-bytes")
	c.NATSConfig = clustertest.NATSConfigFile(t, `authorization { users = [{user: app, password: secret, permissions: {publish: ["kv.node.status"], subscribe: {deny: ">"}}}] }`)
	private := clustertest.StartReady(t, c)
	asUser := func(r *http.Request) { r.SetBasicAuth("app", "secret") }
	certified := func(r *http.Request) { r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{}}}} }
	for name, c := range map[string]struct {
		n            *node.Node
		method, path string
		adjust       func(*http.Request)
		want         int
	}{
		"any host name":          {open, "GET", "/v1/members", func(r *http.Request) { r.Host = "gateway.example" }, http.StatusOK},
		"removal without logins": {open, "DELETE", "/v1/members/other", func(*http.Request) {}, http.StatusForbidden},
		"made-up user":           {open, "POST", "/v1/members/lead", asUser, http.StatusForbidden},
		"permitted":              {private, "GET", "/v1/status", asUser, http.StatusOK},
		"not permitted":          {private, "DELETE", "/v1/members/other", asUser, http.StatusForbidden},
		"client certificate":     {private, "GET", "/v1/status", certified, http.StatusUnauthorized},
	} {
		r, w := httptest.NewRequestWithContext(t.Context(), c.method, c.path, nil), httptest.NewRecorder()
		c.adjust(r)
		if c.n.AdminHandler().ServeHTTP(w, r); w.Code != c.want {
			t.Errorf("%s: %d %s; want %d", name, w.Code, w.Body, c.want)
		}
	}
}

// TestAdminHandlerCompare: a hash can confirm a guessed value, so it needs a login even where the
// other routes are open.
func TestAdminHandlerCompare(t *testing.T) {
	t.Parallel()
	open := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	c := clustertest.SingleInMemory(t)
	c.NATSConfig = clustertest.NATSConfigFile(t, `authorization { users = [
		{user: admin, password: secret, permissions: {publish: ["kv.node.backup"], subscribe: {deny: ">"}}}
		{user: app, password: secret, permissions: {publish: ["kv.node.status"], subscribe: {deny: ">"}}}
	] }`)
	withUsers := clustertest.StartReady(t, c)
	for name, c := range map[string]struct {
		n          *node.Node
		user, want string
		code       int
	}{
		"no credentials":        {open, "", "HTTP token file", http.StatusForbidden},
		"made-up credentials":   {open, "admin", "HTTP token file", http.StatusForbidden},
		"anonymous among users": {withUsers, "", "a user and password", http.StatusUnauthorized},
		"user without backups":  {withUsers, "app", "kv.node.backup", http.StatusForbidden},
		"administrator":         {withUsers, "admin", `"hash"`, http.StatusOK},
	} {
		r, w := httptest.NewRequestWithContext(t.Context(), "GET", "/v1/compare", nil), httptest.NewRecorder()
		if c.user != "" {
			r.SetBasicAuth(c.user, "secret")
		}
		if c.n.AdminHandler().ServeHTTP(w, r); w.Code != c.code || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s: %d %s; want %d with %s", name, w.Code, w.Body, c.code, c.want)
		}
	}
}

// TestAdminHandlerNotFound: the response to an unknown path refers only to paths that the handler
// knows.
func TestAdminHandlerNotFound(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(clustertest.StartReady(t, clustertest.SingleInMemory(t)).AdminHandler())
	defer server.Close()
	_, body := clustertest.Fetch(t, "GET", server.URL+"/v1/backup")
	_, advice, _ := strings.Cut(body, ";")
	paths := regexp.MustCompile(`/[\w/]*`).FindAllString(advice, -1)
	if len(paths) == 0 {
		t.Fatalf("the response lists no paths: %s", body)
	}
	for _, path := range paths {
		if clustertest.Do(t, "GET", server.URL+path, "").Code == http.StatusNotFound {
			t.Errorf("the response refers to %s, which does not exist: %s", path, body)
		}
	}
}

// TestUsersReloadedDuringStart: a password that is changed while Raft starts is revoked, on the
// node's port and in AdminHandler.
func TestUsersReloadedDuringStart(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.NATSConfig, c.HTTPUsersOnly = clustertest.NATSConfigFile(t, clustertest.OneUser), true
	var reloaded atomic.Bool
	onLog := func(_ []string, a slog.Attr) slog.Attr {
		switch text := a.Value.String(); {
		case strings.Contains(text, "reloaded the NATS users"):
			reloaded.Store(true)
		case strings.Contains(text, "initial configuration"): // Start waits for this call
			if err := os.WriteFile(c.NATSConfig, []byte(strings.Replace(clustertest.OneUser, "secret", "changed", 1)), 0o600); err != nil {
				t.Error(err)
			}
			wait.Eventually(t, "the file is reloaded", reloaded.Load)
		}
		return a
	}
	c.Logger = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: onLog}))
	n := clustertest.Start(t, c)
	admin := httptest.NewServer(n.AdminHandler())
	defer admin.Close()
	for _, url := range []string{n.HTTPURL(), admin.URL} {
		for password, want := range map[string]int{"secret": http.StatusUnauthorized, "changed": http.StatusOK} {
			at := strings.Replace(url, "//", "//app:"+password+"@", 1) + "/v1/status"
			if got := clustertest.Do(t, "GET", at, "").Code; got != want {
				t.Errorf("GET %s = %d; want %d", at, got, want)
			}
		}
	}
}

// TestCollector: nodes share the application's registry, which can still be scraped after one has
// closed.
func TestCollector(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, off, func(c *node.Config) { c.DetailedMetrics = true })
	registry := prometheus.NewPedanticRegistry()
	for _, n := range nodes {
		registry.MustRegister(n.Collector())
	}
	clustertest.Stop(t, nodes[0])
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	series := make(map[string]int)
	for _, f := range families {
		series[f.GetName()] = len(f.GetMetric())
	}
	for name, want := range map[string]int{"watchcast_ready": 3, "watchcast_apply_seconds": 3, "watchcast_dispatch_read_events": 3, "go_goroutines": 0} {
		if series[name] != want {
			t.Errorf("%s has %d series; want %d", name, series[name], want)
		}
	}
}
