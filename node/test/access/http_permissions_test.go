package access_test

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
)

// rightsFile defines a user for each kind of restriction in docs/reference/permissions.md.
func rightsFile(t *testing.T) string {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return clustertest.NATSConfigFile(t, usersText(
		fmt.Sprintf(`{user: admin, password: "%s"}`, hash),
		`{user: prometheus, password: secret, permissions: {publish: ["kv.node.metrics", "kv.node.status"], subscribe: {deny: ">"}}}`,
		`{user: reader, password: secret, permissions: {publish: {deny: ["kv.put.>", "kv.delete.>", "kv.batch", "kv.node.restore", "kv.node.members.>"]}, subscribe: ">"}}`,
		`{user: viewer, password: secret, permissions: {publish: {deny: ">"}, subscribe: {allow: "watch.>", deny: "watch.secret.>"}}}`,
		`{user: app, password: secret, permissions: {publish: ["kv.get.app.>", "kv.put.app.>", "kv.stale.get.shared.>", "kv.list.app"], subscribe: ["watch.app.>", "_INBOX_app.>"]}}`,
		`{user: nobody, password: secret, permissions: {publish: {deny: ">"}, subscribe: {deny: ">"}}}`,
	))
}

// TestPermissionsOverHTTP: an HTTP request is allowed if the NATS users file allows it, just as
// over NATS. A rejection states the missing permission.
func TestPermissionsOverHTTP(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = rightsFile(t)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "app.k", "v")
	for _, c := range []struct{ user, request, needs string }{ // needs is "" if the request is allowed
		{"prometheus", "GET /metrics", ""},
		{"prometheus", "GET /v1/status", ""},
		{"prometheus", "GET /", ""},
		{"prometheus", "GET /v1/watchers", "publish on kv.node.watchers"},
		{"prometheus", "GET /v1/members", "publish on kv.node.members"},
		{"prometheus", "GET /v1/compare", "publish on kv.node.backup"},
		{"prometheus", "GET /v1/backup", "publish on kv.node.backup"},
		{"prometheus", "GET /v1/kv/app.k", "publish on kv.get.app.k"},
		{"prometheus", "GET /v1/kv", "publish on kv.list"},
		{"reader", "GET /v1/kv/app.k", ""},
		{"reader", "GET /v1/kv/app.k?stale", ""},
		{"reader", "GET /v1/kv", ""},
		{"reader", "GET /v1/tree", ""},
		{"reader", "GET /v1/members", ""},
		{"reader", "GET /v1/backup", ""},
		{"reader", "HEAD /v1/watch?match=>&initial", ""},
		{"viewer", "HEAD /v1/watch?match=>", ""},
		{"viewer", "HEAD /v1/watch?match=secret.>", "subscribe on watch.secret.>"},
		{"reader", "PUT /v1/kv/app.k", "publish on kv.put.app.k"},
		{"reader", "DELETE /v1/kv/app.k", "publish on kv.delete.app.k"},
		{"reader", "POST /v1/batch", "publish on kv.put.app.k"},
		{"reader", "PUT /v1/backup", "publish on kv.node.restore"},
		{"reader", "POST /v1/members", "publish on kv.node.members.change"},
		{"reader", "DELETE /v1/members/node-1", "publish on kv.node.members.change"},
		{"reader", "POST /v1/members/node-1/demote", "publish on kv.node.members.change"},
		{"app", "PUT /v1/kv/app.k", ""},
		{"app", "GET /v1/kv/app.k", ""},
		{"app", "GET /v1/kv/shared.k", "publish on kv.get.shared.k"},
		{"app", "POST /v1/batch", ""}, // it may make each of the changes
		{"app", "DELETE /v1/kv/app.k", "publish on kv.delete.app.k"},
		{"app", "GET /v1/kv?match=app.>", ""},
		{"app", "GET /v1/kv?match=app.*.color", ""},
		{"app", "GET /v1/tree?match=app.menu.>", ""},
		{"app", "GET /v1/tree?match=app.>&find=k", ""},
		{"app", "GET /v1/tree?find=k", ""},
		{"app", "GET /v1/kv?match=apple.>", "publish on kv.list.apple"},
		{"app", "GET /v1/kv?match=*.k", "publish on kv.list"},
		{"app", "HEAD /v1/watch?match=app.>&initial", ""},
		{"app", "HEAD /v1/watch?match=app.k", ""},
		{"app", "HEAD /v1/watch?match=app.k&match=app.l.>&initial", ""},
		{"app", "HEAD /v1/watch?match=app.k&match=other.k", "subscribe on watch.other.k"},
		{"app", "HEAD /v1/watch?match=*.k", "subscribe on watch.*.k"},
		{"app", "HEAD /v1/watch?match=>", "subscribe on watch.>"},
		{"app", "GET /metrics", "publish on kv.node.metrics"},
		{"admin", "GET /v1/backup", ""},
		{"admin", "POST /v1/batch", ""},
		{"admin", "DELETE /v1/kv/app.k", ""},
		{"admin", "PUT /v1/kv/app.k", ""},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		got := clustertest.Do(t, method, n.HTTPURL()+path, `[{"op":"put","key":"app.k","value":"v"}]`, "Authorization", basic(c.user, "secret"))
		want := cmp.Or(map[bool]int{c.needs != "": http.StatusForbidden}[true], http.StatusOK)
		if got.Code != want || method != "HEAD" && !strings.Contains(got.Body, c.needs) {
			t.Errorf("%s of %s: %d %.200s; want %d %s", c.request, c.user, got.Code, got.Body, want, c.needs)
		}
		action, subject, _ := strings.Cut(strings.Replace(c.needs, "subscribe", "subscription", 1), " on ")
		if c.needs == "" {
			continue
		}
		option, refused := clustertest.Refusals()
		conn := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo(c.user, "secret"), option)
		if action == "publish" {
			conn.Publish(subject, nil)
		} else {
			conn.SubscribeSync(subject)
		}
		clustertest.WantRefusal(t, refused, action, subject)
	}
	// A stale read that the user may make, of a key that does not exist.
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv/shared.k?stale", "", "Authorization", basic("app", "secret")); got.Code != http.StatusNotFound {
		t.Errorf("a stale read returned %d %s, want 404", got.Code, got.Body)
	}
	// The tree contains only the branches that the user may list.
	clustertest.Put(t, n, "other.k", "v")
	if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/tree", "", "Authorization", basic("app", "secret")); !strings.Contains(got.Body, `"keys":1,"entries":[{"match":"app.>","keys":1}]`) {
		t.Errorf("the tree for user app = %d %s, want only the keys under app.", got.Code, got.Body)
	}
	for change, needs := range map[string]string{
		`"op":"renew","key":"app.x","ttl":"1h"`:     "kv.renew.app.x",
		`"op":"check","key":"other.k","if_rev":1`:   "kv.get.other.k",
		`"op":"put","key":"other.k","value":"mine"`: "kv.put.other.k",
	} {
		body := `[{"op":"put","key":"app.k","value":"v"},{` + change + `}]`
		if got := clustertest.Do(t, "POST", n.HTTPURL()+"/v1/batch", body, "Authorization", basic("app", "secret")); got.Code != http.StatusForbidden || !strings.Contains(got.Body, needs) {
			t.Errorf("a batch with %s: %d %s; want %s", change, got.Code, got.Body, needs)
		}
	}
	// A user without permissions can reach only endpoints that reveal nothing about the cluster.
	for _, path := range strings.Fields("/ /v1/openapi.yaml /healthz /readyz /v1/kv /v1/kv/app.k /v1/tree /v1/watch?match=app.k /v1/status /v1/watchers /v1/clients /v1/usage /v1/members /v1/backup /metrics") {
		public := path == "/" || path == "/v1/openapi.yaml" || path == "/healthz" || path == "/readyz"
		if got := clustertest.Do(t, "GET", n.HTTPURL()+path, "", "Authorization", basic("nobody", "secret")); (got.Code == http.StatusOK) != public || !public && got.Code != http.StatusForbidden {
			t.Errorf("%s of a user without permissions: %d %.200s", path, got.Code, got.Body)
		}
	}
}

