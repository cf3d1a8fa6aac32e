package browser

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/node"
)

// opens opens a key by its URL, and waits for its value, as text with \n newlines.
func opens(t *testing.T, ctx context.Context, key, value string) {
	t.Helper()
	visit(t, ctx, "#keys/"+key)
	await(t, ctx, "it opens "+key, `document.querySelector("#key").value === `+quote(key)+` && document.querySelector("#value").value === `+quote(value))
}

// TestPageKeepsWhatWasNotEdited: a saved value keeps the same bytes apart from the edit, and its
// TTL is not extended.
func TestPageKeepsWhatWasNotEdited(t *testing.T) {
	n, ctx := open(t)
	const pretty = "{\n  \"id\": 12345678901234567890,\n  \"on\": false\n}"
	for _, c := range []struct{ key, value, shown, edit, want string }{
		{"text", "a\nb\n", "a\nb\n", "a\nc\n", "a\nc\n"},
		{"crlf", "a\r\nb\r\n", "a\nb\n", "a\nc\n", "a\r\nc\r\n"},
		{"mixed", "a\r\nb\n", "a\nb\n", "a\nc\n", "mixed line endings"},
		{"cr", "a\rb", "a\nb", "a\nc", "mixed line endings"},
		{"bom", "\ufeffa", "\ufeffa", "\ufeffb", "\ufeffb"},
		{"png", "\x89PNG\r\n\x1a\n\x00", "89 50 4e 47 0d 0a 1a 0a 00", "89 50 4e 47 0d 0a 1a 0a 01", "\x89PNG\r\n\x1a\n\x01"},
		{"empty", "", "", "a\n", "a\n"},
		{"compact", `{"id":12345678901234567890,"on":true}` + "\n", strings.Replace(pretty, "false", "true", 1), pretty, `{"id":12345678901234567890,"on":false}` + "\n"},
		{"spaced", `{"id": 12345678901234567890, "on": true}`, strings.Replace(pretty, "false", "true", 1), pretty, `{"id": 12345678901234567890, "on": false}`},
		{"broken", `{"on": [1]}`, "{\n  \"on\": [\n    1\n  ]\n}", "{", "This is not JSON"},
	} {
		before, err := n.Put(ctx, c.key, []byte(c.value), node.TTL(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		has := func(value string) {
			t.Helper()
			e, err := n.Get(ctx, c.key)
			if err != nil || string(e.Value) != value || e.Revision == before {
				t.Errorf("%s: the value is %q at revision %d, %v; want %q", c.key, e.Value, e.Revision, err, value)
			}
			if left, expires := n.Remaining(e); !expires || left > time.Hour || left < 50*time.Minute {
				t.Errorf("%s: of an hour to live %v are left, %v", c.key, left, expires)
			}
		}
		opens(t, ctx, c.key, c.shown)
		do(t, ctx, click("#put"))
		answers(t, ctx, "Saved at revision")
		has(c.value)
		fill(t, ctx, "#value", c.edit)
		do(t, ctx, click("#put"))
		if strings.Contains(c.want, " ") && !strings.HasPrefix(c.want, "{") {
			answers(t, ctx, c.want)
			has(c.value)
			do(t, ctx, click("#reset"))
			continue
		}
		await(t, ctx, "the edit is saved", `document.querySelector("#reset").hidden`)
		has(c.want)
	}
}

// TestConflict: if another client has changed a key, nothing is overwritten. Both values are shown,
// and either can be kept.
func TestConflict(t *testing.T) {
	n, ctx := open(t)
	put := func(value string) {
		t.Helper()
		if _, err := n.Put(ctx, "k", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	is := func(value string) {
		t.Helper()
		if e, err := n.Get(ctx, "k"); err != nil || string(e.Value) != value {
			t.Errorf("the value is %q, %v; want %q", e.Value, err, value)
		}
	}
	both := func(theirs, yours string) {
		t.Helper()
		await(t, ctx, "both are shown", `!document.querySelector("#theirs").hidden && document.querySelector("#theirs-value").textContent === `+quote(theirs)+
			` && document.querySelector("#value").value === `+quote(yours))
	}
	put("one")
	opens(t, ctx, "k", "one")
	put("two")
	await(t, ctx, "without an edit the page follows", `document.querySelector("#value").value === "two"`)
	fill(t, ctx, "#value", "mine")
	put("theirs")
	do(t, ctx, click("#put"))
	both("theirs", "mine")
	is("theirs")
	do(t, ctx, click("#take"))
	await(t, ctx, "theirs is taken", `document.querySelector("#value").value === "theirs" && document.querySelector("#theirs").hidden`)
	fill(t, ctx, "#value", "mine")
	put("theirs again")
	both("theirs again", "mine") // also before it is saved
	do(t, ctx, click("#put"))
	answers(t, ctx, "Saved at revision")
	is("mine")
	fill(t, ctx, "#value", "mine again")
	if _, err := n.Delete(ctx, "k"); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "it says that the key is gone", `document.querySelector("#theirs-title").textContent.includes("deleted") && !document.querySelector("#theirs").hidden`)
	do(t, ctx, click("#put"))
	answers(t, ctx, "Created at revision")
	is("mine again")
}

// TestCreateAndDelete: a new key does not replace an existing one. The UI asks for confirmation
// before it deletes a key.
func TestCreateAndDelete(t *testing.T) {
	n, ctx := open(t)
	if _, err := n.Put(ctx, "taken", []byte("theirs")); err != nil {
		t.Fatal(err)
	}
	create := func(key, value string) {
		t.Helper()
		do(t, ctx, click("#new"))
		fill(t, ctx, "#key", key)
		fill(t, ctx, "#value", value)
		do(t, ctx, click("#put"))
	}
	create("taken", "mine")
	answers(t, ctx, "already exists")
	if e, err := n.Get(ctx, "taken"); err != nil || string(e.Value) != "theirs" {
		t.Errorf("the value is %q, %v", e.Value, err)
	}
	do(t, ctx, click("#take"))
	create("new", "value")
	answers(t, ctx, "Created at revision")
	if e, err := n.Get(ctx, "new"); err != nil || string(e.Value) != "value" {
		t.Errorf("the value is %q, %v", e.Value, err)
	}
	fill(t, ctx, "#value", `{"a":1}`)
	do(t, ctx, click("#forms [value=json]"))
	await(t, ctx, "what was typed is shown as JSON", `document.querySelector("#value").value === `+quote("{\n  \"a\": 1\n}"))
	do(t, ctx, click("#forms [value=text]"))
	fill(t, ctx, "#value", "not saved")
	visit(t, ctx, "#keys/taken")
	sure(t, ctx, "new", false)
	await(t, ctx, "an edit is not lost by a wrong click", `location.hash === "#keys/new" && document.querySelector("#value").value === "not saved"`)
	do(t, ctx, click("#reset"), click("#delete"))
	sure(t, ctx, "new", false)
	if _, err := n.Get(ctx, "new"); err != nil {
		t.Errorf("a key that was not to be deleted: %v", err)
	}
	// Declining must not also answer the next dialog, however soon it opens.
	ask[any](t, ctx, `for (const id of ["delete", "no", "delete"]) document.getElementById(id).click()`)
	sure(t, ctx, "new", true)
	answers(t, ctx, "Deleted new")
	if _, err := n.Get(ctx, "new"); err == nil {
		t.Error("the key is still there")
	}
}

// TestPageCreatesEveryKey: the key that is typed is the key that is written.
func TestPageCreatesEveryKey(t *testing.T) {
	n, ctx := open(t)
	for _, key := range []string{`a\b`, "a/../b", ".", "..", "a..b.", "50%", "a%41", "blank ", " ", "*", "app.>", "a?b#c", "é\u0085"} {
		do(t, ctx, click("#new"))
		fill(t, ctx, "#key", key)
		fill(t, ctx, "#value", "value of "+key)
		do(t, ctx, click("#put"))
		answers(t, ctx, "Created at revision")
		if e, err := n.Get(ctx, key); err != nil || string(e.Value) != "value of "+key {
			t.Errorf("%q: the value is %q, %v", key, e.Value, err)
		}
	}
}
