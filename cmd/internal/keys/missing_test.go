package keys

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func TestImportMissingOnlyCreates(t *testing.T) {
	t.Parallel()
	n, term, _ := deployed(t, 3)
	clitest.Put(t, n, "app.k0000", "hotfix")
	clitest.Delete(t, n, "app.k0001")
	before := values(t, n)
	seed := func(code int, flags ...string) string {
		t.Helper()
		return term.run(code, append([]string{"import", configFile(t, 4, "old"), "--prefix=app", "--missing"}, flags...)...)
	}
	term.want(seed(cli.Usage, "--delete"), "mutually exclusive")
	term.want(seed(cli.Differs, "--dry-run", "--exit-code"), `^\+ app.k0001  old\n\+ app.k0003  old\n`)
	out := seed(cli.OK)
	term.want(out, "^2 keys written, 0 deleted, 1 unchanged, 1 kept\n")
	wantCount(t, n, "hotfix", 1)
	wantCount(t, n, "old", 3)
	term.want(seed(cli.OK, "--json"), `^{"written":0,"deleted":0,"unchanged":3,"kept":1,"previous_revision":\d+,"revision":\d+}\n$`)
	term.want(seed(cli.OK, "--dry-run", "--exit-code"), "3 keys unchanged, 1 kept")
	term.want(seed(cli.OK, "--dry-run", "--json"), `"unchanged":3,"kept":1`)
	term.undo(out)
	if got := values(t, n); got != before {
		t.Errorf("the undo left %s, want %s", got, before)
	}
}

func TestImportMissingPlansAgainAfterAConflict(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--in-parts", "--atomic"} {
		n, term, _ := deployed(t, 1)
		hotfix := racing(t, n, 1, func() { clitest.Put(t, n, "app.k0200", "hotfix") })
		out := hotfix.run(cli.OK, "import", configFile(t, 300, "old"), "--prefix=app", "--missing", flag)
		term.want(out, "^298 keys written, 0 deleted, 1 unchanged, 1 kept\n")
		wantCount(t, n, "hotfix", 1)
		wantCount(t, n, "old", 299)
		term.undo(strings.ReplaceAll(out, "nats://"+hotfix.flags[1], n.NATSURL()))
		wantCount(t, n, "old", 1)
	}
}

func TestImportMissingKeepsTheConditionOfIfRev(t *testing.T) {
	t.Parallel()
	n, _, planned := deployed(t, 1)
	hotfix := racing(t, n, 1, func() { clitest.Put(t, n, "app.k0003", "hotfix") })
	hotfix.run(cli.Conflict, "import", configFile(t, 4, "new"), "--prefix=app", "--missing", "--if-rev", planned)
	wantCount(t, n, "new", 0)
}

func TestReplicasImportMissingKeysTogether(t *testing.T) {
	t.Parallel()
	const keys = 1000
	for _, flag := range []string{"--in-parts", "--atomic"} {
		n, file := clitest.StartNode(t), configFile(t, keys, "v")
		var replicas []*clitest.Command
		for range 10 {
			replicas = append(replicas, clitest.StartReading(t, Import, nil, n.NATSURL(),
				file, "--prefix=app", "--missing", "--json", flag, fmt.Sprint("--timeout=", clitest.Timeout)))
		}
		written := 0
		for _, r := range replicas {
			code := r.Wait()
			var result struct{ Written, Unchanged int }
			if err := json.Unmarshal([]byte(r.Stdout.String()), &result); code != cli.OK || err != nil || result.Written+result.Unchanged != keys {
				t.Errorf("%s: exit code %d: %s%s", flag, code, r.Stdout, r.Stderr)
			}
			written += result.Written
		}
		if written != keys {
			t.Errorf("%s: the replicas report %d written keys, want %d", flag, written, keys)
		}
		wantCount(t, n, "v", keys)
	}
}

func TestImportMissingKeepsAChangedShape(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ stored, document, summary string }{
		{"a.x b.y.z c", `{"a": 2, "b": 2, "c": {"x": 2, "y": {"z": 2}}, "d": 2}`, "1 key written, 0 deleted, 0 unchanged, 4 kept"},
		{"a", `{"a": {"b": {"x": 2, "y": 2}}}`, "0 keys written, 0 deleted, 0 unchanged, 2 kept"}, // above the keys' common prefix
		{"a a.x", `{"a": 2, "d": 2}`, "1 key written, 0 deleted, 0 unchanged, 1 kept"},            // a clash that the import does not cause
	} {
		n := clitest.StartNode(t)
		for key := range strings.FieldsSeq(c.stored) {
			clitest.Put(t, n, "app."+key, "1")
		}
		before := values(t, n)
		out, said := importJSON(t, n, cli.OK, c.document, "--missing")
		if got := values(t, n); out != c.summary+"\n" || strings.TrimSuffix(got, "app.d=2 ") != before {
			t.Errorf("%s left %s, and printed %s%s; want %s", c.document, got, out, said, c.summary)
		}
	}
}
