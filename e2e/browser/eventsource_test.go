package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestCrossOriginEventSource: a page from an origin in HTTPOrigins watches a key. Its EventSource reconnects,
// even though the node has too many watches at first.
func TestCrossOriginEventSource(t *testing.T) {
	_, ctx := open(t)
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a page") }))
	t.Cleanup(site.Close)
	n := nodetest.Start(t, func(c *node.Config) {
		c.HTTP, c.HTTPOrigins = "127.0.0.1:0", []string{site.URL}
		c.Watchers = fanout.RegistryOptions{MaxWatchers: 1}
	})
	other, err := n.Watch(ctx, "k")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Stop()
	do(t, ctx, chromedp.Navigate(site.URL))
	ask[string](t, ctx, fmt.Sprintf(`
		window.seen = "", window.refused = 0;
		window.source = new EventSource(%q);
		source.onerror = () => refused++;
		source.onmessage = e => seen += JSON.parse(e.data).value;
		""`, n.HTTPURL()+"/v1/watch?match=k&initial"))
	await(t, ctx, "the node has refused the watch", `refused > 0`)
	other.Stop()
	if _, err := n.Put(ctx, "k", []byte("new")); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "the page receives the change", `seen === "new"`)
}
