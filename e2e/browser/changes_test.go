package browser

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/performance"
	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// TestChanges: the UI shows changes as they happen, and renders values as text, not HTML. A watched
// pattern starts with the existing keys.
func TestChanges(t *testing.T) {
	n, ctx := open(t)
	for _, key := range []string{"app.color", "app.size", "other"} {
		if _, err := n.Put(ctx, key, []byte("<b>"+key+"</b>")); err != nil {
			t.Fatal(err)
		}
	}
	await(t, ctx, "a change is shown, as text", `document.querySelector("#changes tr")?.textContent.includes("<b>other</b>")`)
	do(t, ctx, chromedp.Click("#changes a"))
	await(t, ctx, "a click on a key reads it", `document.querySelector("#value").value === "<b>other</b>"`)
	fill(t, ctx, "#match", "app.>")
	do(t, ctx, chromedp.Click("#filter [type=submit]"))
	const shown = `[...document.querySelectorAll("#changes tr")].map(tr => tr.dataset.op + " " + tr.querySelector("a").textContent).join()`
	await(t, ctx, "it begins with what is there", shown+` === "present app.size,present app.color"`)
	if _, err := n.Put(ctx, "other", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Delete(ctx, "app.size"); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "then come the changes", shown+` === "delete app.size,present app.size,present app.color"`)
	if hash := ask[string](t, ctx, `location.hash`); hash != "#changes/app.%3E" {
		t.Errorf("the address is %s", hash)
	}
	visit(t, ctx, "#keys")
	await(t, ctx, "beside the tree are only changes", `[...document.querySelectorAll("#changes tr")].filter(tr => tr.checkVisibility()).length === 1`)
	fill(t, ctx, "#match", "a>")
	do(t, ctx, chromedp.Click("#filter [type=submit]"))
	await(t, ctx, "a bad pattern is explained", `document.querySelector("#told").textContent.includes("bad pattern")`)
	if path := os.Getenv("PICTURE"); path != "" {
		picture(t, n, ctx, path)
	}
}

// TestChangesCountsWhatItDoesNotShow: rows that newer ones have displaced count as well.
func TestChangesCountsWhatItDoesNotShow(t *testing.T) {
	n, ctx := open(t)
	putBy(t, n, "first", "v", "ann")
	awaitText(t, ctx, "#changes", "first")
	changes := ask[int](t, ctx, `document.querySelectorAll("#changes [data-op=put]").length`)
	for batch := range 5 {
		ops := make([]node.Op, 100)
		for k := range ops {
			ops[k] = node.OpPut(fmt.Sprintf("batch%d.%d", batch, k), nil)
		}
		if _, err := n.Batch(ctx, ops); err != nil {
			t.Fatal(err)
		}
		changes += len(ops)
		awaitText(t, ctx, "#changes", fmt.Sprintf("batch%d.99", batch))
	}
	awaitText(t, ctx, "#told", fmt.Sprint(changes-200, " more not shown."))
}

// TestBusyPage: at 10,000 changes per second the UI stays responsive, and shows the newest changes.
func TestBusyPage(t *testing.T) {
	n, ctx := open(t)
	const batches, size = 100, 100 // batches a second, and changes in each batch
	busy, stop := context.WithCancel(ctx)
	var writer sync.WaitGroup
	writer.Go(func() {
		tick := time.NewTicker(time.Second / batches)
		defer tick.Stop()
		for i := 0; busy.Err() == nil; i++ {
			ops := make([]node.Op, size)
			for k := range ops {
				ops[k] = node.OpPut(fmt.Sprintf("busy.%d", k), []byte(fmt.Sprint(i)))
			}
			n.Batch(busy, ops)
			<-tick.C
		}
	})
	defer writer.Wait()
	defer stop()
	await(t, ctx, "it says that there are more than it shows", `document.querySelector("#told").textContent.includes("more not shown")`)
	before := n.Status().Events.Delivered
	begun := time.Now()
	slowest := longestBlock(t, ctx)
	rate := float64(n.Status().Events.Delivered-before) / time.Since(begun).Seconds()
	t.Logf("the page received %.0f changes a second, and was blocked for at most %v", rate, slowest)
	if slowest > time.Second {
		t.Errorf("the page was blocked for %v", slowest)
	}
	if _, err := n.Put(ctx, "now", nil); err != nil {
		t.Fatal(err)
	}
	visit(t, ctx, "#keys/now")
	await(t, ctx, "a key is read beside them", `document.querySelector("#facts").textContent.startsWith("Revision")`)
	stop()
	writer.Wait()
	if _, err := n.Put(ctx, "last", nil); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "it is not busy with what is long past", `document.querySelector("#changes").textContent.includes("last")`)
	if rows := ask[int](t, ctx, `document.querySelector("#changes").rows.length`); rows == 0 || rows > 200 {
		t.Errorf("the list has %d rows", rows)
	}
}