// TestClientsAndUsageNeedTwoPermissions: a user who may not see the watchers must not see the
// clients, and one who may only list keys must not see the deleted ones.
func TestClientsAndUsageNeedTwoPermissions(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	clustertest.Tuning(&config).CensusSample = func() {}
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(
		`{user: ops, password: secret, permissions: {publish: ["kv.node.>"], subscribe: {deny: ">"}}}`,
		`{user: team, password: secret, permissions: {publish: {allow: ["kv.>"], deny: ["kv.node.watchers"]}, subscribe: {deny: ">"}}}`,
		`{user: lister, password: secret, permissions: {publish: ["kv.node.watchers", "kv.list.app"], subscribe: {deny: ">"}}}`,
		`{user: app, password: secret, keys: {read: ["app"]}}`,
	))
	n := clustertest.StartReady(t, config)
	for _, c := range []struct{ user, path, needs string }{ // needs is "" if the request is allowed
		{"ops", "/v1/clients", ""},
		{"team", "/v1/clients", "kv.node.watchers"},
		{"lister", "/v1/clients", "kv.node.clients"},
		{"app", "/v1/usage?match=app.>", ""},
		{"ops", "/v1/usage?match=app.>", "kv.list.app"},
		{"lister", "/v1/usage?match=app.>", "kv.since.app"},
	} {
		got := clustertest.Do(t, "GET", n.HTTPURL()+c.path, "", "Authorization", basic(c.user, "secret"))
		if (got.Code == http.StatusOK) != (c.needs == "") || !strings.Contains(got.Body, c.needs) {
			t.Errorf("%s as %s: %d %s; want it to need %q", c.path, c.user, got.Code, got.Body, c.needs)
		}
	}
}

