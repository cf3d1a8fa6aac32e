package keys

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
)

func importApp(term terminal, name, text string, flags ...string) string {
	term.Helper()
	return term.run(cli.OK, append([]string{"import", clitest.TempFile(term.T, name, text), "--prefix=app"}, flags...)...)
}

func TestBlankComesBackAndPassesOnNoType(t *testing.T) {
	t.Parallel()
	term := terminal{t, []string{"-s", clitest.StartNode(t).NATSURL()}}
	const file, exported = "db:\n  # host: a\nproxy: ~\ntag:\n", "db:\nproxy: null\ntag:\n"
	importApp(term, "a.yaml", "db: null\n")
	term.want(importApp(term, "a.yaml", file, "--dry-run"), `app.db .*\(type json → blank\)`)
	importApp(term, "a.yaml", file)
	term.wantExport("yaml", exported)
	term.want(term.run(cli.OK, "history", "app.db"), `(?s) blank\b.* json\b`)
	term.want(importApp(term, "a.properties", "db=\nproxy=\n"), "0 keys written")

	term.run(cli.OK, "put", "app.tag", "1.20")
	imported := importApp(term, "a.properties", "db=4827e93\nproxy=1.10\n")
	term.wantExport("yaml", "db: \"4827e93\"\nproxy: \"1.10\"\ntag: \"1.20\"\n")
	term.undo(imported)
	term.wantExport("yaml", "db:\nproxy: null\ntag: \"1.20\"\n")
}

func TestFalseOverABooleanIsABoolean(t *testing.T) {
	t.Parallel()
	term := terminal{t, []string{"-s", clitest.StartNode(t).NATSURL()}}
	importApp(term, "a.yaml", "debug: true\nroot: true\n")
	term.run(cli.OK, "put", "app.debug", "False")
	term.run(cli.OK, "put", "app.root", "no")
	term.want(term.run(cli.OK, "export", "app.>", "--format=yaml"), "^debug: False\nroot: \"no\"\n$")
}

// beforeFormat8 returns a terminal for which n is like a leader of 0.21: it rejects blanks, places and
// the question about them, because they are misspelled.
func beforeFormat8(t *testing.T, n *node.Node) terminal {
	misspell := strings.NewReplacer(`"blank"`, `"blink"`, `"place"`, `"plaza"`, "Kv-Asking: layouts", "Kv-Asking: layoffs")
	return observed(t, n, func(sent []byte) { copy(sent, misspell.Replace(string(sent))) })
}

func TestImportBeforeTheClusterStoresBlanks(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	term.want(importApp(beforeFormat8(t, n), "a.yaml", "db:\n"), "1 key written")
	term.want(importApp(beforeFormat8(t, n), "a.yaml", "db:\n", "--dry-run", "--exit-code"), "nothing would change")
	term.want(importApp(term, "a.yaml", "db:\n"), "1 key written")
}
