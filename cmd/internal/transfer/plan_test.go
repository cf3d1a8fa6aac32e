package transfer_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestPlanShowsTheChangedLine(t *testing.T) {
	t.Parallel()
	n, filler := clitest.StartNode(t), strings.Repeat("same\n", 100)
	clitest.Put(t, n, "app.site", filler+"return\n")
	out, _ := keystest.ImportJSON(t, n, cli.OK, fmt.Sprintf(`{"site": %q, "new": %q}`, filler+"retrun\n", filler+"last\n"), "--dry-run")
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
	out, _ := keystest.ImportJSON(t, n, cli.Differs, document, "--dry-run", "--json", "--exit-code", "--delete")
	var plan struct {
		Revision uint64
		Changes  json.RawMessage
	}
	const want = `[{"key":"app.a","action":"update","old_base64":"/w==","value":"","type":"string"},{"key":"app.b","action":"delete","old":"old"},{"key":"app.c","action":"create","value":"<new>","type":"string"}]`
	if err := json.Unmarshal([]byte(out), &plan); err != nil || string(plan.Changes) != want {
		t.Fatalf("unexpected JSON plan %s: %v", out, err)
	}
	keystest.ImportJSON(t, n, cli.OK, document, "--delete", "--if-rev", fmt.Sprint(plan.Revision))
	keystest.ImportJSON(t, n, cli.OK, document, "--dry-run", "--exit-code", "--delete")
	keystest.ImportJSON(t, n, cli.Usage, document, "--exit-code")
}

// Each kind of change after the dry run is reported, unless the import would not touch that key.
func TestImportKeepsHotfixes(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	keystest.ImportJSON(t, n, cli.OK, `{"planned": "1", "edited": "1", "equal": "1", "deleted": "1"}`)
	const document = `{"planned": "2", "edited": "2", "equal": "1", "deleted": "1", "created": "2", "fresh": "2"}`
	plan := func() string {
		_, stderr := keystest.ImportJSON(t, n, cli.OK, document, "--dry-run", "--delete")
		return regexp.MustCompile(`--if-rev (\d+)`).FindStringSubmatch(stderr)[1]
	}
	revision := plan()
	for _, key := range []string{"edited", "equal", "created", "extra"} {
		clitest.Put(t, n, "app."+key, "hotfix")
	}
	clitest.Delete(t, n, "app.deleted")
	_, stderr := keystest.ImportJSON(t, n, cli.Conflict, document, "--delete", "--if-rev", revision)
	if got := strings.Join(regexp.MustCompile(`app\.\w+`).FindAllString(stderr, -1), " "); got != "app.created app.deleted app.edited app.equal app.extra" {
		t.Errorf("want the five keys that changed since the plan; stderr: %s", stderr)
	}
	if e, err := n.Get(t.Context(), "app.planned"); err != nil || string(e.Value) != "1" {
		t.Errorf("a rejected import wrote %q, %v", e.Value, err)
	}
	keystest.ImportJSON(t, n, cli.Conflict, document, "--if-rev", "1000000")

	revision = plan()
	clitest.Put(t, n, "app.untouched", "hotfix")
	if out, _ := keystest.ImportJSON(t, n, cli.OK, document, "--if-rev", revision); !strings.HasPrefix(out, "6 keys written") {
		t.Errorf("import printed %s, want 6 keys written", out)
	}
}

// Restored keys have their old revisions, so they look as if they had not changed since the plan.
func TestPlanDoesNotUndoARestore(t *testing.T) {
	t.Parallel()
	for _, history := range []bool{true, false} {
		n, term, _ := keystest.Deployed(t, 3)
		if !history {
			if err := n.DisableHistory(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		apply := func(code int, value string, planned uint64) string {
			t.Helper()
			return term.Run(code, "import", keystest.ConfigFile(t, 3, value), "--prefix=app", "--if-rev", fmt.Sprint(planned))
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
		term.Want(apply(cli.Conflict, "bad", bad), "a backup was restored.*nothing was written")
		keystest.WantCount(t, n, "old", 3)

		apply(cli.OK, "next", n.Revision())
		restore()
		apply(cli.OK, "next", good)
		keystest.WantCount(t, n, "next", 3)
	}
}

func TestPlanDetectsARestoreWithoutTheRightToGet(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: app, password: secret, permissions: {publish: ["kv.list.>", "kv.since.>", "kv.put.>"], subscribe: ">"}} ] }`)
	})
	term := keystest.Open(t, strings.Fields("--password secret --user app -s "+n.NATSURL())...)
	clitest.Put(t, n, "app.k0000", "old")
	var backup bytes.Buffer
	if _, err := n.Backup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	term.Run(cli.OK, "import", keystest.ConfigFile(t, 1, "v"), "--prefix=app", "--if-rev", fmt.Sprint(n.Revision()))
	discarded := fmt.Sprint(n.Revision())
	if _, err := n.Restore(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	term.Want(term.Run(cli.Conflict, "import", keystest.ConfigFile(t, 1, "v"), "--prefix=app", "--if-rev", discarded), "a backup was restored")
	keystest.WantCount(t, n, "old", 1)
}
