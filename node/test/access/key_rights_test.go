package access_test

import (
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const shopUser = `{user: shop, password: p, keys: {write: ["shop", "team.a"], read: ["flags", "svc.db"]}}`

func startWithUsers(t *testing.T, users ...string) (*node.Node, *clustertest.Log) {
	log := &clustertest.Log{}
	c := clustertest.SingleWithHTTP(t)
	clustertest.InMemory(&c)
	c.NATSConfig = clustertest.NATSConfigFile(t, strings.Replace(usersText(users...), "{", "{ timeout: 30,", 1))
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	return clustertest.StartReady(t, c), log
}

func clientAs(t *testing.T, n *node.Node, user string) *nats.Client {
	return clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), append(nats.ClientConn(), natsgo.UserInfo(user, "p"))...))
}

func importKeys(t *testing.T, c *nats.Client, keys ...string) (int, error) {
	return c.Import(wait.Bounded(t), putsOf(keys...), nil)
}

func putsOf(keys ...string) iter.Seq2[nats.Operation, error] {
	return func(yield func(nats.Operation, error) bool) {
		for _, key := range keys {
			if !yield(nats.Operation{Key: key, Value: []byte("imported")}, nil) {
				return
			}
		}
	}
}

// TestOneLineUser: a user with keys can use the whole client within its prefixes, without options
// and without permission errors in the node's log.
func TestOneLineUser(t *testing.T) {
	t.Parallel()
	n, log := startWithUsers(t, shopUser)
	ctx, c := wait.Bounded(t), clientAs(t, n, "shop")
	clustertest.Put(t, n, "flags.dark", "on")
	clustertest.MirrorOf(t, c, "flags.>", nats.WatchOptions{}).Equals("of the readable prefix", map[string]string{"flags.dark": "on"})

	l, err := lock.Acquire(ctx, c, "shop.jobs", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	fenced := []nats.Operation{{Key: "shop", Value: []byte("v")}, l.Held()}
	if _, err := c.Batch(ctx, fenced); err != nil {
		t.Errorf("a fenced write: %v", err)
	}
	l.Release()
	if _, err := c.Batch(ctx, fenced); !errors.Is(err, nats.ErrConflict) {
		t.Errorf("a fenced write without the lock = %v, want ErrConflict", err)
	}
	if written, err := importKeys(t, c, "shop.a", "shop.b"); written != 2 || err != nil {
		t.Fatalf("import = %d, %v; want 2 keys written", written, err)
	}
	a, err := c.Get(ctx, "shop.a")
	if err != nil {
		t.Fatal(err)
	}
	clustertest.WantValue(t, n, "shop.b", "imported", a.Revision) // one batch
	if versions, err := c.History(ctx, "shop.a"); err != nil || len(versions) != 1 {
		t.Errorf("history = %v, %v; want one version", versions, err)
	}
	for _, complaint := range []string{"Violation", `user \"shop\"`} {
		if lines := log.Lines(complaint); lines != nil {
			t.Errorf("the node logged %q, want no such line", lines)
		}
	}
}

// TestBulkWriteAcrossPrefixesIsNotSplit: the user may write each key, but not both in one batch.
func TestBulkWriteAcrossPrefixesIsNotSplit(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, `{user: ci, password: p, keys: {read: "app", write: ["app.a", "app.b"]}}`)
	ctx, c := wait.Bounded(t), clientAs(t, n, "ci")
	importBoth := func(options ...nats.BulkOption) (int, error) {
		return c.Import(ctx, func(yield func(nats.Operation, error) bool) {
			_ = yield(nats.Operation{Key: "app.a.k"}, nil) && yield(nats.Operation{Key: "app.b.k"}, nil)
		}, nil, options...)
	}
	deleteBoth := func(options ...nats.BulkOption) (int, error) { return c.DeleteAll(ctx, "app.>", options...) }
	purgeBoth := func(options ...nats.BulkOption) (int, error) { return c.PurgeAll(ctx, "app.>", options...) }
	for i, write := range []func(...nats.BulkOption) (int, error){importBoth, deleteBoth, importBoth, purgeBoth} {
		before := len(clustertest.KeysOf(t, n, "app.>"))
		if written, err := write(); written != 0 || !errors.Is(err, nats.ErrRequestForbidden) || !strings.Contains(err.Error(), "InParts") {
			t.Errorf("write %d = %d, %v; want 0 and ErrRequestForbidden, with the option", i, written, err)
		}
		if after := len(clustertest.KeysOf(t, n, "app.>")); after != before {
			t.Errorf("write %d failed, but left %d of %d keys", i, after, before)
		}
		if written, err := write(nats.InParts()); written != 2 || err != nil {
			t.Fatalf("write %d in parts = %d, %v; want 2", i, written, err)
		}
	}
}

