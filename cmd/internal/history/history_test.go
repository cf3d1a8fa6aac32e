package history_test

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/history"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/node"
)

// TestFindAndUndoAMistake runs the history commands as one session, so each step sees the writes
// before it.
func TestFindAndUndoAMistake(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	put := func(key, value string) uint64 {
		revision, err := n.Put(t.Context(), key, []byte(value), node.Author("ann"))
		if err != nil {
			t.Fatal(err)
		}
		return revision
	}
	put("app.gone", "kept")
	good := put("app.conf", "listen 80;\nreturn 200;\n")
	put("app.conf", "listen 80;\nretrun 200;\n")
	put("app.new", "\x1b[2J")
	clitest.Delete(t, n, "app.gone")

	commands := map[string]func(context.Context, []string, io.Writer, io.Writer) int{
		"history": history.History, "revert": history.Revert, "delete": keys.Delete,
		"get": func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
			return keys.Get(ctx, args, nil, stdout, stderr)
		},
	}
	for _, step := range []struct {
		line string
		code int
		want string // a regular expression
	}{
		{"history app.gone", cli.OK, `^REVISION +TIME +CHANGE +AUTHOR +VERIFIED +VALUE\n\d+ +20\S+Z +delete +- +no +-\n\d+ +\S+ +put +ann +no +kept\n$`},
		{"history app.new", cli.OK, `"\\x1b\[2J"\n$`},
		{"history app.conf --diff", cli.OK, `^revision \d+, \S+, put, claimed author: ann\n@@.*\n listen 80;\n-return 200;\n\+retrun 200;\n\nrevision GOOD,`},
		{"history app.gone --json", cli.OK, `^{"key":"app.gone","op":"delete",.*"verified":false}\n{.*"author":"ann","verified":false,"value":"kept"}\n$`},
		{"history app.none", cli.NotFound, `no key`},
		{"history app.> --limit 2", cli.OK, `^revision \d+  20\S+Z  -  \(undo with --only \d+\)\n  delete  app.gone  -\nrevision .* ann .*\n  put  app.new  "\\x1b\[2J"\n.*pass --before \d+\n`},
		{"history app.> --before GOOD --json", cli.OK, `^{"revision":\d+,"time":"\S+","author":"ann","changes":\[{"key":"app.gone","op":"put","size":4,"preview":"kept"}]}\n$`},
		{"history none.>", cli.NotFound, `no changes`},
		{"history app.> --diff", cli.OK, `(?s)^revision .*\n  delete  app.gone\n@@ -1 \+0,0 @@\n-kept\n.*  put  app.conf\n@@.*\n-return 200;\n\+retrun 200;\n`},
		{"get app.conf --rev GOOD", cli.OK, `^listen 80;\nreturn 200;\n$`},
		{"get app.new --rev GOOD", cli.NotFound, `was absent at revision GOOD`},
		{"get app.new --rev 9999", cli.Usage, `in the future`},
		{"get app.new --rev GOOD --backup file", cli.Usage, `--backup`},
		{"revert app.>", cli.Usage, `needs --to`},
		{"revert app.> --to GOOD --dry-run", cli.OK, `(?s)^would restore app.conf from revision GOOD\n.*-retrun 200;\n\+return 200;\nwould restore app.gone .*would delete app.new\n`},
		{"get app.conf", cli.OK, `retrun`},
		{"revert app.conf", cli.OK, `^restored app.conf from revision GOOD\n.*to undo this: watchcast revert app.conf --to \d+ .*\n$`},
		{"history app.conf", cli.OK, `VALUE\n\d+ +\S+ +put +\S+@\S+ +no +"listen 80;\\nreturn`},
		{"revert app.> --to GOOD --json", cli.OK, `^{"key":"app.gone","op":"put","if_rev":0,"from_revision":\d+,"value":"kept"}\n{"key":"app.new","op":"delete","if_rev":\d+}\n.*to undo.*\n$`},
		{"revert app.> --to GOOD", cli.OK, `nothing to change`},
		{"delete app.gone --purge", cli.OK, `^\d+\n$`},
		{"delete app.conf", cli.OK, `^\d+\n$`},
		{"revert app.> --to GOOD", cli.OK, `^watchcast revert: app.gone was purged after revision GOOD, so it is not restored\nrestored app.conf `},
		{"delete app.> --all --purge", cli.OK, `^3\n$`},
		{"history app.conf", cli.OK, `VALUE\n\d+ +\S+ +purge .*\n$`},
		{"revert app.gone", cli.Failed, `was purged`},
	} {
		fill := strings.NewReplacer("GOOD", fmt.Sprint(good)).Replace
		args := strings.Fields(fill(step.line))
		var out strings.Builder
		code := commands[args[0]](t.Context(), append(args[1:], "-s", n.NATSURL()), &out, &out)
		if code != step.code || !regexp.MustCompile(fill(step.want)).MatchString(out.String()) {
			t.Errorf("%s: exit code %d, printed:\n%s\nwant %d and %s", step.line, code, &out, step.code, step.want)
		}
	}
}

func TestHistoryShowsMessagesAndTypes(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	term.Run(cli.OK, "put", "app.k", "1", "-m", "by put")
	term.Run(cli.OK, "import", clitest.TempFile(t, "a.yaml", "k: '2'"), "--prefix=app", "-m", "by import")
	term.Run(cli.OK, "delete", "app.k", "-m", "by delete")
	term.Run(cli.OK, "revert", "app.k", "-m", "by revert")
	term.Run(cli.OK, "delete", "--all", "app.>")
	term.Want(term.Run(cli.OK, "history", "app.k"), `VERIFIED +TYPE +VALUE +MESSAGE\n.* - +- +-\n.* string +2 +by revert\n.* by delete\n.* by import\n.* - +1 +by put\n$`)
	term.Want(term.Run(cli.OK, "history", "app.k", "--diff"), `put \(string\), .*\n  message: by import\n@@`)
	term.Want(term.Run(cli.OK, "history", "app.k", "--json"), `"message":"by import","value":"2","type":"string"`)
	term.Want(term.Run(cli.OK, "history", "app.>"), `\n  message: by import\n  put  app.k \(string\)  2\n`)
	term.Want(term.Run(cli.OK, "history", "app.>", "--json"), `"message":"by import".*"type":"string"`)
}

func TestHistoryPurgeKeepsTheKey(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	clitest.Put(t, n, "app.password", "secret")
	clitest.Put(t, n, "app.other", "1")
	before := fmt.Sprint(n.Revision())
	clitest.Put(t, n, "app.other", "2")
	clitest.Put(t, n, "app.password", "new")
	term.Run(cli.OK, "history", "app.password", "--purge")
	for _, pattern := range []string{"app.password", "app.>"} {
		if out := term.Run(cli.OK, "history", pattern, "--diff"); strings.Contains(out, "secret") {
			t.Errorf("the history of %s still has the old value:\n%s", pattern, out)
		}
	}
	term.Run(cli.Failed, "revert", "app.password")
	term.Want(term.Run(cli.OK, "revert", "app.>", "--to", before), `app.password was purged`)
	keystest.WantValues(t, n, "app.other=1 app.password=new ")
	term.Want(term.Run(cli.NotFound, "history", "app.none", "--purge"), `delete --purge`)
	term.Run(cli.Usage, "history", "app.>", "--purge")
}
