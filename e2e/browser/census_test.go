package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node"
)

func awaitTexts(t *testing.T, ctx context.Context, selector string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		awaitText(t, ctx, selector, text)
	}
}

// wantCensusFits checks that nothing in an element needs horizontal scrolling, on a phone or a
// laptop.
func wantCensusFits(t *testing.T, ctx context.Context, selector string) {
	t.Helper()
	for _, width := range []int64{375, 1280} {
		do(t, ctx, resize(width, 800))
		await(t, ctx, fmt.Sprintf("%s fits in %d px", selector, width), fmt.Sprintf(`innerWidth === %d &&
			[...document.querySelectorAll(%s)].every(e => e.getBoundingClientRect().right <= innerWidth)`, width, quote(selector+" *")))
	}
}

func watchAs(t *testing.T, n *node.Node, name, pattern string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), "GET", n.HTTPURL()+"/v1/watch?initial&match="+url.QueryEscape(pattern), nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("User-Agent", name)
	resp, err := http.DefaultClient.Do(r)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("watch %s: %v, %v", pattern, resp, err)
	}
	t.Cleanup(func() { resp.Body.Close() })
}

// TestPageListsClientsAndPrefixes: the tables load only on a click, group a fleet, and show names
// and patterns as text.
func TestPageListsClientsAndPrefixes(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	const markup = "<img src=x onerror=alert(1)>"
	long := "<img/" + strings.Repeat("x", 100)
	putBy(t, n, "app.db.host", "db1", "ann")
	putBy(t, n, long+".k", "v", "ann")
	for i := range 25 {
		watchAs(t, n, fmt.Sprintf("api on web-%d (0.15.0)", i), "app.>")
	}
	watchAs(t, n, markup, "app.*.host")
	watchAs(t, n, long, long+".>")

	opens(t, ctx, "app.db.host", "db1")
	fill(t, ctx, "#value", "edited") // adds a button
	wantCensusFits(t, ctx, ".tools")
	do(t, ctx, click("#reset"), click("#show-watchers"))
	awaitTexts(t, ctx, "#watching", "api on * (0.15.0)", "25 hosts", "app.> (25)", markup, "app.*.host")
	if text := ask[string](t, ctx, `document.querySelector("#watching").textContent`); strings.Contains(text, long) {
		t.Errorf("the dialog lists the watcher of another key: %s", text)
	}
	wantCensusFits(t, ctx, "#watching")
	do(t, ctx, click("#watching-close"))

	visit(t, ctx, "#cluster")
	do(t, ctx, click("#measure-usage"), click("#measure-clients"))
	awaitTexts(t, ctx, "#clients-list", "25 hosts", markup, long+".>", "browser")
	awaitTexts(t, ctx, "#usage-list", long+".>", "Total of >")
	wantCensusFits(t, ctx, ".cards .census")
	if ask[bool](t, ctx, `document.querySelector(".census img") !== null`) {
		t.Error("a name or pattern became HTML")
	}
	do(t, ctx, click("#usage-list tr:nth-child(2) button"))
	awaitTexts(t, ctx, "#usage-list", "app.db.>", "Total of app.>")
	do(t, ctx, click("#usage-list > button"))
	awaitTexts(t, ctx, "#usage-list", "Total of >")
	if requests := ask[int](t, ctx, `performance.getEntriesByType("resource").filter(r => /v1\/(clients|usage)/.test(r.name)).length`); requests > 5 {
		t.Errorf("5 clicks caused %d requests", requests)
	}
}

func TestPageSaysNobodyWatchesOnlyIfNoneIsMissing(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	putBy(t, n, "k", "v", "ann")
	opens(t, ctx, "k", "v")
	for body, want := range map[string]string{
		`{"clients":[]}`: "No connected client watches this key.",
		`{"clients":[],"missing":[{"node":"n3","reason":"no response"}]}`: "Clients of n3 may be missing: no response.",
	} {
		ask[any](t, ctx, `(next => { window.fetch = async (url, init) => String(url).includes("v1/clients") ? new Response(`+quote(body)+`) : next(url, init); })(fetch)`)
		do(t, ctx, click("#show-watchers"))
		await(t, ctx, "it shows only: "+want, `document.querySelector("#watching-list").innerText.trim() === `+quote(want))
		do(t, ctx, click("#watching-close"))
	}
}
