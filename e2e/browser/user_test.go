package browser

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestPageOfRestrictedUser: a user with access to some of the keys sees and can change only those. If something
// is not allowed, the UI states the missing permission.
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
	await(t, ctx, "the page names the permission for the state", `document.querySelector("#members").innerText.includes("kv.node.status")`)
	do(t, ctx, chromedp.Click("#measure-clients"))
	awaitText(t, ctx, "#clients-list", "kv.node.clients")
}
