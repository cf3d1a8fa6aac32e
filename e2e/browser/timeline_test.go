package browser

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func awaitText(t *testing.T, ctx context.Context, selector, want string) {
	t.Helper()
	await(t, ctx, selector+" shows "+want, `document.querySelector(`+quote(selector)+`)?.textContent.includes(`+quote(want)+`)`)
}

func visible(selector string) string {
	return `Boolean(document.querySelector(` + quote(selector) + `)?.checkVisibility())`
}

func importInParts(t *testing.T, n *node.Node, operations []nats.Operation) {
	t.Helper()
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for batch := range slices.Chunk(operations, nats.MaxOperations) {
		if _, err := c.Batch(t.Context(), batch); err != nil {
			t.Fatal(err)
		}
	}
}

func TestUndoABadImport(t *testing.T) {
	n, ctx := open(t)
	const markup = "<img src=x onerror=alert(1)>"
	for _, key := range []string{"shop.a", "shop.b", "shop.secret", "other.k"} {
		putBy(t, n, key, "good", "ann")
	}
	bad := []nats.Operation{{Key: "shop.a", Value: []byte(markup)}, {Key: "shop.b", Delete: true}, {Key: "shop.secret", Delete: true, Purge: true}}
	for i := range 200 {
		bad = append(bad, nats.Operation{Key: fmt.Sprint("shop.new.", i), Value: []byte("bad")})
	}
	importInParts(t, n, bad)
	putBy(t, n, "other.k", "later", "bob")

	visit(t, ctx, "#history/shop.new.>") // matches only a part of the first batch
	awaitText(t, ctx, "#timeline article:nth-child(2)", "and 115 more")
	visit(t, ctx, "#keys/shop.")
	do(t, ctx, click(`nav a[href="#history"]`))
	const firstPart = "#timeline article:nth-child(2)"
	awaitText(t, ctx, firstPart, "putshop.a-good\n+"+markup+"\ndeleteshop.b-good\n")
	awaitText(t, ctx, firstPart, "and 118 more")
	awaitText(t, ctx, "#timeline article", "and 65 more")
	awaitText(t, ctx, "#timeline-parts", "To undo all parts, revert to before the first")
	do(t, ctx, click(firstPart+" .revert"))
	awaitText(t, ctx, "#plan-diff", "restore shop.a\n-"+markup+"\n+good\nrestore shop.b\n+good\ndelete shop.new.0\n-bad\n")
	awaitText(t, ctx, "#plan-note", "not restored: shop.secret")
	wantStored(t, n, "shop.a", markup)
	if ask[bool](t, ctx, `document.querySelector("img") !== null`) {
		t.Error("a value became markup")
	}
	before := n.Revision()
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "Reverted 202 keys")
	if made := n.Revision() - before; made != 1 {
		t.Errorf("the revert made %d revisions, want 1", made)
	}
	for key, want := range map[string]string{"shop.a": "good", "shop.b": "good", "other.k": "later"} {
		wantStored(t, n, key, want)
	}
	if keys := n.Status().Keys; keys != 3 {
		t.Errorf("%d keys are left, want 3", keys)
	}
}

// TestUndoOneRevision: later revisions stay, even if another key has lost versions since.
func TestUndoOneRevision(t *testing.T) {
	n, ctx := open(t)
	for _, key := range []string{"shop.a", "shop.b", "shop.busy"} {
		putBy(t, n, key, "good", "ann")
	}
	importInParts(t, n, []nats.Operation{{Key: "shop.a", Value: []byte("bad")}, {Key: "shop.b", Delete: true}, {Key: "shop.c", Value: []byte("bad")}})
	bad := n.Revision()
	for i := range 11 {
		putBy(t, n, "shop.busy", fmt.Sprint(i), "job")
	}
	undo := func() {
		t.Helper()
		do(t, ctx, click("#timeline-filter button"))
		await(t, ctx, "it offers the undo", `(card => card && !card.querySelector(".undo").click())(
			[...document.querySelectorAll("#timeline article")].find(a => a.querySelector("b").textContent === `+quote(fmt.Sprint("Revision ", bad))+`))`)
	}
	putBy(t, n, "shop.c", "hotfix", "cem")
	visit(t, ctx, "#history/shop.>")
	undo()
	awaitText(t, ctx, "#plan-note", "because of a later change to shop.c.")
	if !ask[bool](t, ctx, `document.querySelector("#plan-apply").disabled`) {
		t.Error("a partial undo is offered")
	}
	do(t, ctx, click("#plan-close"))

	putBy(t, n, "shop.c", "bad", "cem")
	undo()
	awaitText(t, ctx, "#plan-diff", "restore shop.a\n-bad\n+good\nrestore shop.b\n+good\ndelete shop.c\n-bad\n")
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", fmt.Sprintf("Undid revision %d for 3 keys", bad))
	for key, want := range map[string]string{"shop.a": "good", "shop.b": "good", "shop.busy": "10"} {
		wantStored(t, n, key, want)
	}
}

