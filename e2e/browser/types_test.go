package browser

import (
	"context"
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

func clientOf(t *testing.T, n *node.Node) *nats.Client {
	t.Helper()
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func wantForm(t *testing.T, c *nats.Client, key, value string, want form.Form) {
	t.Helper()
	if e, err := c.Get(t.Context(), key); err != nil || string(e.Value) != value || e.Form != want {
		t.Errorf("%s is %q with %+v, %v; want %q with %+v", key, e.Value, e.Form, err, value, want)
	}
}

func awaitType(t *testing.T, ctx context.Context, want string) {
	t.Helper()
	await(t, ctx, "the type is "+quote(want), `document.querySelector("#type").value === `+quote(want))
}

// TestEditKeepsOrSetsTheType: also for a value in quotes, which would clear the type of a plain put.
func TestEditKeepsOrSetsTheType(t *testing.T) {
	n, ctx := open(t)
	c, spelling := clientOf(t, n), form.InnerDot(1)
	importInParts(t, n, []nats.Operation{{Key: "a.b", Value: []byte("off"), Form: form.Form{Type: form.Bare, Spelling: spelling}}})
	opens(t, ctx, "a.b", "off")
	awaitType(t, ctx, "bare")
	for _, edit := range []struct {
		choice, value string
		want          form.Form
	}{
		{"bare", "on", form.Form{Type: form.Bare, Spelling: spelling}},
		{"string", "8081", form.Form{Type: form.String, Spelling: spelling}},
		{"string", `"quoted"`, form.Form{Type: form.String, Spelling: spelling}},
		{"json", "1", form.Form{Type: form.JSON, Spelling: spelling}},
		{"", "1", form.Form{Spelling: spelling}},
	} {
		next := n.Revision() + 1
		fill(t, ctx, "#type", edit.choice)
		fill(t, ctx, "#value", edit.value)
		do(t, ctx, click("#put"))
		answers(t, ctx, fmt.Sprintf("Saved at revision %d.", next))
		wantForm(t, c, "a.b", edit.value, edit.want)
	}
	fill(t, ctx, "#type", "json")
	fill(t, ctx, "#value", "{")
	do(t, ctx, click("#put"))
	answers(t, ctx, "not JSON")
	do(t, ctx, click("#reset"))
	awaitType(t, ctx, "")
}

// TestEditOfABlankSetsNoType: and reverting the edit brings back the blank.
func TestEditOfABlankSetsNoType(t *testing.T) {
	n, ctx := open(t)
	c, blank := clientOf(t, n), form.Fields{Type: form.JSON, Blank: true}.Form()
	importInParts(t, n, []nats.Operation{{Key: "shop.tag", Form: blank}})
	opens(t, ctx, "shop.tag", "")
	awaitType(t, ctx, "json")
	next := n.Revision() + 1
	fill(t, ctx, "#value", "1.20")
	do(t, ctx, click("#put"))
	answers(t, ctx, fmt.Sprintf("Saved at revision %d.", next))
	wantForm(t, c, "shop.tag", "1.20", form.Form{})

	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline article:first-child", "type: blank → none")
	do(t, ctx, click("#timeline article:first-child .undo"))
	awaitText(t, ctx, "#plan-note", "This changes 1 key.")
	next = n.Revision() + 1
	do(t, ctx, click("#plan-apply"))
	awaitText(t, ctx, "#timeline article:first-child b", fmt.Sprint("Revision ", next))
	wantForm(t, c, "shop.tag", "", blank)
}

// TestOverwriteKeepsTheirType: unless the user has chosen one.
func TestOverwriteKeepsTheirType(t *testing.T) {
	n, ctx := open(t)
	c := clientOf(t, n)
	for key, edit := range map[string]struct {
		choice string
		want   form.Type
	}{"a.kept": {"", form.String}, "a.chosen": {"json", form.JSON}} {
		putBy(t, n, key, "1", "ann")
		opens(t, ctx, key, "1")
		fill(t, ctx, "#value", "8081")
		fill(t, ctx, "#type", edit.choice)
		importInParts(t, n, []nats.Operation{{Key: key, Value: []byte("2"), Form: form.Form{Type: form.String}}})
		awaitText(t, ctx, "#theirs-facts", fmt.Sprintf("at revision %d,", n.Revision()))
		next := n.Revision() + 1
		do(t, ctx, click("#put"))
		answers(t, ctx, fmt.Sprintf("Saved at revision %d.", next))
		wantForm(t, c, key, "8081", form.Form{Type: edit.want})
	}
}

// TestUndoRestoresTheForm: exactly, also if the version had none, and if only the form has changed.
func TestUndoRestoresTheForm(t *testing.T) {
	n, ctx := open(t)
	c, imported := clientOf(t, n), form.Form{Type: form.String, Spelling: form.InnerDot(1)}
	putBy(t, n, "shop.a.b", "1", "ann")
	importInParts(t, n, []nats.Operation{{Key: "shop.a.b", Value: []byte("1"), Form: imported}})
	visit(t, ctx, "#history/shop.>")
	for _, undo := range []struct {
		button, change string
		want           form.Form
	}{{".undo", "type: none → string", form.Form{}}, {".revert", "type: string → none", imported}} {
		awaitText(t, ctx, "#timeline article:first-child", undo.change)
		do(t, ctx, click("#timeline article:first-child "+undo.button))
		awaitText(t, ctx, "#plan-note", "This changes 1 key.")
		next := n.Revision() + 1
		do(t, ctx, click("#plan-apply"))
		awaitText(t, ctx, "#timeline article:first-child b", fmt.Sprint("Revision ", next))
		wantForm(t, c, "shop.a.b", "1", undo.want)
	}
	opens(t, ctx, "shop.a.b", "1")
	do(t, ctx, click("#history"))
	awaitDiff(t, ctx, "…\ntype: string → none\nspelling: 1 → none\n")
	do(t, ctx, click("#revert"))
	answers(t, ctx, "Reverted")
	awaitType(t, ctx, "")
	wantForm(t, c, "shop.a.b", "1", form.Form{})
}

func TestMessageIsShownAsText(t *testing.T) {
	n, ctx := open(t)
	const markup = "<img src=x onerror=alert(1)>"
	if _, err := clientOf(t, n).Put(nats.WithMessage(t.Context(), markup), "shop.a", []byte("v")); err != nil {
		t.Fatal(err)
	}
	visit(t, ctx, "#history/shop.>")
	awaitText(t, ctx, "#timeline .message", markup)
	opens(t, ctx, "shop.a", "v")
	do(t, ctx, click("#history"))
	awaitText(t, ctx, "#versions .message", markup)
}
