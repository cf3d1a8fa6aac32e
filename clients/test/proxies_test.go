//go:build clients

package clients_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/base/textfile"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// proxyKind describes how to run a proxy from Debian with its configuration in docs/guide/proxies.md. The
// proxy uses only loopback ports and the files in DIR, so it is independent of the service that its
// package starts.
type proxyKind struct {
	name     string
	language string // of its code block
	command  string
	header   string   // precedes the configuration
	replace  []string // pairs of old and new text
	nats     bool     // it forwards NATS
	noNUL    bool     // it rejects a URL that contains %00
}

var proxyKinds = []proxyKind{
	{
		name: "haproxy", language: "haproxy", command: "/usr/sbin/haproxy -db -f DIR/config", nats: true,
		header:  "global\n    maxconn 500\n",
		replace: []string{"bind :443", "bind 127.0.0.1:HTTPS", "bind :4222", "bind 127.0.0.1:NATS"},
	},
	{
		name: "nginx", language: "nginx", command: "/usr/sbin/nginx -e stderr -c DIR/config", nats: true, noNUL: true,
		header: "daemon off; master_process off; pid DIR/pid; error_log stderr;\n",
		replace: []string{
			"listen 443", "listen 127.0.0.1:HTTPS", "listen 4222", "listen 127.0.0.1:NATS",
			"\nhttp {", `http { access_log off; client_body_temp_path DIR; proxy_temp_path DIR;
				fastcgi_temp_path DIR; scgi_temp_path DIR; uwsgi_temp_path DIR;`,
		},
	},
	{
		name: "caddy", language: "caddyfile", command: "/usr/bin/caddy run --adapter caddyfile --config DIR/config",
		header:  "{\n\tadmin off\n\tauto_https off\n\tdefault_bind 127.0.0.1\n\tservers {\n\t\tprotocols h1 h2\n\t}\n}\n",
		replace: []string{"kv.example.com:443", "localhost:HTTPS"},
	},
}

// proxy is a running proxy in front of a cluster.
type proxy struct {
	front
	client *http.Client
}