// longestBlock observes 180 frames, and returns the most CPU time that the page's main thread
// needed for three of them. The elapsed time would include pauses of the host.
func longestBlock(t *testing.T, ctx context.Context) (longest time.Duration) {
	t.Helper()
	if _, err := chromedp.Call(ctx, performance.Enable, performance.EnableParams{}); err != nil {
		t.Fatal(err)
	}
	last := threadTime(t, ctx)
	for range 60 {
		ask[float64](t, ctx, `new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => requestAnimationFrame(done))))`)
		now := threadTime(t, ctx)
		longest, last = max(longest, now-last), now
	}
	return longest
}

// threadTime returns the CPU time of the page's main thread.
func threadTime(t *testing.T, ctx context.Context) time.Duration {
	t.Helper()
	result, err := chromedp.Call(ctx, performance.GetMetrics, cdp.Empty{})
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(result.Metrics, func(m *performance.Metric) bool { return m.Name == "ThreadTime" })
	if i < 0 {
		t.Fatal("Chromium does not report the metric ThreadTime")
	}
	return time.Duration(result.Metrics[i].Value * float64(time.Second))
}

// TestHiddenTabDisconnects: a hidden tab holds no connection. When it becomes visible again, it
// shows what changed in the meantime.
func TestHiddenTabDisconnects(t *testing.T) {
	n, ctx := open(t)
	show := func(value string) {
		t.Helper()
		if _, err := n.Put(ctx, "k", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	show("before")
	await(t, ctx, "a change is shown", `document.querySelector("#changes").textContent.includes("before")`)
	if _, err := chromedp.Call(ctx, page.SetWebLifecycleState, page.SetWebLifecycleStateParams{State: page.SetWebLifecycleStateStateFrozen}); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the hidden tab closes its watch", func() bool { return n.Status().Events.Watchers == 0 })
	show("meanwhile")
	if _, err := chromedp.Call(ctx, page.SetWebLifecycleState, page.SetWebLifecycleStateParams{State: page.SetWebLifecycleStateStateActive}); err != nil {
		t.Fatal(err)
	}
	// In headless mode, only this makes a page visible again.
	if _, err := chromedp.Call(ctx, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "what has changed meanwhile is shown", `document.querySelector("#changes").textContent.includes("meanwhile")`)
	show("after")
	await(t, ctx, "it goes on", `document.querySelector("#changes").textContent.includes("after") &&
		document.querySelector("#state").dataset.state === "good"`)
}

func TestLongRevisionsAreShownWhole(t *testing.T) {
	n, ctx := open(t)
	do(t, ctx, chromedp.EmulateViewport(1280, 800))
	visit(t, ctx, "#changes")
	awaitText(t, ctx, "#changes .revision", fmt.Sprint(putBy(t, n, "k", "v", "ann")))
	const fits = `(cell => { cell.textContent = "888888888888"; return cell.clientWidth > 0 && cell.scrollWidth <= cell.clientWidth; })`
	if !ask[bool](t, ctx, fits+`(document.querySelector("#changes .revision"))`) {
		t.Error("a revision of twelve digits is clipped")
	}
}
