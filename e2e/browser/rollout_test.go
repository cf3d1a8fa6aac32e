package browser

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/watchcast/watchcast/e2e/reportcases"
)

func awaitSummary(t *testing.T, ctx context.Context, want string) {
	t.Helper()
	await(t, ctx, "the summary is: "+want,
		`document.querySelector("#rollout-summary").checkVisibility() && document.querySelector("#rollout-summary").textContent === `+quote(want))
}

func verdicts(t *testing.T, ctx context.Context) []reportcases.Verdict {
	t.Helper()
	return ask[[]reportcases.Verdict](t, ctx, `[...document.querySelector("#rollout-rows").rows].map(({ cells: [name, status, detail] }) =>
		({ Name: name.textContent, Status: status.textContent, Detail: detail.textContent }))`)
}

// wantRolloutFits checks the layout on a phone and on a desktop. With SCREENSHOTS=DIR it saves a
// picture of each.
func wantRolloutFits(t *testing.T, ctx context.Context) {
	t.Helper()
	for _, width := range []int64{390, 1440} {
		do(t, ctx, resize(width, 800))
		await(t, ctx, fmt.Sprintf("everything fits in %d px", width), fmt.Sprintf(`innerWidth === %d &&
			[...document.querySelectorAll("nav a, .rollout input, .rollout td, #rollout-counts span")].every(e =>
				e.getBoundingClientRect().right <= innerWidth && (e.matches("input") || e.scrollWidth <= e.clientWidth + 1))`, width))
		if dir := os.Getenv("SCREENSHOTS"); dir != "" {
			png, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d.png", t.Name(), width)), png, 0o644)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestRolloutViewAgreesWithTheCommand runs the cases that TestVerdicts runs with watchcast rollout.
func TestRolloutViewAgreesWithTheCommand(t *testing.T) {
	n, ctx := open(t)
	want := reportcases.Load(t, n)
	do(t, ctx, click(`nav a[href="#rollout"]`))
	await(t, ctx, "the view is open", `document.querySelector("#rollout-prefix").value === "status"`)
	fill(t, ctx, "#rollout-prefix", reportcases.Prefix)
	do(t, ctx, click("#rollout-filter [type=submit]"))
	await(t, ctx, "the prefix is shown", `document.querySelector("#rollout-rows a")?.textContent === "f1"`)
	awaitSummary(t, ctx, fmt.Sprintf("5 of %d are current", len(want)))
	if got := verdicts(t, ctx); !slices.Equal(got, want) {
		t.Errorf("got\n%q\nwant\n%q", got, want)
	}
	if ask[bool](t, ctx, `document.querySelector("#rollout-rows :is(b, img)") !== null`) {
		t.Error("a name or a reason became HTML")
	}
	wantRolloutFits(t, ctx)
}

func TestRolloutViewFollowsAThousandConsumers(t *testing.T) {
	n, ctx := open(t)
	visit(t, ctx, "#rollout/"+reportcases.Prefix)
	await(t, ctx, "it explains how to report", `document.querySelector("#rollout-note").textContent.startsWith("There are no reports")`)
	report := func(from, to int) {
		value := fmt.Sprintf(`{"state":"ok","revision":1,"digests":{"cfg.>":%q}}`, reportcases.Digest(t, n, "cfg.>"))
		for i := from; i < to; i++ {
			reportcases.Put(t, n, fmt.Sprintf("%s.web-%03d", reportcases.Prefix, i), value)
		}
	}
	report(0, 1000)
	awaitSummary(t, ctx, "1,000 of 1,000 are current")
	reportcases.Put(t, n, "cfg.a", "1")
	awaitSummary(t, ctx, "0 of 1,000 are current")
	report(0, 998)
	awaitSummary(t, ctx, "998 of 1,000 are current")
	if rows := verdicts(t, ctx); len(rows) != 200 || rows[0].Name != "web-998" || rows[1].Status != "behind" || rows[2].Status != "current" {
		t.Errorf("want 200 rows that start with the two consumers that are behind, got %d: %v", len(rows), rows[:3])
	}
	wantRolloutFits(t, ctx)
	fill(t, ctx, "#rollout-find", "web-777")
	if rows := verdicts(t, ctx); len(rows) != 1 || rows[0].Name != "web-777" {
		t.Errorf("the filter shows %v", rows)
	}
	n.Close()
	await(t, ctx, "no verdict outlives the connection", `document.querySelector("#rollout-result").hidden`)
}

func TestRolloutViewDistrustsReportsFromABackup(t *testing.T) {
	n, openBefore := open(t)
	reportcases.Put(t, n, "cfg.a", "1")
	reportcases.Report(t, n, "frozen", "cfg.>")
	reportcases.Report(t, n, "idle", "other.>")
	restore := reportcases.Backup(t, n)
	visit(t, openBefore, "#rollout/"+reportcases.Prefix)
	awaitSummary(t, openBefore, "2 of 2 are current")
	restore(n)
	awaitSummary(t, openBefore, "0 of 2 are current")
	openAfter := browse(t, n.HTTPURL()+"#rollout/"+reportcases.Prefix)
	awaitSummary(t, openAfter, "0 of 2 are current")
	if err := n.Renew(t.Context(), reportcases.Prefix+".idle", 2*time.Hour); err != nil {
		t.Fatal(err)
	}
	awaitSummary(t, openAfter, "1 of 2 is current")
}

// awaitRows returns a function that waits for the names and statuses of all rows.
func awaitRows(t *testing.T, ctx context.Context) func(want string) {
	return func(want string) {
		t.Helper()
		await(t, ctx, "the rows are: "+want, `[...document.querySelector("#rollout-rows").rows].map(({ cells: [name, status] }) =>
			name.textContent + " " + status.textContent).join(", ") === `+quote(want))
	}
}

// TestRolloutViewNamesLostConsumers runs the cases that TestLostConsumerIsNamedUntilReplaced runs
// with watchcast rollout.
func TestRolloutViewNamesLostConsumers(t *testing.T) {
	n, ctx := open(t)
	visit(t, ctx, "#rollout/"+reportcases.Prefix)
	reportcases.Lose(t, n, awaitRows(t, ctx))
	awaitSummary(t, ctx, "3 of 4 are current")
}

// TestRolloutViewNamesExpiredReportsFromABackup runs the cases of
// TestExpiredReportFromABackupIsGone.
func TestRolloutViewNamesExpiredReportsFromABackup(t *testing.T) {
	n, ctx := open(t)
	visit(t, ctx, "#rollout/"+reportcases.Prefix)
	reportcases.Restore(t, n, awaitRows(t, ctx))
}
