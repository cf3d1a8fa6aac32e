package browser

import (
	"testing"
)

// TestSealedValue: the page shows a word instead of the ciphertext, and asks before it replaces the
// value.
func TestSealedValue(t *testing.T) {
	const sealed = "watchcast-sealed:YWdlLWVuY3J5cHRpb24ub3JnL3YxCg"
	const question = "password will hold clear text, which stays in logs and backups. To keep it sealed, use watchcast put --seal."
	n, ctx := open(t)
	for _, value := range []string{"clear", sealed + "1", sealed} {
		if _, err := n.Put(ctx, "password", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want string) {
		t.Helper()
		if e, err := n.Get(ctx, "password"); err != nil || string(e.Value) != want {
			t.Errorf("the value is %q, %v; want %q", e.Value, err, want)
		}
		if ask[bool](t, ctx, `document.body.textContent.includes("YWdl")`) {
			t.Error("the page shows ciphertext")
		}
	}

	fill(t, ctx, "#key", "password")
	fill(t, ctx, "#value", "typed")
	do(t, ctx, click("#put"))
	answers(t, ctx, "the key already exists")
	do(t, ctx, click("#put"))
	sure(t, ctx, question, false)
	do(t, ctx, click("#take"))
	await(t, ctx, "the tree and the editor say sealed", `document.querySelector(".preview")?.textContent === "sealed" &&
		document.querySelector("#value").placeholder === "sealed" && document.querySelector("#value").value === ""`)
	expect(sealed)

	do(t, ctx, click("#history"))
	await(t, ctx, "it compares two sealed values", `document.querySelector("#versions-diff").textContent === "-sealed\n+sealed again\n"`)
	do(t, ctx, click("#versions-list tr:last-child button"))
	await(t, ctx, "it warns about clear text", `document.querySelector("#versions-note").textContent.includes("sealed value with clear text")`)
	do(t, ctx, click("#versions-close"), click("#put"))
	answers(t, ctx, "Saved at revision")
	expect(sealed)

	fill(t, ctx, "#value", "typed")
	do(t, ctx, click("#put"))
	sure(t, ctx, question, true)
	await(t, ctx, "the edit is saved", `document.querySelector("#reset").hidden`)
	expect("typed")
}