// TestHTTPAuthentication: a user needs the right password. A request without a user needs a token,
// which may be sent as the password of an unknown user name.
func TestHTTPAuthentication(t *testing.T) {
	t.Parallel()
	const (
		all   = http.StatusOK
		none  = http.StatusUnauthorized
		rules = http.StatusForbidden // the user's permissions
	)
	for name, c := range map[string]struct {
		set  func(*node.Config)
		want map[string]int // by Authorization
	}{
		"without tokens": {func(*node.Config) {}, map[string]int{"": none, "Bearer " + clustertest.TokenOne: none, basic("", "x"): none, basic("nobody", "secret"): rules, basic("nobody", "x"): none, basic("nobody", ""): none, basic("gone", "secret"): none}},
		"with tokens": {func(c *node.Config) { c.HTTPTokenFile = clustertest.TokenFile(t, clustertest.TokenOne) },
			map[string]int{"": none, "Bearer " + clustertest.TokenOne: all, basic("", clustertest.TokenOne): all, basic("gone", clustertest.TokenOne): all, basic("gone", "secret"): none, basic("nobody", clustertest.TokenOne): none, basic("nobody", "secret"): rules, basic("admin", "secret"): all}},
		"users only": {func(c *node.Config) {
			c.HTTPTokenFile, c.HTTPUsersOnly = clustertest.TokenFile(t, clustertest.TokenOne), true
		},
			map[string]int{"": none, "Bearer " + clustertest.TokenOne: none, basic("gone", clustertest.TokenOne): none, basic("nobody", "secret"): rules, basic("admin", "secret"): all}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.SingleWithHTTP(t)
			config.NATSConfig = rightsFile(t)
			c.set(&config)
			n := clustertest.StartReady(t, config)
			for shown, want := range c.want {
				if status, resp := withAuthorization(t, "GET", n.HTTPURL()+"/v1/status", shown); status != want || (want == none) != (resp.Header.Get("WWW-Authenticate") != "") {
					t.Errorf("with the authorization %q: status %d, want %d", shown, status, want)
				}
			}
		})
	}
}