// TestLayersStayWithinRights: a layered consumer needs no right to all keys. It starts,
// catches up after reconnects, and completes batches without a permission error in the node's log.
func TestLayersStayWithinRights(t *testing.T) {
	t.Parallel()
	if lines := followLayers(t, `"region"`); lines != nil {
		t.Errorf("the node logged %q, want no such line", lines)
	}
}

// TestSiblingLayersStayWithinRights: the user has a right for each, but none for their common prefix.
func TestSiblingLayersStayWithinRights(t *testing.T) {
	t.Parallel()
	if lines := followLayers(t, `"region.all", "region.eu"`); lines != nil {
		t.Errorf("the node logged %q, want no such line", lines)
	}
}

// followLayers checks that a consumer with these rights to the regions stays current across
// reconnects, and returns the node's permission errors.
func followLayers(t *testing.T, regions string) (violations []string) {
	n, log := startWithUsers(t, `{user: admin, password: p}`,
		`{user: shop, password: p, keys: {read: ["shared", "shop", `+regions+`], write: "status.shop"}}`)
	ctx, admin := wait.Bounded(t), clientAs(t, n, "admin")
	conn := clustertest.Connect(t, n.NATSURL(), append(nats.ClientConn(), natsgo.UserInfo("shop", "p"))...)
	type config struct{ Workers int }
	settings, err := nats.OpenSettings(ctx, clustertest.ClientOn(t, conn), []string{"shared", "shop", "region.all", "region.eu"},
		config{}, nil, nats.MirrorOptions{Report: nats.ReportOptions{Prefix: "status.shop"}})
	if err != nil {
		t.Fatal(err)
	}
	defer settings.Close()
	for workers := 1; workers <= 6; workers++ {
		if workers%2 == 0 {
			if err := conn.ForceReconnect(); err != nil {
				t.Fatal(err)
			}
		}
		revision, err := admin.Batch(ctx, []nats.Operation{{Key: "shared.workers", Value: fmt.Append(nil, workers)}, {Key: "other.key"}})
		if err != nil {
			t.Fatal(err)
		}
		if err := settings.WaitApplied(ctx, revision); err != nil || settings.Get().Workers != workers {
			t.Fatalf("WaitApplied = %v with %d workers, want %d", err, settings.Get().Workers, workers)
		}
	}
	return log.Lines("Violation")
}

