package browser

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestPageReconnects: the UI reports when the node is gone, and resumes when it is back.
func TestPageReconnects(t *testing.T) {
	n, ctx := open(t)
	address := strings.TrimPrefix(n.HTTPURL(), "http://")
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "it says that the connection is lost", `document.querySelector("#state").textContent.includes("connection lost")`)
	visit(t, ctx, "#keys/back")
	answers(t, ctx, "Is the node running?")
	n = start(t, address)
	await(t, ctx, "it is connected again, and no error stays", `document.querySelector("#state").dataset.state === "good" && !document.querySelector("#answer").textContent`)
	for i := 0; ; i++ {
		if _, err := n.Put(ctx, "back", []byte(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
		if ask[bool](t, ctx, `document.querySelector("#changes").textContent.includes("back")`) {
			return
		}
	}
}

// TestPageShowsSlowWatchers: the page lists watchers that have lost changes.
func TestPageShowsSlowWatchers(t *testing.T) {
	n, ctx := open(t)
	await(t, ctx, "nobody is slow", `!document.querySelector("#slow-none").hidden`)
	w, err := n.Watch(ctx, "slow.*", fanout.WithBuffer(1))
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	for i := range 4 {
		if _, err := n.Put(ctx, "slow.key", []byte(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
	}
	await(t, ctx, "a slow watcher is shown, with its losses", `document.querySelector("#slow-watchers td")?.textContent === "slow.*" &&
		document.querySelectorAll("#slow-watchers td")[2].textContent === "3" && document.querySelector("#slow-none").hidden`)
}

// TestPageByKeyboard: a key is found, changed and saved without a mouse, and Tab reaches every
// control.
func TestPageByKeyboard(t *testing.T) {
	n, ctx := open(t)
	for _, key := range []string{"app.color", "app.menu.color", "other"} {
		if _, err := n.Put(ctx, key, []byte("old ")); err != nil {
			t.Fatal(err)
		}
	}
	press := func(keys string) {
		t.Helper()
		do(t, ctx, chromedp.KeyEvent(keys))
	}
	focused := func(what, expression string) {
		t.Helper()
		await(t, ctx, what+" has the focus", `document.activeElement`+expression)
	}
	// chromedp.KeyEvent would send the character even if the page had handled the key.
	if _, err := chromedp.Call(ctx, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Key: "/", Text: "/"}); err != nil {
		t.Fatal(err)
	}
	focused("the search", `.id === "find"`)
	press("MENU")
	await(t, ctx, "it finds a key", `document.querySelector("#tree").children.length === 1`)
	press(kb.ArrowDown)
	focused("the key", `.title === "app.menu.color"`)
	press(kb.Enter)
	await(t, ctx, "it is opened", `document.querySelector("#value").value === "old "`)
	reached := map[string]bool{}
	for range 40 {
		press(kb.Tab)
		id := ask[string](t, ctx, `document.activeElement.id || document.activeElement.value || document.activeElement.tagName`)
		if outline := ask[string](t, ctx, `(e => getComputedStyle(e).outlineStyle + getComputedStyle(e.closest("#editor") ?? e).boxShadow)(document.activeElement)`); outline == "nonenone" && id != "BODY" {
			t.Errorf("the focused control %s is not marked", id)
		}
		reached[id] = true
	}
	for _, id := range []string{"find", "new", "key", "text", "hex", "value", "ttl", "delete", "put", "match", "pause"} {
		if !reached[id] {
			t.Errorf("Tab does not come to %s", id)
		}
	}
	do(t, ctx, chromedp.Focus("#value"))
	press(kb.End)
	press("new")
	do(t, ctx, chromedp.KeyEvent("s", chromedp.KeyModifiers(chromedp.ModifierCtrl)))
	answers(t, ctx, "Saved at revision")
	if e, err := n.Get(ctx, "app.menu.color"); err != nil || string(e.Value) != "old new" {
		t.Errorf("the value is %q, %v", e.Value, err)
	}
}

// TestPageShowsDeadMember: a member that does not respond is shown in red, and the cluster's status
// says so.
func TestPageShowsDeadMember(t *testing.T) {
	nodes := nodetest.Cluster(t, 3, func(c *node.Config) { c.HTTP = "127.0.0.1:0" })
	ctx := browse(t, nodes[0].HTTPURL()+"#cluster")
	await(t, ctx, "all are well", `document.querySelectorAll("#members [data-state=good]").length === 2 && document.querySelector("#state").dataset.state === "good"`)
	if err := nodes[2].Close(); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "one is down", `document.querySelector("#members [data-state=bad]")?.textContent.startsWith("n3down") &&
		document.querySelector("#state").textContent.endsWith(", n3 is down") && document.querySelector("#state").dataset.state === "wait"`)
}

// legible is an expression for the texts of the page whose contrast is below WCAG AA.
const legible = `(() => {
	const light = color => {
		const [r, g, b] = color.match(/[\d.]+/g).map(v => v / 255).map(v => v <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4);
		return 0.2126 * r + 0.7152 * g + 0.0722 * b;
	};
	const behind = e => {
		for (; e; e = e.parentElement) {
			const color = getComputedStyle(e).backgroundColor;
			if (color !== "rgba(0, 0, 0, 0)") return light(color);
		}
		return 1;
	};
	return [...document.querySelectorAll("body *")]
		.filter(e => e.checkVisibility() && [...e.childNodes].some(n => n.nodeType === 3 && n.data.trim()))
		.filter(e => {
			const [a, b] = [light(getComputedStyle(e).color), behind(e)].sort((x, y) => y - x);
			return (a + 0.05) / (b + 0.05) < 4.5;
		})
		.map(e => e.textContent).join(", ");
})()`

// TestPageInEveryThemeAndSize: each view is readable in the light and the dark scheme, and fits any
// screen. On a phone there is still room for the values of changes.
func TestPageInEveryThemeAndSize(t *testing.T) {
	n, ctx := open(t)
	long := strings.Repeat("long.", 40) + "key"
	if _, err := n.Put(ctx, long, []byte(strings.Repeat("value ", 100))); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "a change is shown", `document.querySelector("#changes").textContent.includes("long.")`)
	for _, view := range []string{"keys", "keys/" + long, "changes", "history", "cluster"} {
		visit(t, ctx, "#"+view)
		await(t, ctx, "the view is shown", fmt.Sprintf(`location.hash === "#%s" && document.body.dataset.view === %q`, view, strings.Split(view, "/")[0]))
		var backs []string
		for _, scheme := range []string{"light", "dark"} {
			if _, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}}); err != nil {
				t.Fatal(err)
			}
			backs = append(backs, ask[string](t, ctx, `getComputedStyle(document.body).backgroundColor`))
			if pale := ask[string](t, ctx, legible); pale != "" {
				t.Errorf("%.9s: with the %s scheme these texts have too little contrast: %s", view, scheme, pale)
			}
		}
		if backs[0] == backs[1] {
			t.Errorf("the background is %s in light and in dark", backs[0])
		}
		for _, width := range []int64{320, 390, 768, 1180, 1920} {
			do(t, ctx, chromedp.EmulateViewport(width, 800, chromedp.EmulateMobile))
			if wide := ask[int64](t, ctx, `document.documentElement.scrollWidth`); wide > width {
				t.Errorf("%.9s: on a screen of %d pixels the page has %d", view, width, wide)
			}
			if view != "changes" {
				continue
			}
			if room := ask[float64](t, ctx, `document.querySelector("#changes .value").getBoundingClientRect().width`); room < 250 {
				t.Errorf("on a screen of %d pixels a value has %.0f", width, room)
			}
		}
	}
}