// config returns the proxy's configuration from the manual, for a cluster and with the placeholders
// of proxyKind.
func (k proxyKind) config(t *testing.T, c cluster) string {
	page, err := os.ReadFile("../../docs/guide/proxies.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("(?s)```" + k.language + "\n(.*?)```").FindSubmatch(page)
	if block == nil {
		t.Fatalf("the manual has no %s block", k.name)
	}
	replace := slices.Concat(k.replace, []string{"/etc/ssl/", "DIR/", "n1:8080", c[0].http})
	for old := range slices.Chunk(replace, 2) {
		if !strings.Contains(string(block[1]), old[0]) { // or the proxy would use a real port or host
			t.Fatalf("the manual's %s block does not contain %q", k.name, old[0])
		}
	}
	for i := range 3 {
		m := c[i%len(c)]
		replace = append(replace, fmt.Sprintf("n%d:8080", i+1), m.http, fmt.Sprintf("n%d:4222", i+1), m.nats)
	}
	return k.header + strings.NewReplacer(replace...).Replace(string(block[1]))
}

func (k proxyKind) start(t *testing.T, c cluster) proxy {
	dir, https, nats := t.TempDir(), fmt.Sprint(freeport.Port(t)), fmt.Sprint(freeport.Port(t))
	p := proxy{front: front{url: "https://localhost:" + https + "/watchcast", ca: proxyCertificate(t, dir), noNUL: k.noNUL}}
	fill := strings.NewReplacer("DIR", dir, ":HTTPS", ":"+https, ":NATS", ":"+nats)
	if err := os.WriteFile(filepath.Join(dir, "config"), []byte(fill.Replace(k.config(t, c))), 0o600); err != nil {
		t.Fatal(err)
	}
	start(t, []string{"HOME=" + dir, "XDG_CONFIG_HOME=" + dir, "XDG_DATA_HOME=" + dir}, strings.Fields(fill.Replace(k.command)))

	roots, err := textfile.CertPool(p.ca)
	if err != nil {
		t.Fatal(err)
	}
	p.client = &http.Client{Timeout: wait.Timeout, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}}
	t.Cleanup(p.client.CloseIdleConnections)
	wait.Eventually(t, "the proxy forwards requests", func() bool {
		response, err := p.client.Get(p.url + "/readyz")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
	if k.nats {
		p.nats = net.JoinHostPort("localhost", nats)
	}
	return p
}

// proxyCertificate writes the manual's certificate files for localhost, and returns the file of
// their CA.
func proxyCertificate(t *testing.T, dir string) string {
	authority, err := certs.OpenAuthority(dir)
	if err == nil {
		err = authority.WriteNode(filepath.Join(dir, "issued"), "proxy", "localhost")
	}
	if err != nil {
		t.Fatal(err)
	}
	cert, key, ca := certs.Files(filepath.Join(dir, "issued"))
	for name, parts := range map[string][]string{"kv.crt": {cert}, "kv.key": {key}, "kv.pem": {cert, key}} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(run(t, ".", []string{"cat"}, parts...)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return ca
}

// eachProxy runs a test for each proxy.
func eachProxy(t *testing.T, test func(*testing.T, proxyKind)) {
	t.Parallel()
	for _, k := range proxyKinds {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			test(t, k)
		})
	}
}

// TestProxiesPassScenarios runs the shared scenarios with clients that know only a proxy's address.
func TestProxiesPassScenarios(t *testing.T) {
	eachProxy(t, func(t *testing.T, k proxyKind) {
		for _, s := range scenarios {
			t.Run(s.name, func(t *testing.T) {
				t.Parallel()
				flags := strings.Fields(s.flags)
				if k.nats {
					flags = append(flags, "--no-advertise")
				}
				c := startCluster(t, s.nodes, flags...)
				p := k.start(t, c)
				for i := range c {
					c[i].front = &p.front
				}
				s.run(t, c, c.connectAll(t))
			})
		}
	})
}

// TestProxiesPassCommands: the commands and the requests of the web UI work through each proxy.
func TestProxiesPassCommands(t *testing.T) {
	eachProxy(t, func(t *testing.T, k proxyKind) {
		c := startCluster(t, 3)
		p := k.start(t, c)
		server := []string{"--server", c[0].nats}
		if k.nats {
			server = []string{"--server", p.nats, "--tlsfirst", "--tlsca", p.ca}
		}
		keys := func(args ...string) string { return run(t, ".", watchcast(t), append(args, server...)...) }
		admin := func(args ...string) string {
			return run(t, ".", watchcast(t), append(args, "--http", p.url, "--http-ca", p.ca)...)
		}
		backup := filepath.Join(t.TempDir(), "backup")
		keys("put", "app.color", "blue")
		admin("backup", backup)
		keys("put", "app.color", "green")
		admin("restore", backup, "--only", "app.>")
		if got := keys("get", "app.color"); strings.TrimSpace(got) != "blue" {
			t.Errorf("value after the restore = %q, want blue", got)
		}
		for command, want := range map[string]string{"health": "ready", "status": "leader", "members": "n2"} {
			if got := admin(command); !strings.Contains(got, want) {
				t.Errorf("%s printed %q, want it to contain %q", command, got, want)
			}
		}

		// Like a browser, this client accepts gzip and uses HTTP/2.
		page, err := p.client.Get(p.url)
		if err != nil {
			t.Fatal(err)
		}
		defer page.Body.Close()
		if got := page.Request.URL.String(); got != p.url+"/" || page.StatusCode != http.StatusOK {
			t.Errorf("the web UI is at %s with %s, want %s/ so that its relative links work", got, page.Status, p.url)
		}
		stream, err := p.client.Get(p.url + "/v1/watch?match=app.color")
		if err != nil {
			t.Fatal(err)
		}
		defer stream.Body.Close()
		keys("put", "app.color", "red")
		for lines := bufio.NewScanner(stream.Body); !strings.Contains(lines.Text(), `"red"`); {
			if !lines.Scan() {
				t.Fatalf("the watch ended before the change: %v", lines.Err())
			}
		}

		// A proxy that prefers idle nodes must still reach the leader. Each new watch changes which
		// nodes those are, and the other requests change which node gets that watch.
		for i := range 3 * len(c) {
			admin("backup", backup, "--force")
			for range i / len(c) {
				admin("health")
			}
			another, err := p.client.Get(p.url + "/v1/watch?match=app.color")
			if err != nil {
				t.Fatal(err)
			}
			defer another.Body.Close()
		}

		outside, err := p.client.Get(strings.TrimSuffix(p.url, "/watchcast") + "/readyz")
		if err != nil {
			t.Fatal(err)
		}
		defer outside.Body.Close()
		if outside.StatusCode != http.StatusNotFound {
			t.Errorf("status of a request without the path prefix = %s, want 404", outside.Status)
		}
	})
}

// TestProxiesReportAnAbandonedPut: a node can drop a waiting write only if the proxy closes its
// connection when the client leaves.
func TestProxiesReportAnAbandonedPut(t *testing.T) {
	eachProxy(t, func(t *testing.T, k proxyKind) {
		leave, noticed := make(chan context.CancelFunc, 1), make(chan bool, 1)
		upstream := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPut {
				return
			}
			io.Copy(io.Discard, r.Body)
			(<-leave)()
			select {
			case <-r.Context().Done():
				noticed <- true
			case <-wait.Bounded(t).Done():
				noticed <- false
			}
		}))
		t.Cleanup(upstream.Close)
		address := upstream.Listener.Addr().String()
		p := k.start(t, cluster{{http: address, nats: address}})
		roots := p.client.Transport.(*http.Transport).TLSClientConfig.RootCAs
		for _, http2 := range []bool{false, true} {
			ctx, cancel := context.WithCancel(wait.Bounded(t))
			leave <- cancel
			put, err := http.NewRequestWithContext(ctx, http.MethodPut, p.url+"/v1/kv/k", strings.NewReader(strings.Repeat("x", 20_000)))
			if err != nil {
				t.Fatal(err)
			}
			transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: http2}
			// The result does not matter: Caddy answers a client that is closing its connection, and the
			// transport may still read that answer.
			if _, err := transport.RoundTrip(put); !errors.Is(ctx.Err(), context.Canceled) {
				t.Fatalf("the put ended with %v before the client left", err)
			}
			if !wait.Receive(t, "the node reports whether it noticed", noticed) {
				t.Errorf("HTTP/2 = %v: the proxy kept the request open after its client had left", http2)
			}
		}
	})
}

// TestNginxAppliesAccessRulesToUploads: large writes have their own location, which must not bypass
// an operator's rules.
func TestNginxAppliesAccessRulesToUploads(t *testing.T) {
	t.Parallel()
	const first, next = "location /watchcast/ {", "}\n        location = /watchcast/v1/backup"
	const readOnly = "if ($request_method != GET) { return 403; }"
	c := startCluster(t, 1)
	for name, rule := range map[string][]string{
		"deny all":           {first, "location = /watchcast/readyz { return 200; } " + first + " deny all;"},
		"limit_except":       {next, "limit_except GET { deny all; }" + next},
		"an if at the start": {first, first + readOnly},
		"an if at the end":   {next, readOnly + next},
	} {
		t.Run(name, func(t *testing.T) {
			k := proxyKinds[slices.IndexFunc(proxyKinds, func(k proxyKind) bool { return k.name == "nginx" })]
			k.replace = slices.Concat(k.replace, rule)
			p := k.start(t, c)
			response, err := p.client.Post(p.url+"/v1/batch", "application/json", strings.NewReader(strings.Repeat(" ", 12_000)))
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			if response.StatusCode != http.StatusForbidden {
				t.Errorf("a large batch got %s, want 403", response.Status)
			}
		})
	}
}