// TestHTTPWatchFollowsUserPermissions: an HTTP watch delivers only what its user may subscribe to,
// and ends when that user is changed or removed. Other watches continue.
func TestHTTPWatchFollowsUserPermissions(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = rightsFile(t)
	n := clustertest.StartReady(t, config)
	watch := func(user string) *bufio.Scanner {
		req, err := http.NewRequestWithContext(wait.Bounded(t), "GET", n.HTTPURL()+"/v1/watch?match=>", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.SetBasicAuth(user, "secret")
		resp, err := http.DefaultClient.Do(req)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatal(resp, err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return bufio.NewScanner(resp.Body)
	}
	next := func(lines *bufio.Scanner) string {
		for lines.Scan() {
			if text, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
				return text
			}
		}
		return ""
	}
	reader, admin := watch("viewer"), watch("admin")
	clustertest.Put(t, n, "secret.k", "v")
	clustertest.Put(t, n, "app.k", "v")
	if got := next(reader); !strings.Contains(got, "app.k") {
		t.Errorf("the reader's first change is %s, want app.k", got)
	}
	if got := next(admin); !strings.Contains(got, "secret.k") {
		t.Errorf("the administrator's first change is %s, want secret.k", got)
	}
	next(admin)
	text, err := os.ReadFile(config.NATSConfig)
	if err != nil {
		t.Fatal(err)
	}
	admins, _, _ := strings.Cut(string(text), "{user: prometheus") // with the same hash
	replace(t, config.NATSConfig, admins+"] }")
	if got := next(reader); got != "" {
		t.Errorf("the watch of a removed user received %s, want it closed", got)
	}
	if status, _ := withAuthorization(t, "GET", n.HTTPURL()+"/v1/kv", basic("viewer", "secret")); status != http.StatusUnauthorized {
		t.Errorf("status for a removed user = %d, want 401", status)
	}
	clustertest.Put(t, n, "last.k", "v")
	if got := next(admin); !strings.Contains(got, "last.k") {
		t.Errorf("the watch of a remaining user received %q, want last.k", got)
	}
}

// TestHTTPWatchChecksEachPattern: a pattern gains no right from the one before it.
func TestHTTPWatchChecksEachPattern(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(
		`{user: app, password: secret, permissions: {publish: ["kv.list.app", "kv.since.app"], subscribe: {allow: "watch.>", deny: "watch.live.secret"}}}`))
	n := clustertest.StartReady(t, config)
	url := strings.Replace(n.HTTPURL(), "://", "://app:secret@", 1) + "/v1/watch?match=app.>&match=live.>"
	if got := clustertest.Do(t, "HEAD", url+"&initial", ""); got.Code != http.StatusForbidden {
		t.Errorf("initial values without the right to list one pattern: %+v, want 403", got)
	}
	position := clustertest.Put(t, n, "app.k", "v")
	clustertest.Put(t, n, "live.past", "v")
	s := clustertest.WatchHTTP(t, url, fmt.Sprint(position))
	clustertest.Put(t, n, "live.secret", "v")
	clustertest.Put(t, n, "live.k", "v")
	s.Wants("reset", "put live.k v")
}