func TestUndoLooksPastAMove(t *testing.T) {
	n, ctx := open(t)
	put := func(key, value string, rank form.Place) nats.Operation {
		return nats.Operation{Key: key, Value: []byte(value), Form: form.Fields{Place: rank}.Form()}
	}
	importInParts(t, n, []nats.Operation{put("shop.a", "good", 1), put("shop.b", "good", 2)})
	importInParts(t, n, []nats.Operation{put("shop.a", "bad", 1), put("shop.b", "good", 3)})
	importInParts(t, n, []nats.Operation{put("shop.a", "bad", 4), put("shop.b", "hotfix", 3)})
	visit(t, ctx, "#history/shop.>")
	do(t, ctx, click("#timeline article:nth-child(2) .undo"))
	awaitText(t, ctx, "#plan-note", "This changes 1 key.")
	if ask[bool](t, ctx, `document.querySelector("#plan-diff").textContent.includes("place")`) {
		t.Error("the undo moves the key back")
	}
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "for 1 key")
	wantStored(t, n, "shop.a", "good")
	wantStored(t, n, "shop.b", "hotfix")

	importInParts(t, n, []nats.Operation{put("shop.a", "good", 5)})
	opens(t, ctx, "shop.a", "good")
	do(t, ctx, click("#history"))
	awaitText(t, ctx, "#versions-diff", "-good\n+bad")
	if ask[bool](t, ctx, `document.querySelector("#versions-diff").textContent.includes("place")`) {
		t.Error("the revert moves the key back")
	}
}

// TestUndoCoversTheWholeRevision: the view shows only one folder of it. What cannot be undone is named.
func TestUndoCoversTheWholeRevision(t *testing.T) {
	n, ctx := open(t)
	var bad []nats.Operation
	for _, key := range []string{"shop.web.port", "shop.db.port", "shop.db.fixed"} {
		putBy(t, n, key, "good", "ann")
		bad = append(bad, nats.Operation{Key: key, Value: []byte("bad")})
	}
	importInParts(t, n, bad)
	putBy(t, n, "shop.db.fixed", "hotfix", "cem")
	visit(t, ctx, "#history/shop.web.>")
	awaitText(t, ctx, "#timeline article:first-child", "+bad")
	do(t, ctx, click("#timeline article:first-child .undo"))
	awaitText(t, ctx, "#plan-note", "That includes shop.db.port, outside shop.web.>. The undo leaves shop.db.fixed,")
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "for 2 keys. The undo leaves shop.db.fixed,")
	for key, want := range map[string]string{"shop.web.port": "good", "shop.db.port": "good", "shop.db.fixed": "hotfix"} {
		wantStored(t, n, key, want)
	}
}

func TestHistoryOmitsTheRecordsOfDeploys(t *testing.T) {
	n, ctx := open(t)
	const record = "locks.shop.deploy.record.shop"
	putBy(t, n, "shop.a", "good", "ann")
	putBy(t, n, "shop.a", "bad", "ann")
	for i := range 11 {
		putBy(t, n, record, fmt.Sprint(i), "ci")
	}
	visit(t, ctx, "#history/>")
	awaitText(t, ctx, "#timeline article:first-child", "+bad")
	do(t, ctx, click("#timeline article:first-child .revert"))
	awaitText(t, ctx, "#plan-note", "This changes 1 key.")
}

