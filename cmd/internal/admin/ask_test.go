package admin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRedirectGetsNoToken: a server that redirects a command receives its token, but the redirect's
// target does not.
func TestRedirectGetsNoToken(t *testing.T) {
	t.Parallel()
	elsewhere := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the redirect was followed, with the Authorization header %q", r.Header.Get("Authorization"))
	}))
	t.Cleanup(elsewhere.Close)
	s := httptest.NewServer(http.RedirectHandler(elsewhere.URL, http.StatusTemporaryRedirect))
	t.Cleanup(s.Close)
	f := httpFlags{HTTP: s.URL, TokenFile: clitest.TempFile(t, "token", "a-token-of-more-than-16-bytes")}
	if err := askNode(t.Context(), http.MethodGet, f, "/v1/status", nil, nil); err == nil || !strings.Contains(err.Error(), "307 Temporary Redirect; is this a Watchcast node") {
		t.Errorf("error = %v, want one that reports the redirect", err)
	}
}

// TestProxyResponseIsNotANodes: a command does not mistake a proxy's default route for success, or
// its gateway error for a rejection.
func TestProxyResponseIsNotANodes(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.HTTP = "127.0.0.1:0" })
	clitest.Put(t, n, "app.color", "blue")
	backup := filepath.Join(t.TempDir(), "backup")
	if _, _, err := (&backupFlags{File: backup, httpFlags: httpFlags{HTTP: n.HTTPURL()}}).run(t.Context()); err != nil {
		t.Fatal(err)
	}
	const page = "<html><body>Hello</body></html>"
	for _, c := range []struct {
		status int
		body   string
		args   []string
		want   string
	}{
		{http.StatusOK, "", []string{"health"}, "is not from a node"},
		{http.StatusOK, page, []string{"health"}, "is not from a node"},
		{http.StatusOK, "", []string{"restore", backup, "--only", "app.>"}, "is not from a node"},
		{http.StatusOK, "", []string{"restore", backup}, "is not from a node"},
		{http.StatusBadGateway, "", []string{"restore", backup}, "may or may not have been restored"},
		{http.StatusGatewayTimeout, page, []string{"remove", "n2"}, "may have been made"},
	} {
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.WriteHeader(c.status)
			io.WriteString(w, c.body)
		}))
		t.Cleanup(proxy.Close)
		code, _, said := clitest.Run(t, append(c.args, "--http", proxy.URL)...)
		if code != cli.Failed || !strings.Contains(said, c.want) {
			t.Errorf("%q after status %d: exit code %d and %q, want %d and %q", c.args, c.status, code, said, cli.Failed, c.want)
		}
	}
}

// TestLoginFallsBackToTheKeyCommandsVariables: the fallback never replaces a token that works, or
// anonymous access.
func TestLoginFallsBackToTheKeyCommandsVariables(t *testing.T) {
	t.Setenv("WATCHCAST_USER", "ops")
	t.Setenv("WATCHCAST_PASSWORD", "secret")
	token := clitest.TempFile(t, "token", "a-token-of-more-than-16-bytes")
	users := clitest.TempFile(t, "users.conf", `authorization { users = [{user: ops, password: secret}, {user: ann, password: secret}] }`)
	private := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPTokenFile = "127.0.0.1:0", users, token }).HTTPURL()
	open := nodetest.Start(t, func(c *node.Config) { c.HTTP = "127.0.0.1:0" }).HTTPURL()
	for f, want := range map[httpFlags]string{
		{HTTP: private}: "ops",
		{HTTP: private, TokenFile: token + ".absent"}: "ops",
		{HTTP: private, User: "ann"}:                  "ann",
		{HTTP: private, TokenFile: token}:             "",
		{HTTP: open}:                                  "",
	} {
		if user, _, _ := f.login(t.Context()); user != want {
			t.Errorf("%+v logs in as %q, want %q", f, user, want)
		}
		if err := askNode(t.Context(), http.MethodGet, f, "/v1/status", nil, new(node.Status)); err != nil {
			t.Errorf("%+v: %v", f, err)
		}
	}
}

