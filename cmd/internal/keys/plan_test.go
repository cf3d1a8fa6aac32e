package keys

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// importJSON imports a JSON document under the prefix app, and expects an exit code.
func importJSON(t *testing.T, n *node.Node, want int, document string, flags ...string) (stdout, stderr string) {
	t.Helper()
	c := clitest.StartReading(t, Import, strings.NewReader(document), n.NATSURL(), append(flags, "--prefix", "app", "-")...)
	if code := c.Wait(); code != want {
		t.Fatalf("import %v: exit code %d, want %d: %s", flags, code, want, c.Stderr)
	}
	return c.Stdout.String(), c.Stderr.String()
}

func TestPlanShowsTheChangedLine(t *testing.T) {
	t.Parallel()
	n, filler := clitest.StartNode(t), strings.Repeat("same\n", 100)
	clitest.Put(t, n, "app.site", filler+"return\n")
	out, _ := importJSON(t, n, cli.OK, fmt.Sprintf(`{"site": %q, "new": %q}`, filler+"retrun\n", filler+"last\n"), "--dry-run")
	if !strings.HasSuffix(out, "    +last\n~ app.site\n    @@ -98,4 +98,4 @@\n     same\n     same\n     same\n    -return\n    +retrun\n") {
		t.Errorf("the plan does not end with the expected diff:\n%s", out)
	}
}

func TestPlanAsJSON(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.a", "\xff")
	clitest.Put(t, n, "app.b", "old")
	const document = `{"a": "", "c": "<new>"}`
	out, _ := importJSON(t, n, cli.Differs, document, "--dry-run", "--json", "--exit-code", "--delete")
	var plan struct {
		Revision uint64
		Changes  json.RawMessage
	}
	const want = `[{"key":"app.a","action":"update","old_base64":"/w==","value":"","type":"string"},{"key":"app.b","action":"delete","old":"old"},{"key":"app.c","action":"create","value":"<new>","type":"string"}]`
	if err := json.Unmarshal([]byte(out), &plan); err != nil || string(plan.Changes) != want {
		t.Fatalf("unexpected JSON plan %s: %v", out, err)
	}
	importJSON(t, n, cli.OK, document, "--delete", "--if-rev", fmt.Sprint(plan.Revision))
	importJSON(t, n, cli.OK, document, "--dry-run", "--exit-code", "--delete")
	importJSON(t, n, cli.Usage, document, "--exit-code")
}

// Each kind of change after the dry run is reported, unless the import would not touch that key.
func TestImportKeepsHotfixes(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	importJSON(t, n, cli.OK, `{"planned": "1", "edited": "1", "equal": "1", "deleted": "1"}`)
	const document = `{"planned": "2", "edited": "2", "equal": "1", "deleted": "1", "created": "2", "fresh": "2"}`
	plan := func() string {
		_, stderr := importJSON(t, n, cli.OK, document, "--dry-run", "--delete")
		return regexp.MustCompile(`--if-rev (\d+)`).FindStringSubmatch(stderr)[1]
	}
	revision := plan()
	for _, key := range []string{"edited", "equal", "created", "extra"} {
		clitest.Put(t, n, "app."+key, "hotfix")
	}
	clitest.Delete(t, n, "app.deleted")
	_, stderr := importJSON(t, n, cli.Conflict, document, "--delete", "--if-rev", revision)
	if got := strings.Join(regexp.MustCompile(`app\.\w+`).FindAllString(stderr, -1), " "); got != "app.created app.deleted app.edited app.equal app.extra" {
		t.Errorf("want the five keys that changed since the plan; stderr: %s", stderr)
	}
	if e, err := n.Get(t.Context(), "app.planned"); err != nil || string(e.Value) != "1" {
		t.Errorf("a rejected import wrote %q, %v", e.Value, err)
	}
	importJSON(t, n, cli.Conflict, document, "--if-rev", "1000000")

	revision = plan()
	clitest.Put(t, n, "app.untouched", "hotfix")
	if out, _ := importJSON(t, n, cli.OK, document, "--if-rev", revision); !strings.HasPrefix(out, "6 keys written") {
		t.Errorf("import printed %s, want 6 keys written", out)
	}
}

func TestImportKeepsAWriteAfterItsComparison(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	c, err := nats.Dial(t.Context(), n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, state := range []string{"absent", "present"} {
		d, err := compare(t.Context(), c, map[string]keyfile.Entry{"app.a": {Key: "app.a", Value: []byte("planned")}}, "", skipTTL, newProgress(io.Discard))
		if err == nil {
			err = d.requireUnchanged(t.Context(), c, d.revision)
		}
		if err != nil {
			t.Fatal(err)
		}
		clitest.Put(t, n, "app.a", "hotfix")
		if _, err := c.Import(t.Context(), d.operations(), nil); !errors.Is(err, nats.ErrConflict) {
			t.Errorf("the key was %s: got %v; want a conflict", state, err)
		}
	}
}

// Restored keys have their old revisions, so they look as if they had not changed since the plan.
func TestPlanDoesNotUndoARestore(t *testing.T) {
	t.Parallel()
	for _, history := range []bool{true, false} {
		n, term, _ := deployed(t, 3)
		if !history {
			if err := n.DisableHistory(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		apply := func(code int, value string, planned uint64) string {
			t.Helper()
			return term.run(code, "import", configFile(t, 3, value), "--prefix=app", "--if-rev", fmt.Sprint(planned))
		}
		var backup bytes.Buffer
		if _, err := n.Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		restore := func() {
			t.Helper()
			if _, err := n.Restore(t.Context(), bytes.NewReader(backup.Bytes())); err != nil {
				t.Fatal(err)
			}
		}
		good := n.Revision()
		apply(cli.OK, "bad", good)
		bad := n.Revision()
		restore()
		term.want(apply(cli.Conflict, "bad", bad), "a backup was restored.*nothing was written")
		wantCount(t, n, "old", 3)

		apply(cli.OK, "next", n.Revision())
		restore()
		apply(cli.OK, "next", good)
		wantCount(t, n, "next", 3)
	}
}

func TestPlanDetectsARestoreWithoutTheRightToGet(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: app, password: secret, permissions: {publish: ["kv.list.>", "kv.since.>", "kv.put.>"], subscribe: ">"}} ] }`)
	})
	term := terminal{t, strings.Fields("--password secret --user app -s " + n.NATSURL())}
	clitest.Put(t, n, "app.k0000", "old")
	var backup bytes.Buffer
	if _, err := n.Backup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	term.run(cli.OK, "import", configFile(t, 1, "v"), "--prefix=app", "--if-rev", fmt.Sprint(n.Revision()))
	discarded := fmt.Sprint(n.Revision())
	if _, err := n.Restore(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	term.want(term.run(cli.Conflict, "import", configFile(t, 1, "v"), "--prefix=app", "--if-rev", discarded), "a backup was restored")
	wantCount(t, n, "old", 1)
}
