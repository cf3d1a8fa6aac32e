package admin

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRestoreOnlyPrefersTheLocalNode: NATS_URL never redirects a restore that the local node would
// accept, nor a backup to another cluster just because the local node is down.
func TestRestoreOnlyPrefersTheLocalNode(t *testing.T) {
	t.Parallel()
	local, other, ctx := nodetest.Start(t), nodetest.Start(t), t.Context()
	file, nowhere := filepath.Join(t.TempDir(), "state.backup"), freeport.Address(t)
	put := func(n *node.Node, value string) {
		if _, err := n.Put(ctx, "app.a", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	put(local, "old")
	b := backupFlags{File: file, httpFlags: httpFlags{HTTP: local.HTTPURL()}}
	if _, _, err := b.run(ctx); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, http, nats string
		restored         *node.Node
		output           string
	}{
		{"same cluster", local.HTTPURL(), local.NATSURL(), local, "1 key written"},
		{"NATS is down", local.HTTPURL(), nowhere, local, "using the node at"},
		{"no local node", nowhere, local.NATSURL(), local, "using the cluster at"},
		{"no local node, another cluster", nowhere, other.NATSURL(), nil, "is not a backup of the cluster"},
		{"--http off", node.Off, other.NATSURL(), other, "1 key written"},
		{"different clusters", local.HTTPURL(), other.NATSURL(), nil, "different clusters"},
	} {
		put(local, "new")
		put(other, "new")
		f := &restoreFlags{File: file, httpFlags: httpFlags{HTTP: c.http}}
		f.Only, f.overNATS, f.natsArgs = new("app.>"), true, []string{"--server", c.nats}
		var out strings.Builder
		if code := f.restoreOnly(ctx, "restore", &out, &out); (code == 0) != (c.restored != nil) || !strings.Contains(out.String(), c.output) {
			t.Errorf("%s: restore exited with %d and printed %q, want %q", c.name, code, &out, c.output)
		}
		for _, n := range []*node.Node{local, other} {
			if e, err := n.Get(ctx, "app.a"); err != nil || (string(e.Value) == "old") != (n == c.restored) {
				t.Errorf("%s: app.a at %s = %q, %v", c.name, n.HTTPURL(), e.Value, err)
			}
		}
	}
}

// TestRestoreOnlyStaysWithALocalNodeThatRejectsIt: production's backup is meant for a scratch node,
// while NATS_URL points to production, which would accept the same login.
func TestRestoreOnlyStaysWithALocalNodeThatRejectsIt(t *testing.T) {
	dir, ctx := t.TempDir(), t.Context()
	users := func(fields string) string {
		return clitest.TempFile(t, "users.conf", "authorization { timeout: 30, users = [{user: admin, "+fields+"}] }")
	}
	production := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users("password: secret") })
	clitest.Put(t, production, "app.a", "old")
	b := backupFlags{File: filepath.Join(dir, "state.backup"), httpFlags: httpFlags{HTTP: production.HTTPURL(), User: "admin", Password: "secret"}}
	if _, _, err := b.run(ctx); err != nil {
		t.Fatal(err)
	}
	t.Setenv("NATS_URL", production.NATSURL())
	scratch := func(fields string) string {
		return nodetest.Start(t, func(c *node.Config) { c.NATSConfig, c.HTTPUsersOnly = users(fields), true }).HTTPURL()
	}
	key, err := certs.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	authority, err := certs.New("test", key, time.Now(), time.Now().Add(time.Hour))
	if err == nil {
		err = authority.WriteNode(filepath.Join(dir, "n1"), "n1", "127.0.0.1")
	}
	if err != nil {
		t.Fatal(err)
	}
	encrypted := nodetest.Start(t, func(c *node.Config) { c.HTTPTLS.Cert, c.HTTPTLS.Key, _ = certs.Files(filepath.Join(dir, "n1")) }).HTTPURL()
	unrelated := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "log in", http.StatusUnauthorized) }))
	defer unrelated.Close()
	accepting, proxied := scratch("password: secret"), strings.TrimPrefix(scratch("password: secret"), "http://")
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", proxied }}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, ok := r.BasicAuth(); !ok {
			http.Error(w, "log in", http.StatusUnauthorized)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	for _, c := range []struct{ name, http, output, production string }{
		{"wrong password", scratch("password: other"), "rejected the user", "new"},
		{"no permission", scratch("password: secret, keys: {read: other}"), "rejected the request", "new"},
		{"untrusted certificate", encrypted, "is not trusted", "new"},
		{"TLS is required", strings.TrimPrefix(encrypted, "https://"), "requires TLS", "new"},
		{"TLS is off", strings.Replace(accepting, "http:", "https:", 1), "does not use TLS", "new"},
		{"production gets no password", accepting, "1 key written", "new"}, // with it, the command would find two clusters
		{"proxy that requires the login", proxy.URL, "1 key written", "new"},
		{"not a node", unrelated.URL, "using the cluster at", "old"},
	} {
		clitest.Put(t, production, "app.a", "new")
		t.Setenv("WATCHCAST_CONFIG", os.DevNull)
		f, out := &withDefaultConfig{}, new(strings.Builder)
		if _, _, done := cli.Parse(f, "restore", "", []string{b.File, "--only", "app.>", "--user", "admin", "--password", "secret"}, out, out); done {
			t.Fatal(out)
		}
		f.HTTP = c.http // as if it were the default
		f.restoreOnly(ctx, "restore", out, out)
		if e, err := production.Get(ctx, "app.a"); err != nil || string(e.Value) != c.production || !strings.Contains(out.String(), c.output) {
			t.Errorf("%s: restore printed %q, and production holds %q, %v; want %q and %q", c.name, out, e.Value, err, c.output, c.production)
		}
	}
}

