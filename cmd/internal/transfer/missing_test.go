package transfer_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/cmd/internal/transfer"
)

func TestImportMissingOnlyCreates(t *testing.T) {
	t.Parallel()
	n, term, _ := keystest.Deployed(t, 3)
	clitest.Put(t, n, "app.k0000", "hotfix")
	clitest.Delete(t, n, "app.k0001")
	before := keystest.Values(t, n)
	seed := func(code int, flags ...string) string {
		t.Helper()
		return term.Run(code, append([]string{"import", keystest.ConfigFile(t, 4, "old"), "--prefix=app", "--missing"}, flags...)...)
	}
	term.Want(seed(cli.Usage, "--delete"), "mutually exclusive")
	term.Want(seed(cli.Differs, "--dry-run", "--exit-code"), `^\+ app.k0001  old\n\+ app.k0003  old\n`)
	out := seed(cli.OK)
	term.Want(out, "^2 keys written, 0 deleted, 1 unchanged, 1 kept\n")
	keystest.WantCount(t, n, "hotfix", 1)
	keystest.WantCount(t, n, "old", 3)
	term.Want(seed(cli.OK, "--json"), `^{"written":0,"deleted":0,"unchanged":3,"kept":1,"previous_revision":\d+,"revision":\d+}\n$`)
	term.Want(seed(cli.OK, "--dry-run", "--exit-code"), "3 keys unchanged, 1 kept")
	term.Want(seed(cli.OK, "--dry-run", "--json"), `"unchanged":3,"kept":1`)
	term.Undo(out)
	if got := keystest.Values(t, n); got != before {
		t.Errorf("the undo left %s, want %s", got, before)
	}
}

func TestImportMissingPlansAgainAfterAConflict(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--in-parts", "--atomic"} {
		n, term, _ := keystest.Deployed(t, 1)
		hotfix := keystest.Racing(t, n, 1, func() { clitest.Put(t, n, "app.k0200", "hotfix") })
		out := hotfix.Run(cli.OK, "import", keystest.ConfigFile(t, 300, "old"), "--prefix=app", "--missing", flag)
		term.Want(out, "^298 keys written, 0 deleted, 1 unchanged, 1 kept\n")
		keystest.WantCount(t, n, "hotfix", 1)
		keystest.WantCount(t, n, "old", 299)
		term.Undo(strings.ReplaceAll(out, "nats://"+hotfix.Args[1], n.NATSURL()))
		keystest.WantCount(t, n, "old", 1)
	}
}

func TestImportMissingKeepsTheConditionOfIfRev(t *testing.T) {
	t.Parallel()
	n, _, planned := keystest.Deployed(t, 1)
	hotfix := keystest.Racing(t, n, 1, func() { clitest.Put(t, n, "app.k0003", "hotfix") })
	hotfix.Run(cli.Conflict, "import", keystest.ConfigFile(t, 4, "new"), "--prefix=app", "--missing", "--if-rev", planned)
	keystest.WantCount(t, n, "new", 0)
}

func TestReplicasImportMissingKeysTogether(t *testing.T) {
	t.Parallel()
	const keys = 1000
	for _, flag := range []string{"--in-parts", "--atomic"} {
		n, file := clitest.StartNode(t), keystest.ConfigFile(t, keys, "v")
		var replicas []*clitest.Command
		for range 10 {
			replicas = append(replicas, clitest.StartReading(t, transfer.Import, nil, n.NATSURL(),
				file, "--prefix=app", "--missing", "--json", flag))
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
		keystest.WantCount(t, n, "v", keys)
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
		before := keystest.Values(t, n)
		out, said := keystest.ImportJSON(t, n, cli.OK, c.document, "--missing")
		if got := keystest.Values(t, n); out != c.summary+"\n" || strings.TrimSuffix(got, "app.d=2 ") != before {
			t.Errorf("%s left %s, and printed %s%s; want %s", c.document, got, out, said, c.summary)
		}
	}
}