// TestWritesStayInScope tries to change keys outside the writable prefixes, by every route.
func TestWritesStayInScope(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, shopUser, `{user: nobatch, password: p, permissions: {publish: {allow: "kv.>", deny: ["kv.batch", "kv.put.>", "kv.node.>"]}, subscribe: ">"}}`)
	ctx, c := wait.Bounded(t), clientAs(t, n, "shop")
	conn := clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("shop", "p"), natsgo.CustomInboxPrefix("_INBOX_shop"))
	for _, form := range []string{"flags.dark", "shopping", "shop%2E", "team"} {
		key := strings.ReplaceAll(form, "%2E", ".")
		revision := clustertest.Put(t, n, key, "kept")
		for _, op := range []string{`"put","value":"x"`, `"delete"`, `"renew","ttl":"1s"`, `"check","if_rev":1`} {
			batch := fmt.Sprintf(`[{"op":"put","key":"shop.a","value":"x"},{"key":%q,"op":%s}]`, form, op)
			if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.batch.shop", []byte(batch))); err == nil || !strings.Contains(err.Error(), "allows only shop") {
				t.Errorf("%s: %v", batch, err)
			}
			readable := form == "flags.dark" && strings.Contains(op, "check")
			if got := clustertest.Do(t, "POST", n.HTTPURL()+"/v1/batch", batch, "Authorization", basic("shop", "p")); got.Code != http.StatusForbidden && !readable {
				t.Errorf("%s over HTTP: status %d, want 403", batch, got.Code)
			}
		}
		if _, err := c.Put(ctx, key, nil); !errors.Is(err, nats.ErrRequestForbidden) {
			t.Errorf("put %s: %v", key, err)
		}
		if _, err := c.Batch(ctx, []nats.Operation{{Key: key, Delete: true}}); !errors.Is(err, nats.ErrRequestForbidden) {
			t.Errorf("a batch for %s = %v, want ErrRequestForbidden", key, err)
		}
		clustertest.WantValue(t, n, key, "kept", revision)
	}
	if _, err := clientAs(t, n, "nobatch").Batch(ctx, []nats.Operation{{Key: "shop.a"}}); !errors.Is(err, nats.ErrRequestForbidden) {
		t.Errorf("a scoped batch with kv.batch denied = %v, want ErrRequestForbidden", err)
	}
	if keys := clustertest.KeysOf(t, n, "shop.>"); len(keys) > 0 {
		t.Errorf("a rejected batch wrote %v", keys)
	}
}

func TestImportWithoutBatchPermission(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, `{user: app, password: p, permissions: {publish: "kv.put.app.>", subscribe: "_INBOX_app.>"}}`)
	c := clientAs(t, n, "app")
	if written, err := importKeys(t, c, "app.a", "app.b"); written != 0 || !errors.Is(err, nats.ErrRequestForbidden) {
		t.Errorf("import = %d, %v; want nothing written", written, err)
	}
	if written, err := c.Import(wait.Bounded(t), putsOf("app.a", "app.b"), nil, nats.InParts()); written != 2 || err != nil {
		t.Errorf("import in parts = %d, %v; want 2 keys written", written, err)
	}
	clustertest.WantEntry(t, n, "app.b", "imported")
}