// withDefaultConfig parses as if WATCHCAST_CONFIG, which asks for HTTP, were not set, but never
// reads the host's config file.
type withDefaultConfig struct{ restoreFlags }

// BeforeApply runs after kong has read the file that the variable names.
func (*withDefaultConfig) BeforeApply() error { return os.Unsetenv("WATCHCAST_CONFIG") }

// TestRestoreOnlySkipsChangedKeys: a key that another client changes during the restore keeps its
// new value, and the restore fails. Only one in parts writes the other keys.
func TestRestoreOnlySkipsChangedKeys(t *testing.T) {
	t.Parallel()
	t.Run("HTTP", func(t *testing.T) { testSkipsChangedKeys(t, false) })
	t.Run("NATS", func(t *testing.T) { testSkipsChangedKeys(t, true) })
}

func testSkipsChangedKeys(t *testing.T, overNATS bool) {
	n, ctx := nodetest.Start(t), t.Context()
	var keys []string
	for i := range 300 {
		keys = append(keys, fmt.Sprint("app.", i))
		if _, err := n.Put(ctx, keys[i], []byte("old")); err != nil {
			t.Fatal(err)
		}
	}
	f := &restoreFlags{File: filepath.Join(t.TempDir(), "state.backup"), httpFlags: httpFlags{HTTP: n.HTTPURL()}}
	f.Only = new("app.>")
	if f.overNATS, f.natsArgs = overNATS, []string{"--server", n.NATSURL()}; overNATS {
		if _, failed := f.connect("restore", t.Output()); failed {
			t.FailNow()
		}
		defer f.session.Close()
	}
	b := backupFlags{File: f.File, httpFlags: f.httpFlags}
	if _, _, err := b.run(ctx); err != nil {
		t.Fatal(err)
	}
	for _, key := range keys[1:] {
		if _, err := n.Delete(ctx, key); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := n.Put(ctx, keys[0], []byte("changed")); err != nil {
		t.Fatal(err)
	}

	wanted, withTTL, err := f.readMatchingKeys()
	if err != nil {
		t.Fatal(err)
	}
	d, err := f.compare(ctx, wanted, withTTL)
	if err != nil || len(d.Changes) != len(keys) {
		t.Fatalf("%d changes, %v; want %d", len(d.Changes), err, len(keys))
	}
	skipped := []string{keys[0], keys[7], keys[250]}
	for _, key := range skipped {
		if _, err := n.Put(ctx, key, []byte("new")); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.writeAtomically(ctx, d); !errors.Is(err, nats.ErrConflict) || n.Status().Keys != len(skipped) {
		t.Fatalf("in one revision: %v, with %d keys; want a conflict, and no write", err, n.Status().Keys)
	}
	if err := f.writeInParts(ctx, d); !errors.Is(err, nats.ErrConflict) || !strings.Contains(err.Error(), "297 of 300 changes") {
		t.Errorf("in parts: %v; want a conflict, and 3 keys skipped", err)
	}
	for _, key := range keys {
		want := "old"
		if slices.Contains(skipped, key) {
			want = "new"
		}
		if e, err := n.Get(ctx, key); err != nil || string(e.Value) != want {
			t.Errorf("%s is %q, %v; want %q", key, e.Value, err, want)
		}
	}
}

// TestRestoreOnlyValueTooLarge: a value in the backup is too large for this cluster. The error
// identifies its key, and how many others were restored.
func TestRestoreOnlyValueTooLarge(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.MaxPayload = 64 << 10 })
	f, d := &restoreFlags{httpFlags: httpFlags{HTTP: n.HTTPURL()}}, &planner.Plan{}
	for key, size := range []int{1, 1, 64 << 10, 1} {
		d.Changes = append(d.Changes, planner.Change{Operation: nats.Operation{Key: fmt.Sprint("app.", key), Value: make([]byte, size)}})
	}
	if err := f.writeAtomically(t.Context(), d); !errors.Is(err, nats.ErrTooLarge) || !strings.Contains(err.Error(), "--in-parts") {
		t.Errorf("in one revision: %v; want a rejection that names --in-parts", err)
	}
	err := f.writeInParts(t.Context(), d)
	if err == nil || !strings.HasPrefix(err.Error(), "app.2: ") || !strings.Contains(err.Error(), "; 2 of 4 changes were made;") {
		t.Errorf("error = %v, want the failed key and the number of applied changes", err)
	}
}

