package http_test

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestAllowedOrigins: the origins in HTTPOrigins may use keys, including through a proxy that sends
// its own host name or none. Other origins may not write, and get an error with the remedy.
func TestAllowedOrigins(t *testing.T) {
	t.Parallel()
	const site = "https://kv.example:8443"
	config := clustertest.SingleWithHTTP(t)
	config.HTTPOrigins = []string{site}
	config.HTTPTokenFile = clustertest.TokenFile(t, clustertest.TokenOne)
	private := clustertest.StartReady(t, config).HTTPURL()
	config = clustertest.SingleWithHTTP(t)
	config.HTTPOrigins = []string{site}
	open := clustertest.StartReady(t, config).HTTPURL()
	for _, c := range []struct {
		name, method, url string
		headers           []string
		code              int
		allowed           string
	}{
		{"a question without the token", "OPTIONS", private + "/v1/kv/k", []string{"Origin", site, "Access-Control-Request-Method", "PUT", "Access-Control-Request-Headers", "if-match"}, 204, site},
		{"a request without the token", "GET", private + "/v1/kv", []string{"Origin", site}, 401, site},
		{"a question about a backup", "OPTIONS", open + "/v1/backup", []string{"Origin", site, "Access-Control-Request-Method", "PUT"}, 405, ""},
		{"a write", "PUT", open + "/v1/kv/k", []string{"Origin", site, "Sec-Fetch-Site", "cross-site"}, 200, site},
		{"a read", "GET", open + "/v1/kv/k", []string{"Origin", site}, 200, site},
		{"a read through a proxy that passes on its name", "GET", open + "/v1/kv/k", []string{"Host", "kv.example"}, 200, ""},
		{"a write of another site", "PUT", open + "/v1/kv/k", []string{"Origin", "https://other.example"}, 403, ""},
		{"a read of another site", "GET", open + "/v1/kv/k", []string{"Origin", "https://other.example"}, 200, ""},
	} {
		got := clustertest.Do(t, c.method, c.url, "", c.headers...)
		if allowed := got.Head.Get("Access-Control-Allow-Origin"); got.Code != c.code || allowed != c.allowed {
			t.Errorf("%s: %d %s, with the allowed origin %q; want %d, %q", c.name, got.Code, got.Body, allowed, c.code, c.allowed)
		}
		if got.Code == http.StatusForbidden && !strings.Contains(got.Body, "--http-origins https://other.example") {
			t.Errorf("%s: no advice in %s", c.name, got.Body)
		}
	}
}

// TestCrossSiteRequestsAreRejected: a browser's cross-origin requests are rejected, even with a
// host name that resolves to this host.
func TestCrossSiteRequestsAreRejected(t *testing.T) {
	t.Parallel()
	url := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)).HTTPURL()
	for _, c := range []struct {
		method, path string
		headers      []string
		code         int
	}{
		{"POST", "/v1/batch", []string{"Sec-Fetch-Site", "cross-site"}, 403},
		{"PUT", "/v1/kv/k", []string{"Origin", "https://other.example"}, 403},
		{"PUT", "/v1/kv/k", []string{"Sec-Fetch-Site", "same-origin"}, 200},
		{"GET", "/v1/kv/k", []string{"Host", "other.example"}, 403},
		{"GET", "/v1/watch?match=k", []string{"Host", "other.example:8080"}, 403},
		{"GET", "/v1/kv/k", []string{"Host", "localhost:8080"}, 200},
	} {
		if got := clustertest.Do(t, c.method, url+c.path, `x`, c.headers...); got.Code != c.code {
			t.Errorf("%s %s %v: %+v, want %d", c.method, c.path, c.headers, got, c.code)
		}
	}
}

// TestRejectedOriginIsLogged: a page's author sees only that the browser blocked the request, so
// the node logs the reason.
func TestRejectedOriginIsLogged(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	c := clustertest.SingleWithHTTP(t)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	url := clustertest.StartReady(t, c).HTTPURL() + "/v1/kv/k"
	clustertest.Do(t, "PUT", url, "x", "Origin", "https://writes.example")
	clustertest.Do(t, "GET", url, "", "Origin", "https://reads.example", "Sec-Fetch-Site", "cross-site")
	clustertest.Do(t, "GET", url, "", "Origin", c.HTTP, "Sec-Fetch-Site", "same-origin")
	lines := log.Lines("--http-origins")
	if len(lines) != 2 || !strings.Contains(lines[0], "origin=https://writes.example") || !strings.Contains(lines[1], "origin=https://reads.example") {
		t.Errorf("logged %q, want one line for each rejected origin", lines)
	}
}