// TestLongKeysAreShownWhole: keys can differ anywhere, so no list cuts them off.
func TestLongKeysAreShownWhole(t *testing.T) {
	n, ctx := open(t)
	for _, key := range []string{"eu-west-1.payments.checkout.database.pool.max", "eu-west-1.payments.checkout.database.pool.min", "eu-west-2.payments.checkout.database.pool.min"} {
		putBy(t, n, "config.production.kubernetes."+key, "32", "ann")
	}
	fill(t, ctx, "#find", "pool")
	for view, selector := range map[string]string{"keys": "#tree .name", "changes": "#changes .key", "history": "#timeline li a"} {
		visit(t, ctx, "#"+view)
		keys := `[...document.querySelectorAll(` + quote(selector) + `)].filter(e => e.checkVisibility() && e.textContent.includes(".pool."))`
		await(t, ctx, view+" lists the keys", `document.body.dataset.view === `+quote(view)+` && `+keys+`.length === 3`)
		for _, width := range []int64{375, 1440} {
			do(t, ctx, resize(width, 800))
			if ask[bool](t, ctx, keys+`.some(e => e.scrollWidth > e.clientWidth || e.offsetHeight > e.parentNode.offsetHeight)`) {
				t.Errorf("at %d pixels, the view %s cuts off a key", width, view)
			}
		}
	}
}

// TestEventRateSaysWhatItCounts: the node does not know how many NATS subscribers receive an event.
func TestEventRateSaysWhatItCounts(t *testing.T) {
	_, ctx := open(t)
	awaitText(t, ctx, "figure:has(#deliveries)", "Events sent/s")
	awaitText(t, ctx, ".figures .note", "once for all NATS subscribers")
}

// TestPageMissesNoChange: the UI shows what has changed while it was disconnected.
func TestPageMissesNoChange(t *testing.T) {
	n := start(t, "127.0.0.1:0")
	link := startLink(t, n)
	ctx := browse(t, link.URL)
	wait.Eventually(t, "the page watches", func() bool { return n.Status().Events.Watchers > 0 })
	link.interrupt(func() { putBy(t, n, "k", "missed", "ann") })
	awaitText(t, ctx, "#changes [data-op=put]", "missed")
}
