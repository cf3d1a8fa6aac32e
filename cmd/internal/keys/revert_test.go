package keys

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
)

func wantValues(t *testing.T, n *node.Node, want string) {
	t.Helper()
	if got := values(t, n); got != want {
		t.Fatalf("the keys are %q, want %q", got, want)
	}
}

// startWithWrongImport returns the output of an import that has changed a, deleted c and created d.
func startWithWrongImport(t *testing.T) (_ *node.Node, _ terminal, imported string) {
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	term.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 1, b: 1, c: 1}"), "--prefix", "app")
	return n, term, term.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 2, b: 1, d: 2}"), "--prefix", "app", "--delete")
}

func TestRevertOnlyKeepsLaterChanges(t *testing.T) {
	t.Parallel()
	n, term, imported := startWithWrongImport(t)
	for i := range 12 { // more than the history keeps
		clitest.Put(t, n, "app.b", fmt.Sprint(i))
	}
	clitest.Put(t, n, "app.new", "v")
	clitest.Put(t, n, "app.a", "2") // no change
	term.run(cli.OK, "put", "app.lease", "v", "--ttl", "1h")
	term.want(term.undo(imported), `keeping the later changes to app.b, whose history`)
	wantValues(t, n, "app.a=1 app.b=11 app.c=1 app.lease=v app.new=v ")

	deleted := term.run(cli.OK, "delete", "--all", "app.>")
	clitest.Put(t, n, "app.later", "v")
	term.undo(deleted)
	wantValues(t, n, "app.a=1 app.b=11 app.c=1 app.later=v app.new=v ")
}

func TestUndoOfARevertOfOneKeyKeepsLaterChanges(t *testing.T) {
	t.Parallel()
	for _, revert := range []string{"revert app.> --to BEFORE", "revert app.> --only WRONG", "revert app.a --only WRONG"} {
		n := clitest.StartNode(t)
		term := terminal{t, []string{"-s", n.NATSURL()}}
		clitest.Put(t, n, "app.a", "1")
		before := n.Revision()
		clitest.Put(t, n, "app.a", "2")
		reverted := term.run(cli.OK, strings.Fields(strings.NewReplacer("BEFORE", fmt.Sprint(before), "WRONG", fmt.Sprint(n.Revision())).Replace(revert))...)
		term.want(reverted, fmt.Sprintf(`to undo this: .* --only %d\b`, n.Revision()))
		clitest.Put(t, n, "app.later", "v")
		term.undo(reverted)
		wantValues(t, n, "app.a=2 app.later=v ")
	}
}

func TestRevertOnlyIsAllOrNothing(t *testing.T) {
	t.Parallel()
	for name, later := range map[string][]string{
		"changed again":          {"put", "app.a", "3"},
		"changed back":           {"put", "app.a", "1"},
		"changed, then deleted":  {"delete", "app.a"},
		"changed, then a TTL":    {"put", "app.a", "2", "--ttl", "1h"},
		"deleted, then created":  {"put", "app.c", "3"},
		"deleted, then restored": {"put", "app.c", "1"},
		"created, then changed":  {"put", "app.d", "3"},
		"created, then deleted":  {"delete", "app.d"},
	} {
		t.Run(name, func(t *testing.T) {
			n, term, imported := startWithWrongImport(t)
			term.run(cli.OK, later...)
			before := values(t, n)
			term.want(term.undoWith(cli.Conflict, imported), `^watchcast revert: `+later[1]+` changed again after revision \d+, so nothing was changed`)
			wantValues(t, n, before)
		})
	}
}

func TestRevertOnlyUndoesRevisionsInTurn(t *testing.T) {
	t.Parallel()
	n, term, first := startWithWrongImport(t)
	term.undo(term.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 3, c: 3}"), "--prefix", "app", "--delete"))
	revision := regexp.MustCompile(`--only (\d+)`).FindStringSubmatch(first)[1]
	term.run(cli.OK, "revert", "app.d", "--only", revision)
	wantValues(t, n, "app.a=2 app.b=1 ")
	term.run(cli.OK, "revert", "app.d")
	term.undo(first)
	wantValues(t, n, "app.a=1 app.b=1 app.c=1 ")

	term.want(term.run(cli.OK, "revert", "other.>", "--only", revision), `nothing to change`)
	term.want(term.run(cli.Usage, "revert", "app.>", "--only", "0"), `--only is 0`)
	term.want(term.run(cli.Usage, "revert", "app.>", "--only", "9999"), `9999 is in the future`)
	term.want(term.run(cli.Usage, "revert", "app.>", "--only", revision, "--to", "1"), `--only and --to`)
}

func TestRevertRestoresTheExactForm(t *testing.T) {
	t.Parallel()
	for _, undo := range []string{"revert app.a", "revert app.> --to BEFORE", "revert app.> --to BEFORE --in-parts", "revert app.> --only TYPED"} {
		n := clitest.StartNode(t)
		term := terminal{t, []string{"-s", n.NATSURL()}}
		clitest.Put(t, n, "app.a", "1")
		clitest.Put(t, n, "app.b", "1")
		before := n.Revision()
		term.run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: '1', b: 1}"), "--prefix=app") // changes only the forms
		args := strings.Fields(strings.NewReplacer("BEFORE", fmt.Sprint(before), "TYPED", fmt.Sprint(n.Revision())).Replace(undo))
		term.want(term.run(cli.OK, append(args, "--dry-run")...), `^would restore app.a from revision \d+ \(type: string → none\)\n`)
		reverted := term.run(cli.OK, args...)
		term.want(term.run(cli.OK, "list", "app.a", "--json"), `^{"key":"app.a","value":"1","revision":\d+}\n$`)
		term.undo(reverted)
		term.want(term.run(cli.OK, "list", "app.a", "--json"), `"value":"1","type":"string","spelling":"plain",`)
	}
}
