package browser

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node"
)

func putBy(t *testing.T, n *node.Node, key, value, author string) uint64 {
	t.Helper()
	revision, err := n.Put(t.Context(), key, []byte(value), node.Author(author))
	if err != nil {
		t.Fatal(err)
	}
	return revision
}

func awaitDiff(t *testing.T, ctx context.Context, want string) {
	t.Helper()
	await(t, ctx, "the diff is "+want, `document.querySelector("#versions-diff").textContent === `+quote(want))
}

func wantStored(t *testing.T, n *node.Node, key, want string) {
	t.Helper()
	if e, err := n.Get(t.Context(), key); err != nil || string(e.Value) != want {
		t.Errorf("%s is %.40q, %v; want %.40q", key, e.Value, err, want)
	}
}

func TestRevertFromTheHistory(t *testing.T) {
	n, ctx := open(t)
	const markup = "<img src=x onerror=alert(1)>"
	filler := strings.Repeat("same\n", 20_000) // too large to be included in the list of versions
	first := putBy(t, n, "conf", "a\n"+markup+"\nc\n"+filler, "ann")
	putBy(t, n, "conf", "a\nreturn\nc\n"+filler, markup)
	putBy(t, n, "conf", "A\nreturn\nC\n"+filler, "bob")
	opens(t, ctx, "conf", "A\nreturn\nC\n"+filler)
	do(t, ctx, click("#history"))
	awaitDiff(t, ctx, "-A\n+a\n return\n-C\n+c\n same\n same\n same\n…\n")
	if authors := ask[string](t, ctx, `[...document.querySelectorAll("#versions .author")].map(e => e.textContent).join()`); authors != "bob,"+markup+",ann" {
		t.Errorf("the authors are %q", authors)
	}
	do(t, ctx, click("#versions-list tr:last-child button"))
	awaitDiff(t, ctx, "-A\n-return\n-C\n+a\n+"+markup+"\n+c\n same\n same\n same\n…\n")
	if ask[bool](t, ctx, `document.querySelector("#versions img") !== null`) {
		t.Error("a value or an author became markup")
	}
	do(t, ctx, click("#revert"))
	answers(t, ctx, fmt.Sprintf("Reverted to revision %d", first))
	wantStored(t, n, "conf", "a\n"+markup+"\nc\n"+filler)
}

func TestRevertRestoresADeletedKeyButKeepsAHotfix(t *testing.T) {
	n, ctx := open(t)
	putBy(t, n, "k", "good", "ann")
	if _, err := n.Delete(ctx, "k"); err != nil {
		t.Fatal(err)
	}
	visit(t, ctx, "#keys/k")
	answers(t, ctx, "key does not exist")
	do(t, ctx, click("#history"))
	awaitDiff(t, ctx, "+good\n")
	do(t, ctx, click("#revert"))
	answers(t, ctx, "Reverted")
	wantStored(t, n, "k", "good")

	putBy(t, n, "k", "bad", "bob")
	opens(t, ctx, "k", "bad")
	do(t, ctx, click("#history"))
	awaitDiff(t, ctx, "-bad\n+good\n")
	putBy(t, n, "k", "hotfix", "cem")
	opens(t, ctx, "k", "hotfix") // behind the dialog
	do(t, ctx, click("#revert"))
	answers(t, ctx, "Nothing was reverted")
	wantStored(t, n, "k", "hotfix")
}