// TestHTTPPermissionsMatchNATS compares HTTP's decisions with the NATS server's, for permissions of
// every form. There is one difference: nats-server treats the > in a subscription as a token, which
// a permission for a.* covers. The test also checks that users receive bundles for exactly those
// patterns whose events they may all receive.
func TestHTTPPermissionsMatchNATS(t *testing.T) {
	t.Parallel()
	permissions := []string{
		`{publish: "kv.put.a.*", subscribe: "watch.a.*"}`,
		`{publish: {allow: "kv.put.>", deny: "kv.put.a.>"}, subscribe: {allow: "watch.>", deny: "watch.a.>"}}`,
		`{publish: {allow: "kv.put.>", deny: ["kv.put.a", "kv.put.*.b"]}, subscribe: {allow: ["watch.>"], deny: ["watch.a", "watch.*.b"]}}`,
		`{publish: ">", subscribe: ["watch.> workers", "watch.* workers", "watch.b"]}`,
		`{publish: ">", subscribe: {deny: ["other.* workers"]}}`,
		`{publish: [], subscribe: []}`,
		`{publish: ">", subscribe: ["watch.a.>", "watch.b", "_watch.>"]}`,
		`{publish: "kv.put.>", subscribe: {allow: "watch.>", deny: "watch.a.b.>"}}`,
		`{publish: "kv.put.>", subscribe: {allow: ["watch.>", "_watch.>"], deny: ["*.b.>"]}}`,
		`{publish: ">", subscribe: ["*.a", "watch.b.>"]}`,
		`{publish: ">", subscribe: ["*.all"]}`,
	}
	var users []string
	for i, p := range permissions {
		users = append(users, fmt.Sprintf(`{user: u%d, password: secret, permissions: %s}`, i, p))
	}
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(users...))
	n := clustertest.StartReady(t, config)
	clients, err := broker.ReadConfig(config.NATSConfig, config.Subjects)
	if err != nil {
		t.Fatal(err)
	}
	for i, p := range permissions {
		name := fmt.Sprint("u", i)
		user := clients.HTTPUsers(clustertest.ConfigOf(n).Subjects).Find(name)
		refuses := func(act func(*natsgo.Conn)) bool {
			conn := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo(name, "secret"), natsgo.ErrorHandler(func(*natsgo.Conn, *natsgo.Subscription, error) {}))
			defer conn.Close()
			act(conn)
			if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
				t.Fatal(err)
			}
			return conn.LastError() != nil
		}
		for _, form := range strings.Fields("a b a.b a.c a.b.c c.b > * a.> a.* *.b *.> b.*.c") {
			if there := refuses(func(c *natsgo.Conn) { c.SubscribeSync("watch." + form) }); there != (user.Watch(form) != nil) && (i != 0 || form != "a.>") {
				t.Errorf("%s: subscribe to watch.%s: rejected by NATS = %v, but HTTP's check returns %v", p, form, there, user.Watch(form))
			}
			if subject, ok := clustertest.ConfigOf(n).Subjects.Bundles(form); ok {
				forbidden, hides := user.Watch(form) != nil, user.Hides(form)
				for _, key := range []string{"a", "b", "a.b", "a.b.c", "b.a"} {
					forbidden = forbidden || hides != nil && strings.HasPrefix(key, strings.TrimSuffix(form, ">")) && hides(key)
				}
				bundle, _ := clustertest.ConfigOf(n).Subjects.Bundle(form, "")
				passes := false
				refuses(func(c *natsgo.Conn) {
					sub, err := c.SubscribeSync(subject)
					own := clustertest.Inside(n).Broker.Publisher
					if err = errors.Join(err, c.FlushWithContext(wait.Bounded(t)), own.Publish(bundle, nil), own.FlushWithContext(wait.Bounded(t)), c.FlushWithContext(wait.Bounded(t))); err != nil {
						t.Fatal(err)
					}
					for m, err := sub.NextMsg(time.Nanosecond); err == nil; m, err = sub.NextMsg(time.Nanosecond) {
						passes = passes || len(m.Data) == 0 // other messages carry events for the keys that this test puts
					}
				})
				if wild := strings.Contains(p, `"*`); passes == forbidden && (passes || !wild) { // with such a permission no bundle is allowed
					t.Errorf("%s: bundle of %s: delivered by NATS = %v, some events forbidden = %v; want exactly one of the two", p, form, passes, forbidden)
				}
			}
			if strings.ContainsAny(form, "*>") {
				continue
			}
			here := user.Write(protocol.Operation{Key: form})
			if there := refuses(func(c *natsgo.Conn) { c.Publish("kv.put."+form, nil) }); there != (here != nil) {
				t.Errorf("%s: publish to kv.put.%s: rejected by NATS = %v, but HTTP's check returns %v", p, form, there, here)
			}
		}
	}
}
