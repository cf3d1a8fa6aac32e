package keys

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func importApp(term terminal, name, text string, flags ...string) string {
	term.Helper()
	return term.run(cli.OK, append([]string{"import", clitest.TempFile(term.T, name, text), "--prefix=app"}, flags...)...)
}

func TestBlankComesBackAndPassesOnNoType(t *testing.T) {
	t.Parallel()
	term := terminal{t, []string{"-s", clitest.StartNode(t).NATSURL()}}
	wantExport := func(want string) {
		t.Helper()
		term.want(term.run(cli.OK, "export", "app.>", "--format=yaml"), "^"+want+"$")
	}
	const file, exported = "db:\n  # host: a\nproxy: ~\ntag:\n", "db:\nproxy: null\ntag:\n"
	importApp(term, "a.yaml", "db: null\n")
	term.want(importApp(term, "a.yaml", file, "--dry-run"), `app.db .*\(type json → blank\)`)
	importApp(term, "a.yaml", file)
	wantExport(exported)
	term.want(term.run(cli.OK, "history", "app.db"), `(?s) blank\b.* json\b`)
	term.want(importApp(term, "a.properties", "db=\nproxy=\n"), "0 keys written")

	term.run(cli.OK, "put", "app.tag", "1.20")
	imported := importApp(term, "a.properties", "db=4827e93\nproxy=1.10\n")
	wantExport("db: \"4827e93\"\nproxy: \"1.10\"\ntag: \"1.20\"\n")
	term.undo(imported)
	wantExport("db:\nproxy: null\ntag: \"1.20\"\n")
}

func TestFalseOverABooleanIsABoolean(t *testing.T) {
	t.Parallel()
	term := terminal{t, []string{"-s", clitest.StartNode(t).NATSURL()}}
	importApp(term, "a.yaml", "debug: true\nroot: true\n")
	term.run(cli.OK, "put", "app.debug", "False")
	term.run(cli.OK, "put", "app.root", "no")
	term.want(term.run(cli.OK, "export", "app.>", "--format=yaml"), "^debug: False\nroot: \"no\"\n$")
}

// A leader of 0.21 rejects the flag and the question about it, as this node does once they are misspelled.
func TestImportBeforeTheClusterStoresBlanks(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	oldLeader := func() terminal {
		return observed(t, n, func(sent []byte) {
			copy(sent, strings.NewReplacer(`"blank"`, `"blink"`, "Kv-Asking: layouts", "Kv-Asking: layoffs").Replace(string(sent)))
		})
	}
	term := terminal{t, []string{"-s", n.NATSURL()}}
	term.want(importApp(oldLeader(), "a.yaml", "db:\n"), "1 key written")
	term.want(importApp(oldLeader(), "a.yaml", "db:\n", "--dry-run", "--exit-code"), "nothing would change")
	term.want(importApp(term, "a.yaml", "db:\n"), "1 key written")
}
