package history_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestSuggestedCommandsUndo covers an import of several batches, and a prefix that needs quotes and
// looks like a flag.
func TestSuggestedCommandsUndo(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"shop", "-it's$x"} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		for _, key := range []string{prefix + ".k1", prefix + ".old", "other.k"} {
			clitest.Put(t, n, key, "good")
		}
		good := keystest.Values(t, n)
		restored := func(how string) {
			t.Helper()
			if now := keystest.Values(t, n); now != good {
				t.Fatalf("after undoing %s, the keys are %.200s; want %s", how, now, good)
			}
		}
		var text strings.Builder
		for i := range 3000 {
			fmt.Fprintf(&text, "k%d: bad\n", i)
		}
		badImport := []string{"import", clitest.TempFile(t, "bad.yaml", text.String()), "--prefix=" + prefix, "--delete", "--in-parts"}

		term.Run(cli.OK, "put", "--", prefix+".k1", "bad")
		term.Undo(term.Run(cli.OK, "history", "--", prefix+".>"))
		restored("what history found")

		imported := term.Run(cli.OK, badImport...)
		bad := keystest.Values(t, n)
		redone := term.Undo(term.Undo(imported))
		if keystest.Values(t, n) != bad {
			t.Fatal("undoing the revert did not restore the imported values")
		}
		term.Undo(redone)
		restored("the import")

		term.Want(term.Run(cli.OK, "delete", "--all", "--dry-run", "--", prefix+".>"), `^would delete \S+k1\nwould delete \S+old\n.*would delete 2 keys`)
		restored("a dry run")
		term.Undo(term.Run(cli.OK, "delete", "--all", "--", prefix+".>"))
		restored("the delete")
	}
}

func TestNoUndoIsSuggestedThatWouldFail(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	term.Run(cli.OK, "put", "lease.k", "v", "--ttl", "1h")
	term.Want(term.Run(cli.OK, "delete", "--all", "lease.>"), `^1\n$`)

	clitest.Put(t, n, "app.gone", "v")
	clitest.Put(t, n, "app.k", "v")
	clitest.Delete(t, n, "app.gone")
	term.Want(term.Run(cli.OK, "delete", "--all", "--purge", "--dry-run", "app.>"), `^would purge app.k\nwould purge app.gone\n`)
	term.Want(term.Run(cli.OK, "delete", "--all", "--purge", "app.>"), `^2\n$`)

	if err := n.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	term.Want(term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "k: v"), "--prefix", "app"), `^1 key written.*\n$`)
	term.Want(term.Run(cli.OK, "delete", "--all", "app.>"), `^1\n$`)
	term.Want(term.Run(cli.Failed, "history", "app.>"), `history is off`)
}

func TestWritesSayThatTheyAreTooLargeToUndo(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	if err := n.EnableHistory(t.Context(), fsm.HistoryLimits{Versions: 10, MaxBytes: 200 << 10}); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, n, "a.small", "v") // keeps its history
	start := fmt.Sprint(n.Revision())
	for _, args := range [][]string{
		{"revert", "big.>", "--to", start},
		{"delete", "--all", "big.>"},
		{"delete", "--all", ">"},
		{"import", keystest.YamlSections(t, 300, "keys", "v"), "--prefix", "big"},
	} {
		term.Run(cli.OK, "import", keystest.YamlSections(t, 300, "keys", strings.Repeat("v", 1000)), "--prefix", "big")
		if out := term.Run(cli.OK, args...); !strings.Contains(out, "cannot be undone") || strings.Contains(out, "to undo") {
			t.Errorf("%q printed %.300q, want a warning instead of an undo", args, out)
		}
	}
}

// The history has no value for such a key either, but not because it was too large.
func TestUndoOfAKeyThatOnceHadATTL(t *testing.T) {
	t.Parallel()
	for file, wantUndo := range map[string]bool{`{"a": "long value"}`: false, `{"a": "long value", "b": "1"}`: true} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		term.Run(cli.OK, "put", "app.a", "1")
		term.Run(cli.OK, "put", "app.a", "2", "--ttl", "1h")
		term.Run(cli.OK, "delete", "app.a")
		if _, said := keystest.ImportJSON(t, n, cli.OK, file); strings.Contains(said, "too large") || strings.Contains(said, "to undo") != wantUndo {
			t.Errorf("the import of %s printed %q; want an undo: %v", file, said, wantUndo)
		}
	}
}

