package browser

import (
	"context"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// hold withholds the responses to requests whose path or body contains a text, until release.
func hold(t *testing.T, ctx context.Context, part string) {
	t.Helper()
	ask[any](t, ctx, `(() => {
		const send = window.send ??= fetch;
		window.held = [];
		window.fetch = async (path, init) => {
			const answer = await send(path, init);
			if (!(path + (init?.body ?? "")).includes(`+quote(part)+`)) return answer;
			const { ok, status, headers } = answer, text = await answer.text();
			await new Promise(done => held.push(done));
			return { ok, status, headers, text: async () => text, json: async () => JSON.parse(text) };
		};
	})()`)
}

// release delivers the withheld responses, and returns once the UI has processed them.
func release(t *testing.T, ctx context.Context) {
	t.Helper()
	await(t, ctx, "an answer is held", `held.length > 0`)
	ask[any](t, ctx, `new Promise(taken => { held.splice(0).forEach(have => have()); setTimeout(taken); })`)
}

// TestLateResponses: a response about a key that is no longer open does not change what the UI
// shows.
func TestLateResponses(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	for _, key := range []string{"late", "other"} {
		if _, err := n.Put(ctx, key, []byte("value of "+key)); err != nil {
			t.Fatal(err)
		}
	}
	stays := func(after string) {
		t.Helper()
		release(t, ctx)
		if shown := ask[string](t, ctx, `document.querySelector("#key").value + ": " + document.querySelector("#value").value + location.hash + document.querySelector("#theirs").hidden`); shown != "other: value of other#keys/othertrue" {
			t.Fatalf("after %s the page shows %s", after, shown)
		}
	}
	hold(t, ctx, "kv?match=late")
	visit(t, ctx, "#keys/late")
	await(t, ctx, "the key is read", `held.length === 1`)
	opens(t, ctx, "other", "value of other")
	stays("a read")

	leave := func() {
		t.Helper()
		await(t, ctx, "an answer is held", `held.length > 0`)
		visit(t, ctx, "#keys/other")
	}
	edit := func(before, after string) {
		t.Helper()
		hold(t, ctx, "nothing")
		opens(t, ctx, "late", before)
		fill(t, ctx, "#value", after)
		if after != before {
			fill(t, ctx, "#ttl", "2h") // so that the key is not read before the write
		}
		hold(t, ctx, "kv?match=late") // which is also read after a write
	}
	edit("value of late", "edited")
	do(t, ctx, click("#put"))
	leave()
	sure(t, ctx, "late", true)
	opens(t, ctx, "other", "value of other")
	stays("a write")

	edit("edited", "edited again")
	if _, err := n.Put(ctx, "late", []byte("theirs")); err != nil {
		t.Fatal(err)
	}
	do(t, ctx, click("#put"))
	leave()
	sure(t, ctx, "late", true)
	opens(t, ctx, "other", "value of other")
	stays("a conflict")

	edit("theirs", "theirs")
	hold(t, ctx, `"delete"`)
	do(t, ctx, click("#delete"))
	sure(t, ctx, "late", true)
	leave()
	opens(t, ctx, "other", "value of other")
	stays("a deletion")
}

// TestExpiredWhileEdited: a key that expires while it is being edited can be recreated, with the
// TTL that the UI shows.
func TestExpiredWhileEdited(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	if _, err := n.Put(ctx, "k", []byte("theirs"), node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	opens(t, ctx, "k", "theirs")
	fill(t, ctx, "#value", "mine")
	ask[any](t, ctx, `(now => { performance.now = () => now.call(performance) + 3600_000; })(performance.now)`)
	if _, err := n.Delete(ctx, "k"); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "the page knows", `document.querySelector("#put").textContent === "Recreate"`)
	do(t, ctx, click("#put"))
	answers(t, ctx, "Created at revision")
	if e, err := n.Get(ctx, "k"); err != nil || string(e.Value) != "mine" {
		t.Errorf("the value is %q, %v", e.Value, err)
	} else if left, _ := n.Remaining(e); left < 50*time.Minute {
		t.Errorf("of an hour to live %v are left", left)
	}
}

// TestSaveKeepsCurrentTTL: unless its field was edited, the TTL is the one that the key has when it
// is saved.
func TestSaveKeepsCurrentTTL(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	for _, c := range []struct {
		key           string
		opened, other time.Duration // the TTL when the page opens the key, and after another client's write; 0 for none
		field         string
		want          time.Duration
	}{
		{"renewed", time.Hour, 9 * time.Hour, "", 9 * time.Hour},
		{"removed", time.Hour, 0, "", 0},
		{"added", 0, 9 * time.Hour, "", 9 * time.Hour},
		{"edited", time.Hour, 9 * time.Hour, "5h", 5 * time.Hour},
	} {
		write := func(ttl time.Duration) (err error) {
			if ttl == 0 {
				_, err = n.Put(ctx, c.key, []byte(c.key))
			} else {
				_, err = n.Put(ctx, c.key, []byte(c.key), node.TTL(ttl))
			}
			return err
		}
		if err := write(c.opened); err != nil {
			t.Fatal(err)
		}
		opens(t, ctx, c.key, c.key)
		fill(t, ctx, "#value", "mine")
		if c.field != "" {
			fill(t, ctx, "#ttl", c.field)
		}
		if c.key == "renewed" {
			if err := n.Renew(ctx, c.key, c.other); err != nil {
				t.Fatal(err)
			}
		} else if err := write(c.other); err != nil {
			t.Fatal(err)
		} else {
			await(t, ctx, "the page shows the conflict", `document.querySelector("#put").textContent === "Save yours"`)
		}
		do(t, ctx, click("#put"))
		answers(t, ctx, "Saved at revision")
		e, err := n.Get(ctx, c.key)
		if err != nil {
			t.Fatalf("%s: %v", c.key, err)
		}
		if left, _ := n.Remaining(e); string(e.Value) != "mine" || left.Round(time.Hour) != c.want {
			t.Errorf("%s: the value is %q with %v left; want mine with %v", c.key, e.Value, left, c.want)
		}
	}
}

// TestSaveOutlastsNavigation: a save is not dropped if another key is opened while its TTL is being
// read.
func TestSaveOutlastsNavigation(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	for _, key := range []string{"late", "other"} {
		if _, err := n.Put(ctx, key, []byte(key)); err != nil {
			t.Fatal(err)
		}
	}
	opens(t, ctx, "late", "late")
	fill(t, ctx, "#value", "mine")
	hold(t, ctx, "kv?match=late")
	do(t, ctx, click("#put"))
	visit(t, ctx, "#keys/other")
	sure(t, ctx, "late", true)
	opens(t, ctx, "other", "other")
	release(t, ctx)
	wait.Eventually(t, "the value is saved", func() bool {
		e, err := n.Get(ctx, "late")
		return err == nil && string(e.Value) == "mine"
	})
}

// TestDeleteWhatWasSeen: a key that changes while the delete dialog is open is not deleted.
func TestDeleteWhatWasSeen(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	for _, value := range []string{"seen", "new"} {
		if _, err := n.Put(ctx, "k", []byte(value)); err != nil {
			t.Fatal(err)
		}
		if value == "seen" {
			opens(t, ctx, "k", value)
			do(t, ctx, click("#delete"))
		}
	}
	await(t, ctx, "the page has the new value", `document.querySelector("#value").value === "new"`)
	sure(t, ctx, "k", true)
	answers(t, ctx, "Nothing was deleted")
}

// TestSaveTwice: a second click on Save, before the first has completed, does not conflict with the
// first.
func TestSaveTwice(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	if _, err := n.Put(ctx, "k", []byte("old")); err != nil {
		t.Fatal(err)
	}
	opens(t, ctx, "k", "old")
	fill(t, ctx, "#value", "new")
	ask[any](t, ctx, `(send => {
		window.sent = 0;
		window.fetch = (path, init) => { sent += init?.method === "POST"; return send(path, init); };
		for (const id of ["put", "put"]) document.getElementById(id).click();
	})(fetch)`)
	answers(t, ctx, "Saved at revision")
	if sent := ask[int](t, ctx, "sent"); sent != 1 {
		t.Errorf("the value was sent %d times", sent)
	}
	fill(t, ctx, "#value", "newer")
	do(t, ctx, click("#put"))
	await(t, ctx, "it is saved again", `document.querySelector("#reset").hidden`)
}

// TestCopyWhileItChanges: the name typed for a copy of a key is kept while another client changes
// that key.
func TestCopyWhileItChanges(t *testing.T) {
	t.Parallel()
	n, ctx := open(t)
	if _, err := n.Put(ctx, "k", []byte("old")); err != nil {
		t.Fatal(err)
	}
	opens(t, ctx, "k", "old")
	fill(t, ctx, "#key", "copy")
	hold(t, ctx, "kv?match=k")
	if _, err := n.Put(ctx, "k", []byte("new")); err != nil {
		t.Fatal(err)
	}
	release(t, ctx)
	ask[any](t, ctx, `void (window.fetch = send)`) // the copy gets the TTL that the key has now, so it is read again
	do(t, ctx, click("#put"))
	answers(t, ctx, "Created at revision")
	if e, err := n.Get(ctx, "copy"); err != nil || string(e.Value) != "old" {
		t.Errorf("the copy is %q, %v", e.Value, err)
	}
}
