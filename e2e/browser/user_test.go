package browser

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestPageOfRestrictedUser: a user with access to some of the keys sees and can change only those.
// If something is not allowed, the UI states the missing permission.
func TestPageOfRestrictedUser(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "clients.conf")
	if err := os.WriteFile(file, []byte(`authorization { users = [ {user: app, password: secret, permissions: {
		publish: ["kv.get.app.>", "kv.put.app.>", "kv.list.app"], subscribe: ["watch.app.>"]}} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", file, true })
	for _, key := range []string{"app.color", "other.color"} {
		if _, err := n.Put(t.Context(), key, []byte("blue")); err != nil {
			t.Fatal(err)
		}
	}
	ctx := browse(t, "http://app:secret@"+n.HTTPURL()[len("http://"):])
	await(t, ctx, "the tree has only the branch of the user", `document.querySelector("#tree").innerText.includes("app") && document.querySelectorAll("#tree [aria-level='1']").length === 1`)
	do(t, ctx, chromedp.Evaluate[chromedp.Void](`location.hash = "#keys/app.color"`))
	await(t, ctx, "the key is open", `document.querySelector("#value").value === "blue"`)
	ask[any](t, ctx, `(value => { value.value = "red"; value.dispatchEvent(new Event("input")); document.querySelector("#put").click(); })(document.querySelector("#value"))`)
	await(t, ctx, "the change is saved", `document.querySelector("#answer").innerText.startsWith("Saved")`)
	ask[any](t, ctx, `location.hash = "#keys/other.color"`)
	await(t, ctx, "the page names the permission for the key", `document.querySelector("#answer").innerText.includes("kv.list.other.color")`)
	if value := ask[string](t, ctx, `document.querySelector("#value").value`); value != "" {
		t.Errorf("as the value of a key that it could not read the page shows %q", value)
	}
	await(t, ctx, "the changes start with the user's branch", `document.querySelector("#match").value === "app.>"`)
	ask[any](t, ctx, `location.hash = "#changes/>"`)
	await(t, ctx, "the page names the permission for changes", `document.querySelector("#told").innerText.includes("no permission")`)
	ask[any](t, ctx, `location.hash = "#cluster"`)
	await(t, ctx, "the page names the permission for the state", `document.body.innerText.includes("kv.node.status")`)
}

// TestPageOfTeamUser: for a user of docs/guide/production.md, every tab opens on something that the user
// may see.
func TestPageOfTeamUser(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "users.conf")
	if err := os.WriteFile(file, []byte(`authorization { users = [
		{user: shop-ci, password: secret, keys: {write: ["shop", "locks.shop"], read: "status.shop"}} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) {
		c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", file, true
		c.MaxPrefixBytes = map[string]int64{"shop": 16 << 20, "status.shop": 1 << 20, "search": 64 << 20}
	})
	// wantTabs opens a new page, and waits on each tab for an expression to become true.
	wantTabs := func(tabs [][2]string) context.Context {
		ctx := browse(t, "http://shop-ci:secret@"+n.HTTPURL()[len("http://"):])
		awaitText(t, ctx, "header", "Logged in as shop-ci")
		for _, tab := range tabs {
			visit(t, ctx, tab[0])
			await(t, ctx, tab[0]+" shows that "+tab[1], "document.body.dataset.view === "+quote(tab[0][1:])+" && "+tab[1])
			if shown := ask[[]string](t, ctx, `[...document.querySelectorAll("[data-state=bad], .refused")].filter(e => e.checkVisibility()).map(e => e.innerText)`); len(shown) > 0 {
				t.Errorf("%s opens on the errors %q", tab[0], shown)
			}
		}
		return ctx
	}
	shows := func(text string) string { return "document.body.innerText.includes(" + quote(text) + ")" }
	wantTabs([][2]string{
		{"#keys", shows("No keys yet")},
		{"#changes", shows("you may read only under locks.shop, shop and status.shop")},
		{"#history", shows("you may read only under locks.shop, shop and status.shop")},
		{"#rollout", shows("Enter the prefix")},
		{"#cluster", shows("There are no keys")},
	})

	const report = `{"name":"web1","state":"pending"}`
	for key, value := range map[string]string{
		"shop.port": "8000", "locks.shop.deploy": "held", "status.shop.web1": report, "search.port": "9000", "status.search.web1": report,
	} {
		if _, err := n.Put(t.Context(), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	ctx := wantTabs([][2]string{
		{"#keys", shows("3 keys")},
		{"#changes", `document.querySelector("#match").value === "shop.>" && ` + shows("8000")},
		{"#history", `document.querySelector("#timeline-match").value === "shop.>" && !` + shows("Loading")},
		{"#rollout", `document.querySelector("#rollout-prefix").value === "status.shop" && ` + shows("0 of 1 are current")},
		{"#cluster", shows("16.0 MiB") + " && " + shows("1.0 MiB") + " && !" + shows("search") + " && !" + shows("Slow watchers")},
	})
	visit(t, ctx, "#rollout/status.search")
	awaitText(t, ctx, "#rollout-note", "you may read only under")
}

// TestUndoOfATeamUser: it covers the keys that the user may write, and says what it may leave.
func TestUndoOfATeamUser(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "users.conf")
	if err := os.WriteFile(file, []byte(`authorization { users = [
		{user: web, password: secret, keys: {write: ["shop.web", "shop.cdn"], read: "shop"}} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", file, true })
	importInParts(t, n, []nats.Operation{{Key: "shop.web.k"}, {Key: "shop.cdn.k"}, {Key: "shop.db.k"}, {Key: "search.k"}})
	ctx := browse(t, "http://web:secret@"+n.HTTPURL()[len("http://"):])
	visit(t, ctx, "#history/shop.web.>")
	awaitText(t, ctx, "#timeline article", "shop.web.k")
	do(t, ctx, click("#timeline .undo"))
	awaitText(t, ctx, "#plan-note", "If this revision changed keys outside shop.>, they stay")
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "for 2 keys. The undo leaves shop.db.k,")
}
