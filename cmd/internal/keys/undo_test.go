package keys

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// terminal runs commands against one node.
type terminal struct {
	*testing.T
	flags []string
}

// run checks a command's exit code, and returns both output streams.
func (t terminal) run(code int, args ...string) string {
	t.Helper()
	return t.runUntil(t.Context(), code, args...)
}

// runUntil is run for a command that is interrupted when ctx ends.
func (t terminal) runUntil(ctx context.Context, code int, args ...string) string {
	t.Helper()
	withoutInput := func(c clitest.ReadingCommand) func(context.Context, []string, io.Writer, io.Writer) int {
		return func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
			return c(ctx, args, nil, stdout, stderr)
		}
	}
	command := map[string]func(context.Context, []string, io.Writer, io.Writer) int{
		"history": History, "revert": Revert, "delete": Delete, "deploy": Deploy,
		"put": withoutInput(Put), "import": withoutInput(Import),
		"list": func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
			return List(ctx, args, nil, stdout, stderr)
		},
		"export": Export,
	}[args[0]]
	var out strings.Builder
	if got := command(ctx, append(t.flags[:len(t.flags):len(t.flags)], args[1:]...), &out, &out); got != code {
		t.Fatalf("%q: exit code %d, want %d; it printed:\n%s", args, got, code, &out)
	}
	return out.String()
}

func (t terminal) want(output, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(output) {
		t.Errorf("the output does not match %s:\n%s", pattern, output)
	}
}

// undo runs the command that an output suggests, as a shell would split it, and without further
// flags.
func (t terminal) undo(output string) string {
	t.Helper()
	return t.undoWith(cli.OK, output)
}

// undoWith is like undo, for a command that exits with a given code.
func (t terminal) undoWith(code int, output string) string {
	t.Helper()
	match := regexp.MustCompile(`to undo .*: watchcast (revert .*)`).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("no command is suggested:\n%s", output)
	}
	words, err := proctest.StandardOutput(exec.Command("sh", "-c", `printf '%s\n' `+match[1]))
	if err != nil {
		t.Fatal(err)
	}
	return terminal{T: t.T}.run(code, strings.Split(strings.TrimSuffix(string(words), "\n"), "\n")...)
}

// values returns a list of all keys, without revisions.
func values(t *testing.T, n *node.Node) (text string) {
	t.Helper()
	list, err := n.List(t.Context(), ">")
	if err != nil {
		t.Fatal(err)
	}
	for e := range list.Entries() {
		text += fmt.Sprintf("%s=%s ", e.Key, e.Value)
	}
	return text
}

// TestSuggestedCommandsUndo covers an import of several batches, and a prefix that needs quotes and
// looks like a flag.
func TestSuggestedCommandsUndo(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"shop", "-it's$x"} {
		n := clitest.StartNode(t)
		term := terminal{t, []string{"-s", n.NATSURL()}}
		for _, key := range []string{prefix + ".k1", prefix + ".old", "other.k"} {
			clitest.Put(t, n, key, "good")
		}
		good := values(t, n)
		restored := func(how string) {
			t.Helper()
			if now := values(t, n); now != good {
				t.Fatalf("after undoing %s, the keys are %.200s; want %s", how, now, good)
			}
		}
		var text strings.Builder
		for i := range 3000 {
			fmt.Fprintf(&text, "k%d: bad\n", i)
		}
		badImport := []string{"import", clitest.TempFile(t, "bad.yaml", text.String()), "--prefix=" + prefix, "--delete", "--in-parts"}

		term.run(cli.OK, "put", "--", prefix+".k1", "bad")
		term.undo(term.run(cli.OK, "history", "--", prefix+".>"))
		restored("what history found")

		imported := term.run(cli.OK, badImport...)
		bad := values(t, n)
		redone := term.undo(term.undo(imported))
		if values(t, n) != bad {
			t.Fatal("undoing the revert did not restore the imported values")
		}
		term.undo(redone)
		restored("the import")

		term.want(term.run(cli.OK, "delete", "--all", "--dry-run", "--", prefix+".>"), `^would delete \S+k1\nwould delete \S+old\n.*would delete 2 keys`)
		restored("a dry run")
		term.undo(term.run(cli.OK, "delete", "--all", "--", prefix+".>"))
		restored("the delete")
	}
}

func TestNoUndoIsSuggestedThatWouldFail(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	term.run(cli.OK, "put", "lease.k", "v", "--ttl", "1h")
	term.want(term.run(cli.OK, "delete", "--all", "lease.>"), `^1\n$`)

	clitest.Put(t, n, "app.gone", "v")
	clitest.Put(t, n, "app.k", "v")
	clitest.Delete(t, n, "app.gone")
	term.want(term.run(cli.OK, "delete", "--all", "--purge", "--dry-run", "app.>"), `^would purge app.k\nwould purge app.gone\n`)
	term.want(term.run(cli.OK, "delete", "--all", "--purge", "app.>"), `^2\n$`)

	if err := n.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	term.want(term.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "k: v"), "--prefix", "app"), `^1 key written.*\n$`)
	term.want(term.run(cli.OK, "delete", "--all", "app.>"), `^1\n$`)
	term.want(term.run(cli.Failed, "history", "app.>"), `history is off`)
}