// TestRestoreOnlyKeepsExpired: --delete keeps an existing key if the backup contains it with an
// expired TTL.
func TestRestoreOnlyKeepsExpired(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	for _, key := range []string{"expired", "later"} {
		if _, err := n.Put(t.Context(), key, nil); err != nil {
			t.Fatal(err)
		}
	}
	f := &restoreFlags{httpFlags: httpFlags{HTTP: n.HTTPURL()}, onlyFlags: onlyFlags{Only: new(">"), Delete: true}}
	d, err := f.compare(t.Context(), nil, map[string]bool{"expired": true})
	if err != nil || len(d.Changes) != 1 || d.Changes[0].Key != "later" {
		t.Errorf("planned changes = %+v, %v; want the deletion of the key later", d.Changes, err)
	}
}

// TestRestoreOnlyWritesTheFormsOfTheBackup: the values stay the same, except for a deleted key.
func TestRestoreOnlyWritesTheFormsOfTheBackup(t *testing.T) {
	t.Parallel()
	n, ctx := nodetest.Start(t), t.Context()
	client, err := nats.Dial(ctx, n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	put := func(key string, options ...nats.WriteOption) {
		if _, err := client.Put(ctx, key, []byte("1"), options...); err != nil {
			t.Fatal(err)
		}
	}
	put("app.untyped")
	put("app.retyped", nats.WithType(nats.TypeString))
	put("app.deleted", nats.WithType(nats.TypeString))
	b := backupFlags{File: filepath.Join(t.TempDir(), "state.backup"), httpFlags: httpFlags{HTTP: n.HTTPURL()}}
	if _, _, err := b.run(ctx); err != nil {
		t.Fatal(err)
	}
	for _, address := range []string{n.HTTPURL(), node.Off} {
		put("app.untyped", nats.WithType(nats.TypeJSON))
		put("app.retyped", nats.WithType(nats.TypeJSON))
		clitest.Delete(t, n, "app.deleted")
		f := &restoreFlags{File: b.File, httpFlags: httpFlags{HTTP: address}}
		f.Only, f.overNATS, f.natsArgs = new("app.>"), true, []string{"--server", n.NATSURL()}
		var out strings.Builder
		if code := f.restoreOnly(ctx, "restore", &out, &out); code != 0 {
			t.Fatalf("--http %s: restore exited with %d and printed %q", address, code, &out)
		}
		for key, want := range map[string]string{"app.untyped": "", "app.retyped": "string", "app.deleted": "string"} {
			if e, err := client.Get(ctx, key); err != nil || e.Type.String() != want {
				t.Errorf("--http %s: the type of %s is %q, %v; want %q", address, key, e.Type, err, want)
			}
		}
	}
}