// TestAdminPasswordFile: the password may come from a file, also through the variable of the key
// commands.
func TestAdminPasswordFile(t *testing.T) {
	t.Setenv("WATCHCAST_USER", "ops")
	t.Setenv("WATCHCAST_PASSWORD_FILE", clitest.TempFile(t, "password", "of-ops\n"))
	users := clitest.TempFile(t, "users.conf", `authorization { users = [{user: ops, password: of-ops}, {user: ann, password: of-ann}] }`)
	url := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", users, true }).HTTPURL()
	for _, f := range []httpFlags{{HTTP: url}, {HTTP: url, User: "ann", PasswordFile: clitest.TempFile(t, "password", "of-ann\n")}} {
		if err := askNode(t.Context(), http.MethodGet, f, "/v1/status", nil, new(node.Status)); err != nil {
			t.Errorf("%+v: %v", f, err)
		}
	}
}

// Such a node accepts neither a token nor a certificate, so the error suggests neither.
func TestUsersOnlyAsksForAUser(t *testing.T) {
	t.Parallel()
	users := clitest.TempFile(t, "users.conf", `authorization { users = [{user: ops, password: of-ops}] }`)
	url := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", users, true }).HTTPURL()
	err := askNode(t.Context(), http.MethodGet, httpFlags{HTTP: url}, "/v1/status", nil, nil)
	if err == nil || !strings.Contains(err.Error(), "--user") || strings.Contains(err.Error(), "token") {
		t.Errorf("the error is %v; want one that asks only for --user", err)
	}
}

func TestURLMayHaveAPathPrefix(t *testing.T) {
	t.Parallel()
	for flag, want := range map[string]string{
		"https://example.com/kv":       "https://example.com:443/kv/readyz",
		"http://[::1]:81/a%2Fb/c/":     "http://[::1]:81/a%2Fb/c/readyz",
		"http://example.com/":          "http://example.com:80/readyz",
		"8080":                         "http://127.0.0.1:8080/readyz",
		"http://example.com/kv?a=b":    "",
		"http://u:p@example.com:80/kv": "",
	} {
		if got, err := (httpFlags{HTTP: flag}).url(readyPath); got != want {
			t.Errorf("URL for --http %s = %q (%v), want %q", flag, got, err, want)
		}
	}
}

// TestWildcardAddressBecomesLoopback covers the addresses that a command dials for a local
// listener.
func TestWildcardAddressBecomesLoopback(t *testing.T) {
	for listen, want := range map[string]string{
		"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "127.0.0.1",
		"127.0.0.2": "127.0.0.2", "::1": "::1", "n1": "n1", "192.0.2.7": "192.0.2.7",
	} {
		if got := DialHost(listen); got != want {
			t.Errorf("nearby(%q) is %q, want %q", listen, got, want)
		}
	}
}

// TestHTTPAddress: --http can be an address, a port or a URL.
func TestHTTPAddress(t *testing.T) {
	for text, want := range map[string]string{
		"127.0.0.1:8081":          "http://127.0.0.1:8081/",
		":8081":                   "http://127.0.0.1:8081/",
		"0.0.0.0":                 "http://127.0.0.1:8080/",
		"8081":                    "http://127.0.0.1:8081/",
		"http://n1:8081":          "http://n1:8081/",
		"http://n1":               "http://n1:80/",
		"https://[fd00::1]:8081/": "https://[fd00::1]:8081/",
	} {
		if got, err := (httpFlags{HTTP: text}).url("/"); got != want || err != nil {
			t.Errorf("%s is queried at %s, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"n1:", "http://", "ftp://n1:80", "http://n1/path?query", "70000"} {
		if _, err := (httpFlags{HTTP: text}).url("/"); err == nil || !strings.Contains(err.Error(), "pass the host:port") {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, said := clitest.MustRun(t, nil, cli.Usage, "--dev", "--http", "https://127.0.0.1:0"); !strings.Contains(said, "there is no certificate; pass --certs, or --http-tls-cert") {
		t.Errorf("https without a certificate: stderr %q, want advice to pass one", said)
	}
}