// yamlSections returns a file with count keys in each section. The sections alternate with their
// values.
func yamlSections(t *testing.T, count int, sections ...string) string {
	var text strings.Builder
	for s := range slices.Chunk(sections, 2) {
		fmt.Fprintf(&text, "%s:\n", s[0])
		for i := range count {
			fmt.Fprintf(&text, "  k%d: %s\n", i, s[1])
		}
	}
	return clitest.TempFile(t, "keys.yaml", text.String())
}

func TestWritesSayThatTheyAreTooLargeToUndo(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	if err := n.EnableHistory(t.Context(), fsm.HistoryLimits{Versions: 10, MaxBytes: 200 << 10}); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, n, "a.small", "v") // keeps its history
	start := fmt.Sprint(n.Revision())
	for _, args := range [][]string{
		{"revert", "big.>", "--to", start},
		{"delete", "--all", "big.>"},
		{"delete", "--all", ">"},
		{"import", yamlSections(t, 300, "keys", "v"), "--prefix", "big"},
	} {
		term.run(cli.OK, "import", yamlSections(t, 300, "keys", strings.Repeat("v", 1000)), "--prefix", "big")
		if out := term.run(cli.OK, args...); !strings.Contains(out, "cannot be undone") || strings.Contains(out, "to undo") {
			t.Errorf("%q printed %.300q, want a warning instead of an undo", args, out)
		}
	}
}

// The history has no value for such a key either, but not because it was too large.
func TestUndoOfAKeyThatOnceHadATTL(t *testing.T) {
	t.Parallel()
	for file, wantUndo := range map[string]bool{`{"a": "long value"}`: false, `{"a": "long value", "b": "1"}`: true} {
		n := clitest.StartNode(t)
		term := terminal{t, []string{"-s", n.NATSURL()}}
		term.run(cli.OK, "put", "app.a", "1")
		term.run(cli.OK, "put", "app.a", "2", "--ttl", "1h")
		term.run(cli.OK, "delete", "app.a")
		if _, said := importJSON(t, n, cli.OK, file); strings.Contains(said, "too large") || strings.Contains(said, "to undo") != wantUndo {
			t.Errorf("the import of %s printed %q; want an undo: %v", file, said, wantUndo)
		}
	}
}

func TestRevertToATime(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	clitest.Put(t, n, "app.k", "good")
	then := time.Now().Format(time.RFC3339Nano)
	clitest.Put(t, n, "app.k", "bad")
	clitest.Put(t, n, "new.k", "bad")
	term.want(term.run(cli.Failed, "revert", "app.>", "--to", "24h"), `does not reach back`)
	term.run(cli.OK, "revert", "app.k", "--to", then)
	term.run(cli.OK, "revert", "new.>", "--to", then)
	if now := values(t, n); now != "app.k=good " {
		t.Errorf("keys = %s, want app.k=good", now)
	}
}

func TestParsePoint(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"15m": "2026-12-21T10:45:00Z", "2026-12-21T10:03:11Z": "2026-12-21T10:03:11Z", "2026-12-21 10:03": "2026-12-21T09:03:00Z",
		"2026-12-21T10:03+02:00": "2026-12-21T08:03:00Z", "2026-12-21": "2026-12-20T23:00:00Z",
		"2026-12-21T12:00:00Z": "in the future", "1,110": "pass a revision", "-5m": "pass a revision", "0001-01-01T00:00:00Z": "pass a revision",
	} {
		p, err := parsePoint(text, now)
		if got := fmt.Sprint(p.time.UTC().Format(time.RFC3339), " ", err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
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
	login := func(user string) terminal {
		return terminal{t, []string{"-s", n.NATSURL(), "--user", user, "--password", "secret"}}
	}
	app, feed := login("app"), login("feed")
	feed.want(feed.run(cli.OK, "put", "feed.a.b", "v"), `^\d+\n$`)
	app.want(app.run(cli.OK, "put", "shop.app.db", "v"), `^\d+\n$`)
	imported := app.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "k: v"), "--prefix", "shop.app")
	app.want(imported, `revert shop.app.k --only \d+ --server \S+ --user app\n`)
	if strings.Contains(imported, "secret") {
		t.Errorf("the password is printed: %s", imported)
	}
	app.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "app.x.y: v\napp: {z: v}"), "--prefix", "shop", "--missing") // looks around, but not at shop.>
	app.run(cli.OK, "history", "shop.app.>")
	if strings.Contains(log.String(), "Violation") {
		t.Errorf("the node logged a violation:\n%s", log)
	}

	app.want(app.run(cli.Failed, "put", "flags.dark", "v"), `^watchcast put: you may write only under shop.app\n$`)
	app.want(app.run(cli.Failed, "history", "shop.>"), `^watchcast history: you may read only under flags and shop.app\n$`)
	feed.want(feed.run(cli.Failed, "put", "flags.dark", "v"), `may not request kv.put.flags.dark`)
}
