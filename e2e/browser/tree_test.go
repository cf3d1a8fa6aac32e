package browser

import (
	"context"
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/node"
)

// rows is an expression for the tree as it is shown: the level of each row, its name and its number
// of keys.
const rows = `[...document.querySelectorAll("#tree a")].map(a =>
	a.ariaLevel + a.querySelector(".name").textContent + (a.querySelector(".count")?.textContent ?? "")).join("|")`

// openEmpty is like open, but waits for the empty tree, so that later branches start out collapsed.
func openEmpty(t *testing.T) (*node.Node, context.Context) {
	t.Helper()
	n, ctx := open(t)
	await(t, ctx, "the tree is loaded", `document.querySelector("#found").textContent.startsWith("No keys")`)
	return n, ctx
}

// TestSmallStore: only a small tree starts out expanded, and the store's size is explained.
func TestSmallStore(t *testing.T) {
	n := start(t, "127.0.0.1:0")
	put := func(key string) {
		t.Helper()
		if _, err := n.Put(t.Context(), key, nil); err != nil {
			t.Fatal(err)
		}
	}
	put("demo.count")
	put("demo.menu.a")
	ctx := browse(t, n.HTTPURL())
	await(t, ctx, "the tree is expanded", rows+` === "1demo2|2count|2menu1|3a"`)
	do(t, ctx, click(`#tree a[title="demo.>"]`))
	put("demo.time")
	await(t, ctx, "a collapsed branch stays so", rows+` === "1demo3"`)
	await(t, ctx, "the history's share is shown", `/including .*B reserved for history/.test(document.querySelector("#data").textContent)`)
	for i := range 30 {
		put(fmt.Sprint("demo.", i))
	}
	await(t, browse(t, n.HTTPURL()), "a larger tree is collapsed", rows+` === "1demo33"`)
}

// TestTree: keys are shown as a tree with counts, which follows changes. A URL links to a key in
// it.
func TestTree(t *testing.T) {
	n, ctx := openEmpty(t)
	put := func(key string) {
		t.Helper()
		if _, err := n.Put(ctx, key, []byte("value of "+key)); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range []string{"app.color", "app.menu.a", "app.menu.b", "top"} {
		put(key)
	}
	await(t, ctx, "the branches are shown", rows+` === "1app3|1top"`)
	do(t, ctx, click(`#tree a[title="app.>"]`))
	await(t, ctx, "a branch opens", rows+` === "1app3|2color|2menu2|1top"`)
	put("app.menu.c")
	await(t, ctx, "it follows changes", rows+` === "1app4|2color|2menu3|1top"`)
	do(t, ctx, click(`#tree a[title="app.color"]`))
	await(t, ctx, "a key opens", `location.hash === "#keys/app.color" && document.querySelector("#value").value === "value of app.color"`)
	visit(t, ctx, "#keys/app.menu.b")
	await(t, ctx, "an address opens what is above its key", rows+` === "1app4|2color|2menu3|3a|3b|3c|1top"`)
	await(t, ctx, "and marks the key", `document.querySelector("#tree [aria-selected=true]")?.title === "app.menu.b"`)
	for _, key := range []string{"app.menu.a", "app.menu.b", "app.menu.c"} {
		if _, err := n.Delete(ctx, key); err != nil {
			t.Fatal(err)
		}
	}
	await(t, ctx, "an empty branch goes", rows+` === "1app1|2color|1top"`)
}

// TestBranchEmptiesTheEditor: by a click or a URL, but not without asking about unsaved changes.
func TestBranchEmptiesTheEditor(t *testing.T) {
	n, ctx := openEmpty(t)
	putBy(t, n, "app.color", "red", "ann")
	putBy(t, n, "db.host", "h", "ann")
	const branch = `#tree a[title="db.>"]`
	isEmpty := func() {
		t.Helper()
		await(t, ctx, "only the branch is selected", `location.hash === "#keys/db." && document.querySelector("#tree [aria-selected=true]")?.title === "db.>" &&
			!document.querySelector("#key").value && !document.querySelector("#value").value && document.querySelector("#delete").hidden`)
	}
	opens(t, ctx, "app.color", "red")
	visit(t, ctx, "#keys/db.")
	isEmpty()
	opens(t, ctx, "app.color", "red")
	fill(t, ctx, "#value", "blue")
	do(t, ctx, click(branch))
	sure(t, ctx, "app.color", false)
	opens(t, ctx, "app.color", "blue")
	do(t, ctx, click(branch))
	sure(t, ctx, "app.color", true)
	isEmpty()
}

// TestTreeSearch: a search shows the keys whose name contains the text.
func TestTreeSearch(t *testing.T) {
	n, ctx := openEmpty(t)
	for _, key := range []string{"app.color", "app.menu.Color", "other"} {
		if _, err := n.Put(ctx, key, nil); err != nil {
			t.Fatal(err)
		}
	}
	fill(t, ctx, "#find", "color")
	await(t, ctx, "it finds keys", rows+` === "1app.color|1app.menu.Color" && document.querySelector("#found").textContent.startsWith("2 keys contain")`)
	fill(t, ctx, "#find", "")
	await(t, ctx, "the tree comes back", rows+` === "1app2|1other"`)
}

// TestTreeHasEveryKey: any key is displayed correctly in the tree, and a click reads it.
func TestTreeHasEveryKey(t *testing.T) {
	n, ctx := openEmpty(t)
	for _, key := range []string{`<img src=x onerror="document.body.remove()">`, `a%2e..\b `, "a/../b", "..", "50%", "*", "é?#", "line\nend", "\xff"} {
		if _, err := n.Put(ctx, key, []byte("value of "+quote(key))); err != nil {
			t.Fatal(err)
		}
		// Opens all branches. The key is the only one, so its row is the last.
		await(t, ctx, "the key is shown", `(last => {
			if (last?.ariaExpanded === "false") last.click();
			return last && !last.ariaExpanded;
		})(document.querySelector("#tree").lastElementChild)`)
		shown := ask[string](t, ctx, `[...document.querySelectorAll("#tree .name")].map(e => e.textContent).join(".")`)
		want := map[string]string{"line\nend": "line%0Aend", "\xff": "%FF"}[key] // these have no text that a field could take
		if want == "" {
			want = key
		}
		if shown != want {
			t.Errorf("%q is shown as %q", key, shown)
		}
		do(t, ctx, click(`#tree a:last-child`))
		await(t, ctx, "a click reads "+quote(key), `document.querySelector("#value").value === `+quote("value of "+quote(key)))
		do(t, ctx, click("#delete"))
		sure(t, ctx, want, true)
		await(t, ctx, "it is gone", `!document.querySelector("#tree").children.length`)
		if _, err := n.Get(ctx, key); err == nil {
			t.Errorf("%q is still there", key)
		}
	}
}
