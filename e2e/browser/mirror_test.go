package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestMirrorInAPage: a cross-origin page uses the JavaScript client. Its mirror and its lock
// outlast a restart of the node.
func TestMirrorInAPage(t *testing.T) {
	site := httptest.NewServer(http.FileServer(http.Dir("../../clients/javascript/src")))
	t.Cleanup(site.Close)
	ctx := openTab(t, site.URL)
	dir := t.TempDir()
	address := "127.0.0.1:0"
	start := func() *node.Node {
		return nodetest.Start(t, func(c *node.Config) {
			c.HTTP, c.HTTPOrigins = address, []string{site.URL}
			c.InMemory, c.DataDir = false, dir
		})
	}
	n := start()
	put := func(value string) {
		t.Helper()
		if _, err := n.Put(ctx, "flags.sale", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	put("on")
	if got := ask[string](t, ctx, fmt.Sprintf(`(async () => {
		const { Mirror } = await import("/index.js");
		window.flags = await Mirror.open(%q, "flags.>");
		return flags.get("flags.sale");
	})()`, n.HTTPURL())); got != "on" {
		t.Errorf("the page has %q", got)
	}
	if got, want := ask[string](t, ctx, fmt.Sprintf(`(async () => {
		const { Client } = await import("/index.js");
		window.client = new Client(%q, { typed: true });
		window.lock = await client.lock("job", { ttl: 600_000 });
		await client.batch([{ op: "put", key: "app.port", value: 8080, ttl: 600_000 }, lock.fence()]);
		const { revision, value, ttl } = await client.get("app.port");
		await client.compareAndSet("app.port", revision, value + 1);
		const conflict = await client.compareAndSet("app.port", revision, 0).catch(error => error.name);
		const list = await client.list("app.>");
		return JSON.stringify([ttl > 0, conflict, list[0].value, list.revision > revision]);
	})()`, n.HTTPURL())), `[true,"Conflict",8081,true]`; got != want {
		t.Errorf("the client returned %s; want %s", got, want)
	}
	address = n.HTTPURL()[len("http://"):]
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	n = start()
	put("off")
	await(t, ctx, "the page has the change", `flags.get("flags.sale") === "off" && flags.stale === "" && lock.held`)
	if _, err := n.Delete(ctx, ask[string](t, ctx, "lock.key")); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "the page has lost its lock", `lock.signal.reason?.name === "LockLost"`)
}