func TestRevertToATime(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "app.k", "good")
	then := time.Now().Format(time.RFC3339Nano)
	clitest.Put(t, n, "app.k", "bad")
	clitest.Put(t, n, "new.k", "bad")
	term.Want(term.Run(cli.Failed, "revert", "app.>", "--to", "24h"), `does not reach back`)
	term.Run(cli.OK, "revert", "app.k", "--to", then)
	term.Run(cli.OK, "revert", "new.>", "--to", then)
	if now := keystest.Values(t, n); now != "app.k=good " {
		t.Errorf("keys = %s, want app.k=good", now)
	}
}

func TestLimitedUsers(t *testing.T) {
	t.Parallel()
	log := &natstest.LogBuffer{}
	n := nodetest.Start(t, func(c *node.Config) {
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: app, password: secret, keys: {write: shop.app, read: flags}}
			{user: feed, password: secret, permissions: {publish: "kv.put.feed.>", subscribe: "_INBOX_feed.>"}} ] }`)
	})
	login := func(user string) keystest.Terminal {
		return keystest.Open(t, "-s", n.NATSURL(), "--user", user, "--password", "secret")
	}
	app, feed := login("app"), login("feed")
	feed.Want(feed.Run(cli.OK, "put", "feed.a.b", "v"), `^\d+\n$`)
	app.Want(app.Run(cli.OK, "put", "shop.app.db", "v"), `^\d+\n$`)
	imported := app.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "k: v"), "--prefix", "shop.app")
	app.Want(imported, `revert shop.app.k --only \d+ --server \S+ --user app\n`)
	if strings.Contains(imported, "secret") {
		t.Errorf("the password is printed: %s", imported)
	}
	app.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "app.x.y: v\napp: {z: v}"), "--prefix", "shop", "--missing") // looks around, but not at shop.>
	app.Run(cli.OK, "history", "shop.app.>")
	if strings.Contains(log.String(), "Violation") {
		t.Errorf("the node logged a violation:\n%s", log)
	}

	app.Want(app.Run(cli.Failed, "put", "flags.dark", "v"), `^watchcast put: you may write only under shop.app\n$`)
	app.Want(app.Run(cli.Failed, "history", "shop.>"), `^watchcast history: you may read only under flags and shop.app\n$`)
	feed.Want(feed.Run(cli.Failed, "put", "flags.dark", "v"), `may not request kv.put.flags.dark`)
}

func TestRevertLooksPastAMove(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"app.pool", "app.pool --only BAD", "app.> --only BAD"} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		keystest.ImportJSON(t, n, cli.OK, `{"a": 1, "b": 1, "c": 1, "d": 1, "pool": 10}`)
		keystest.ImportJSON(t, n, cli.OK, `{"a": 1, "b": 1, "c": 1, "d": 1, "pool": 0}`)
		bad := fmt.Sprint(n.Revision())
		keystest.ImportJSON(t, n, cli.OK, `{"pool": 0, "d": 1, "a": 1, "b": 1, "c": 1}`)
		term.Want(term.Run(cli.OK, "history", "app.>"), `undo with --only `+bad+`\)`)
		term.Run(cli.OK, strings.Fields("revert "+strings.ReplaceAll(args, "BAD", bad))...)
		term.WantExport("properties", "pool=10\nd=1\na=1\nb=1\nc=1\n")
	}
}

func TestUndoKeepsALaterChangeToAKeyThatItsRevisionOnlyMoved(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	keystest.ImportJSON(t, n, cli.OK, `{"a": 1, "pool": 10, "z": 1}`)
	keystest.ImportJSON(t, n, cli.OK, `{"z": 1, "a": 1, "pool": 0}`)
	bad := fmt.Sprint(n.Revision())
	clitest.Put(t, n, "app.z", "2")
	term.Want(term.Run(cli.OK, "history", "app.>"), `undo with --only `+bad+`\)`)
	term.Run(cli.OK, "revert", "app.>", "--only", bad)
	term.WantExport("properties", "z=2\na=1\npool=10\n")
}