func TestPrefixRevertSkipsKeysWithATTL(t *testing.T) {
	n, ctx := open(t)
	putBy(t, n, "shop.a", "good", "ann")
	putBy(t, n, "shop.held", "good", "ann")
	importInParts(t, n, []nats.Operation{{Key: "shop.notice", Value: []byte("brief"), TTL: time.Hour}})
	importInParts(t, n, []nats.Operation{
		{Key: "shop.a", Value: []byte("bad")}, {Key: "shop.held", Value: []byte("up"), TTL: time.Hour}, {Key: "shop.notice", Value: []byte("permanent")},
	})
	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline article", "bad")
	do(t, ctx, click("#timeline article:first-child .revert"))
	awaitText(t, ctx, "#plan-note", "Skipped because of a TTL: shop.held. Cannot revert shop.notice, ")
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "Reverted 1 key")
	awaitText(t, ctx, "#timeline-note", "Cannot revert shop.notice, ")
	wantStored(t, n, "shop.a", "good")
}

// TestPageAndClientPlanAlike: the page has its own planner (ADR 36), which must reach the same
// verdict on each key as the Go client's.
func TestPageAndClientPlanAlike(t *testing.T) {
	n, ctx := open(t)
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	old, next := nats.Operation{Value: []byte("old")}, nats.Operation{Value: []byte("next")}
	brief := nats.Operation{Value: []byte("brief"), TTL: time.Hour}
	remove, purge := nats.Operation{Delete: true}, nats.Operation{Delete: true, Purge: true}
	type writes = []nats.Operation
	keys := map[string]struct{ before, after writes }{
		"changed":   {writes{old}, writes{next}},
		"created":   {nil, writes{next}},
		"deleted":   {writes{old}, writes{remove}},
		"recreated": {writes{old, remove}, writes{next}},
		"transient": {nil, writes{next, remove}},
		"returned":  {writes{old}, writes{next, old}},
		"repeated":  {writes{old}, writes{old}},
		"typed":     {writes{old}, writes{{Value: old.Value, Form: form.Form{Type: form.String}}}},
		"expiring":  {writes{old}, writes{brief}},
		"expired":   {writes{old, brief}, writes{remove}},
		"purged":    {writes{old}, writes{purge}},
		"replaced":  {writes{old}, writes{purge, next}},
		"rotated":   {writes{old}, writes{next}}, // its history is purged below
	}
	write := func(name string, all writes) {
		for _, o := range all {
			o.Key = "shop." + name
			if _, err := c.Batch(ctx, writes{o}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, key := range keys {
		write(name, key.before)
	}
	good := n.Revision()
	write("first", writes{next}) // a revision that is certain to stay in the history
	for name, key := range keys {
		write(name, key.after)
	}
	if err := c.PurgeHistory(ctx, "shop.rotated"); err != nil {
		t.Fatal(err)
	}

	plan, purged, err := c.PlanRevertWithPurged(ctx, "shop.>", good)
	if err != nil {
		t.Fatal(err)
	}
	var want string
	for _, r := range plan {
		if r.Target.Revision == 0 {
			want += "delete " + r.Key + "\n"
		} else {
			want += "restore " + r.Key + "\n"
		}
	}
	visit(t, ctx, "#history/shop.>")
	await(t, ctx, "it offers the revert", `(card => card && !card.querySelector(".revert").click())(
		[...document.querySelectorAll("#timeline article")].find(a => a.querySelector("b").textContent === `+quote(fmt.Sprint("Revision ", good+1))+`))`)
	await(t, ctx, "it has a plan", `!document.querySelector("#plan-note").textContent.startsWith("Comparing")`)
	if note := ask[string](t, ctx, `document.querySelector("#plan-note").textContent`); !strings.Contains(note, "not restored: "+strings.Join(purged, ", ")+".") {
		t.Errorf("the note is %q, want the purged keys %q", note, purged)
	}
	if got := ask[string](t, ctx, `[...document.querySelectorAll("#plan-diff > b")].map(b => b.textContent).join("")`); got != want {
		t.Errorf("the page plans\n%swant\n%s", got, want)
	}
}

func TestPrefixRevertChangesNothingItHasNotShown(t *testing.T) {
	n, ctx := open(t)
	putBy(t, n, "shop.busy", "good", "ann")
	putBy(t, n, "shop.a", "bad", "bob")
	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline article", "bob")
	do(t, ctx, click("#timeline article:first-child .revert"))
	awaitText(t, ctx, "#plan-diff", "delete shop.a")
	putBy(t, n, "shop.a", "hotfix", "cem")
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline-note", "Nothing was reverted")
	wantStored(t, n, "shop.a", "hotfix")

	for i := range 10 {
		putBy(t, n, "shop.busy", fmt.Sprint(i), "job")
	}
	do(t, ctx, click("#timeline article:first-child .revert"))
	awaitText(t, ctx, "#plan-note", "no longer holds that state of shop.busy")
	if !ask[bool](t, ctx, `document.querySelector("#plan-apply").disabled`) {
		t.Error("a partial revert is offered")
	}
}

func TestHistoryShowsChangesAndGaps(t *testing.T) {
	n, ctx := open(t)
	header := strings.Repeat("# Managed by the platform team.\n", 10)
	putBy(t, n, "shop.quiet", "a", "ann")
	for port := range 12 {
		putBy(t, n, "shop.conf", fmt.Sprintf("%slisten <b>%d</b>;\n", header, port), "bob")
	}
	const lastChange = "-listen <b>10</b>;\n+listen <b>11</b>;\n"
	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline .value", lastChange)
	awaitText(t, ctx, "#timeline article:nth-child(10)", "the previous version is gone")
	awaitText(t, ctx, "#timeline .gap:nth-child(11)", "Changes to shop.conf before revision")
	if got := ask[int](t, ctx, `document.querySelectorAll("#timeline .revert:enabled").length`); got != 9 {
		t.Errorf("%d reverts are offered, want 9", got)
	}
	visit(t, ctx, "#keys/shop.conf")
	awaitText(t, ctx, "#facts", fmt.Sprint(n.Revision()))
	do(t, ctx, click("#history"))
	awaitText(t, ctx, "#versions-list .value", lastChange)
}

func TestValuesAndRevisionsOnAPhone(t *testing.T) {
	n, ctx := open(t)
	do(t, ctx, resize(390, 844))
	for n.Revision() < 1000 {
		putBy(t, n, "filler", "", "job")
	}
	putBy(t, n, "shop.host", "db1.example.com", "deploy@ci.example.com")
	revision := fmt.Sprint(putBy(t, n, "shop.host", strings.Repeat("long ", 100), "deploy@ci.example.com"))
	onScreen := func(selector, want string) {
		t.Helper()
		awaitText(t, ctx, selector, want)
		if !ask[bool](t, ctx, `(box => box.width > 150 && box.right <= innerWidth)(document.querySelector(`+quote(selector)+`).getBoundingClientRect())`) {
			t.Errorf("%s does not fit the screen", selector)
		}
	}
	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline", "Revision "+revision)
	onScreen("#timeline .value", "long long")
	visit(t, ctx, "#keys/shop.host")
	awaitText(t, ctx, "#facts", revision)
	do(t, ctx, click("#history"))
	awaitText(t, ctx, "#versions-list", revision)
	onScreen("#versions-list tr:last-child .value", "db1.example.com")
}

func TestOnlyPermittedWritesAreOffered(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "clients.conf")
	if err := os.WriteFile(file, []byte(`authorization { users = [ {user: viewer, password: p, keys: {read: [flags, shop]}}
		{user: shop, password: p, keys: {read: flags, write: shop}} ] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	n := nodetest.Start(t, func(c *node.Config) { c.HTTP, c.NATSConfig, c.HTTPUsersOnly = "127.0.0.1:0", file, true })
	for _, prefix := range []string{"flags", "shop"} {
		putBy(t, n, prefix+".k", "old", "ann")
		putBy(t, n, prefix+".k", prefix, "ann")
	}
	for _, user := range []string{"viewer", "shop"} {
		ctx := browse(t, strings.Replace(n.HTTPURL(), "://", "://"+user+":p@", 1))
		if got := ask[string](t, ctx, `document.querySelector("#state").textContent`); got != "connected" {
			t.Errorf("the state for %s = %q, want connected", user, got)
		}
		await(t, ctx, "New key matches the rights", fmt.Sprint(visible("#new"), " === ", user == "shop"))
		for _, prefix := range []string{"flags", "shop"} {
			offered := func(selector string) {
				t.Helper()
				if got := ask[bool](t, ctx, visible(selector)); got != (user == prefix) {
					t.Errorf("%s is offered %s under %s: %v", user, selector, prefix, got)
				}
			}
			opens(t, ctx, prefix+".k", prefix)
			offered("#put")
			offered("#delete")
			do(t, ctx, click("#history"))
			awaitDiff(t, ctx, "-"+prefix+"\n+old\n")
			offered("#revert")
			do(t, ctx, click("#versions-close"))
			visit(t, ctx, "#history/"+prefix+".>")
			awaitText(t, ctx, "#timeline", prefix+".k")
			offered("#timeline button")
		}
	}
}
