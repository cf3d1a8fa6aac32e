package browser

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// intercept returns the URL of a server that passes each request to handle, along with its body and
// a proxy to the node.
func intercept(t *testing.T, n *node.Node, handle func(w http.ResponseWriter, r *http.Request, body []byte, node http.Handler)) string {
	target, err := url.Parse(n.HTTPURL())
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		handle(w, r, body, proxy)
	}))
	t.Cleanup(func() {
		server.Config.Close() // ends the watches, for which the next call would wait
		server.Close()
	})
	return server.URL
}

// TestUnconfirmedCreationOverwritesNothing: a creation that a proxy has given up cannot bring back
// a key that the page has since created and deleted.
func TestUnconfirmedCreationOverwritesNothing(t *testing.T) {
	t.Parallel()
	n, held := start(t, "127.0.0.1:0"), make(chan func(), 1)
	ctx := browse(t, intercept(t, n, func(w http.ResponseWriter, r *http.Request, body []byte, node http.Handler) {
		if !bytes.Contains(body, []byte("delayed")) {
			node.ServeHTTP(w, r)
			return
		}
		attempt := r.Clone(t.Context())
		held <- func() { node.ServeHTTP(httptest.NewRecorder(), attempt) }
		w.WriteHeader(http.StatusGatewayTimeout)
	}))
	visit(t, ctx, "#keys/k")
	answers(t, ctx, "This key does not exist")
	fill(t, ctx, "#value", "delayed")
	do(t, ctx, click("#put"))
	answers(t, ctx, "504")
	fill(t, ctx, "#value", "later")
	do(t, ctx, click("#put"))
	answers(t, ctx, "Created at revision")
	do(t, ctx, click("#delete"))
	sure(t, ctx, "k", true)
	answers(t, ctx, "Deleted k")
	wait.Receive(t, "the first attempt", held)()
	if e, err := n.Get(ctx, "k"); err == nil {
		t.Errorf("the key is back, with the value %q", e.Value)
	}
}

// TestSaveUndoesNoRenewal: a renewal just before the save arrives stays in effect.
func TestSaveUndoesNoRenewal(t *testing.T) {
	t.Parallel()
	n := start(t, "127.0.0.1:0")
	if _, err := n.Put(t.Context(), "k", []byte("old"), node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	ctx := browse(t, intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ []byte, node http.Handler) {
		if r.Method == http.MethodPost {
			if err := n.Renew(t.Context(), "k", 9*time.Hour); err != nil {
				t.Error(err)
			}
		}
		node.ServeHTTP(w, r)
	}))
	opens(t, ctx, "k", "old")
	fill(t, ctx, "#value", "new")
	do(t, ctx, click("#put"))
	answers(t, ctx, "Saved at revision")
	e, err := n.Get(ctx, "k")
	if left, _ := n.Remaining(e); err != nil || left.Round(time.Hour) != 9*time.Hour {
		t.Errorf("the key has %v left, %v; want 9h", left, err)
	}
}

// TestLargePutFromAPage: a cross-origin page can write a large value, also to a node that has no
// clock, and therefore sends no CORS headers for its path.
func TestLargePutFromAPage(t *testing.T) {
	t.Parallel()
	site := httptest.NewServer(http.FileServer(http.Dir("../../clients/javascript/src")))
	t.Cleanup(site.Close)
	ctx := openTab(t, site.URL)
	n := nodetest.Start(t, func(c *node.Config) { c.HTTPOrigins = []string{site.URL} })
	withoutClock := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ []byte, node http.Handler) {
		if r.URL.Path == "/v1/clock" {
			node = http.NotFoundHandler()
		}
		r.Header.Del("Watch-Window")
		node.ServeHTTP(w, r)
	})
	withClock := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ []byte, node http.Handler) {
		if r.Header.Get("Watch-Window") == "ask" {
			t.Error("the page uploaded its value to get a reading")
		}
		node.ServeHTTP(w, r)
	})
	for _, url := range []string{withoutClock, withClock} {
		ask[int](t, ctx, fmt.Sprintf(`import("/index.js").then(({ Client }) => new Client(%q).put("k", "x".repeat(100_000)))`, url))
	}
}
