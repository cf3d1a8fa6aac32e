package history_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/node"
)

// startWithWrongImport returns the output of an import that has changed a, deleted c and created d.
func startWithWrongImport(t *testing.T) (_ *node.Node, _ keystest.Terminal, imported string) {
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 1, b: 1, c: 1}"), "--prefix", "app")
	return n, term, term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 2, b: 1, d: 2}"), "--prefix", "app", "--delete")
}

func TestRevertOnlyKeepsLaterChanges(t *testing.T) {
	t.Parallel()
	n, term, imported := startWithWrongImport(t)
	for i := range 12 { // more than the history keeps
		clitest.Put(t, n, "app.b", fmt.Sprint(i))
	}
	clitest.Put(t, n, "app.new", "v")
	clitest.Put(t, n, "app.a", "2") // no change
	term.Run(cli.OK, "put", "app.lease", "v", "--ttl", "1h")
	term.Want(term.Undo(imported), `keeping the later changes to app.b, whose history`)
	keystest.WantValues(t, n, "app.a=1 app.b=11 app.c=1 app.lease=v app.new=v ")

	deleted := term.Run(cli.OK, "delete", "--all", "app.>")
	clitest.Put(t, n, "app.later", "v")
	term.Undo(deleted)
	keystest.WantValues(t, n, "app.a=1 app.b=11 app.c=1 app.later=v app.new=v ")
}

func TestUndoOfARevertOfOneKeyKeepsLaterChanges(t *testing.T) {
	t.Parallel()
	for _, revert := range []string{"revert app.> --to BEFORE", "revert app.> --only WRONG", "revert app.a --only WRONG"} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		clitest.Put(t, n, "app.a", "1")
		before := n.Revision()
		clitest.Put(t, n, "app.a", "2")
		reverted := term.Run(cli.OK, strings.Fields(strings.NewReplacer("BEFORE", fmt.Sprint(before), "WRONG", fmt.Sprint(n.Revision())).Replace(revert))...)
		term.Want(reverted, fmt.Sprintf(`to undo this: .* --only %d\b`, n.Revision()))
		clitest.Put(t, n, "app.later", "v")
		term.Undo(reverted)
		keystest.WantValues(t, n, "app.a=2 app.later=v ")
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
			term.Run(cli.OK, later...)
			before := keystest.Values(t, n)
			term.Want(term.UndoWith(cli.Conflict, imported), `^watchcast revert: `+later[1]+` changed again after revision \d+, so nothing was changed`)
			keystest.WantValues(t, n, before)
		})
	}
}

func TestRevertOnlyUndoesRevisionsInTurn(t *testing.T) {
	t.Parallel()
	n, term, first := startWithWrongImport(t)
	term.Undo(term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: 3, c: 3}"), "--prefix", "app", "--delete"))
	revision := regexp.MustCompile(`--only (\d+)`).FindStringSubmatch(first)[1]
	term.Run(cli.OK, "revert", "app.d", "--only", revision)
	keystest.WantValues(t, n, "app.a=2 app.b=1 ")
	term.Run(cli.OK, "revert", "app.d")
	term.Undo(first)
	keystest.WantValues(t, n, "app.a=1 app.b=1 app.c=1 ")

	term.Want(term.Run(cli.OK, "revert", "other.>", "--only", revision), `nothing to change`)
	term.Want(term.Run(cli.Usage, "revert", "app.>", "--only", "0"), `--only is 0`)
	term.Want(term.Run(cli.Usage, "revert", "app.>", "--only", "9999"), `9999 is in the future`)
	term.Want(term.Run(cli.Usage, "revert", "app.>", "--only", revision, "--to", "1"), `--only and --to`)
}

func TestRevertRestoresTheExactForm(t *testing.T) {
	t.Parallel()
	for _, undo := range []string{"revert app.a", "revert app.> --to BEFORE", "revert app.> --to BEFORE --in-parts", "revert app.> --only TYPED"} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		clitest.Put(t, n, "app.a", "1")
		clitest.Put(t, n, "app.b", "1")
		before := n.Revision()
		term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "{a: '1', b: 1}"), "--prefix=app") // changes only the forms
		args := strings.Fields(strings.NewReplacer("BEFORE", fmt.Sprint(before), "TYPED", fmt.Sprint(n.Revision())).Replace(undo))
		term.Want(term.Run(cli.OK, append(args, "--dry-run")...), `^would restore app.a from revision \d+ \(type: string → none\)\n`)
		reverted := term.Run(cli.OK, args...)
		term.Want(term.Run(cli.OK, "list", "app.a", "--json"), `^{"key":"app.a","value":"1","revision":\d+}\n$`)
		term.Undo(reverted)
		term.Want(term.Run(cli.OK, "list", "app.a", "--json"), `"value":"1","type":"string","spelling":"plain",`)
	}
}
