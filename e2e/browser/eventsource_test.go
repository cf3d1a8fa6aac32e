package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// startSite serves an empty page.
func startSite(t *testing.T) *httptest.Server {
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a page") }))
	t.Cleanup(site.Close)
	return site
}

// TestCrossOriginEventSource: a page from an origin in HTTPOrigins watches a key. Its EventSource
// reconnects, even though the node has too many watches at first.
func TestCrossOriginEventSource(t *testing.T) {
	site := startSite(t)
	ctx := openTab(t, site.URL)
	n := nodetest.Start(t, func(c *node.Config) {
		c.HTTP, c.HTTPOrigins = "127.0.0.1:0", []string{site.URL}
		c.Watchers = fanout.RegistryOptions{MaxWatchers: 1}
	})
	other, err := n.Watch(ctx, "k")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Stop()
	ask[bool](t, ctx, fmt.Sprintf(`(() => {
		window.seen = "", window.refused = 0;
		window.source = new EventSource(%q);
		source.onerror = () => refused++;
		source.onmessage = e => seen += JSON.parse(e.data).value;
		return true;
	})()`, n.HTTPURL()+"/v1/watch?match=k&initial"))
	await(t, ctx, "the node has refused the watch", `refused > 0`)
	other.Stop()
	if _, err := n.Put(ctx, "k", []byte("new")); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "the page receives the change", `seen === "new"`)
}

// TestEventSourceResumes: a page receives what has changed while it was disconnected, even if its
// last ID came without a change. That is so at the start of a watch, and after a batch.
func TestEventSourceResumes(t *testing.T) {
	site := startSite(t)
	ctx := openTab(t, site.URL)
	n := nodetest.Start(t, func(c *node.Config) { c.HTTPOrigins = []string{site.URL} })
	link := startLink(t, n)
	ask[bool](t, ctx, fmt.Sprintf(`(() => {
		window.seen = { quiet: [], batch: [] }, window.positions = { quiet: 0, batch: 0 };
		for (const name in seen) {
			const source = new EventSource(%q + name + ".>");
			source.onmessage = e => seen[name].push(JSON.parse(e.data).value);
			source.addEventListener("position", () => positions[name]++);
		}
		return true;
	})()`, link.URL+"/v1/watch?match="))
	await(t, ctx, "both watches have a position", `positions.quiet && positions.batch`)
	if _, err := n.Batch(ctx, []node.Op{node.OpPut("batch.a", []byte("a")), node.OpPut("batch.b", []byte("b"))}); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "the batch is complete", `seen.batch.length === 2 && positions.batch > 1`)
	link.interrupt(func() {
		putBy(t, n, "quiet.a", "missed", "ann")
		putBy(t, n, "batch.a", "missed", "ann")
	})
	await(t, ctx, "each change arrives once", `seen.quiet.join() === "missed" && seen.batch.join() === "a,b,missed"`)
}