func TestClientFindsPrivateInbox(t *testing.T) {
	t.Parallel()
	pair, err := nkeys.CreateUser()
	if err != nil {
		t.Fatal(err)
	}
	public, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	n, _ := startWithUsers(t, shopUser, `{user: "ann.b@example.com >", password: p, keys: {write: ">"}}`, `{nkey: `+public+`, keys: {write: shop}}`)
	for name, conn := range map[string]*natsgo.Conn{
		"URL":      clustertest.Connect(t, strings.Replace(n.NATSURL(), "://", "://shop:p@", 1)),
		"callback": clustertest.Connect(t, n.NATSURL(), natsgo.UserInfoHandler(func() (string, string) { return "shop", "p" })),
		"odd name": clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("ann.b@example.com >", "p")),
		"NKey":     clustertest.Connect(t, n.NATSURL(), natsgo.Nkey(public, pair.Sign)),
	} {
		if _, err := clustertest.ClientOn(t, conn).Put(wait.Bounded(t), "shop.k", nil); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestClientSurvivesSwitchToKeys: a running client moves to the private inbox when its user is
// rewritten with keys.
func TestClientSurvivesSwitchToKeys(t *testing.T) {
	t.Parallel()
	n, log := startWithUsers(t, `{user: shop, password: p}`)
	ctx, c := wait.Bounded(t), clientAs(t, n, "shop")
	if _, err := c.Put(ctx, "other", nil); err != nil {
		t.Fatal(err)
	}
	replace(t, clustertest.ConfigOf(n).NATSConfig, usersText(shopUser))
	wait.Eventually(t, "the file is reloaded", func() bool { return log.Lines("reloaded the NATS users") != nil })
	if _, err := c.Put(ctx, "shop.k", nil); err != nil {
		t.Error(err)
	}
	if _, err := c.Put(ctx, "other", nil); !errors.Is(err, nats.ErrRequestForbidden) {
		t.Errorf("put outside the new prefixes = %v, want ErrRequestForbidden", err)
	}
}

// TestTreeOfScopedUser: the web UI's tree and search show exactly the readable keys.
func TestTreeOfScopedUser(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, shopUser)
	for _, key := range []string{"shop", "shop-x", "shop.a", "svc.db", "svc.web", "team.a.x", "team.b.x"} {
		clustertest.Put(t, n, key, "")
	}
	for query, want := range map[string]string{
		"":                          "4: shop shop.>=1 svc.>=1 team.>=1",
		"match=svc.>":               "1: svc.db",
		"match=team.>":              "1: team.a.>=1",
		"find=s":                    "4: shop shop.a svc.db",
		"find=s&limit=1":            "4: shop",
		"find=s&limit=1&after=shop": "4: shop.a",
	} {
		page := treeOf(t, clustertest.Do(t, "GET", n.HTTPURL()+"/v1/tree?"+query, "", "Authorization", basic("shop", "p")).Body)
		got := fmt.Sprint(page.Keys, ":")
		for _, e := range page.Entries {
			got += " " + e.Key
			if e.Match != "" {
				got += fmt.Sprint(e.Match, "=", e.Keys)
			}
		}
		if got != want {
			t.Errorf("%s: %q, want %q", query, got, want)
		}
	}
}

// TestRightsAreExplainedAsPrefixes: a user with keys learns its own prefixes, and no one else's,
// also after a reload.
func TestRightsAreExplainedAsPrefixes(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, shopUser, `{user: viewer, password: p, keys: {read: flags}}`, `{user: admin, password: p}`)
	for _, c := range []struct{ user, method, path, want string }{
		{"shop", "PUT", "/v1/kv/flags.dark", "you may write only under shop and team.a"},
		{"shop", "GET", "/v1/history?match=svc.>", "you may read only under flags, shop, svc.db and team.a"},
		{"shop", "GET", "/v1/watch?match=other", "you may read only under flags,"},
		{"shop", "GET", "/v1/status", "kv.node.status"},
		{"viewer", "DELETE", "/v1/kv/flags.dark", "you may not write any keys"},
	} {
		got := clustertest.Do(t, c.method, n.HTTPURL()+c.path, "", "Authorization", basic(c.user, "p"))
		if got.Code != http.StatusForbidden || !strings.Contains(got.Body, c.want) {
			t.Errorf("%s %s as %s: %d %s; want 403 with the reason", c.method, c.path, c.user, got.Code, got.Body)
		}
	}
	ctx := wait.Bounded(t)
	if r, err := clientAs(t, n, "admin").Rights(ctx); !errors.Is(err, nats.ErrNotFound) {
		t.Errorf("rights of a user without keys = %v, %v; want ErrNotFound", r, err)
	}
	viewer := clientAs(t, n, "viewer")
	if r, err := viewer.Rights(ctx); fmt.Sprint(r) != "{[flags] []}" || err != nil {
		t.Errorf("the viewer's rights = %v, %v; want read access to flags only", r, err)
	}
	replace(t, clustertest.ConfigOf(n).NATSConfig, usersText(`{user: viewer, password: p, keys: {write: ">"}}`))
	wait.Eventually(t, "the new rights are served", func() bool {
		r, _ := viewer.Rights(ctx)
		return fmt.Sprint(r) == "{[>] [>]}"
	})
}
