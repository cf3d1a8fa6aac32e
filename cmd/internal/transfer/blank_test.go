package transfer_test

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func importApp(term keystest.Terminal, name, text string, flags ...string) string {
	term.Helper()
	return term.Run(cli.OK, append([]string{"import", clitest.TempFile(term.T, name, text), "--prefix=app"}, flags...)...)
}

func TestBlankComesBackAndPassesOnNoType(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	const file, exported = "db:\n  # host: a\nproxy: ~\ntag:\n", "db:\nproxy: null\ntag:\n"
	importApp(term, "a.yaml", "db: null\n")
	term.Want(importApp(term, "a.yaml", file, "--dry-run"), `app.db .*\(type json → blank\)`)
	importApp(term, "a.yaml", file)
	term.WantExport("yaml", exported)
	term.Want(term.Run(cli.OK, "history", "app.db"), `(?s) blank\b.* json\b`)
	term.Want(importApp(term, "a.properties", "db=\nproxy=\n"), "0 keys written")

	term.Run(cli.OK, "put", "app.tag", "1.20")
	imported := importApp(term, "a.properties", "db=4827e93\nproxy=1.10\n")
	term.WantExport("yaml", "db: \"4827e93\"\nproxy: \"1.10\"\ntag: \"1.20\"\n")
	term.Undo(imported)
	term.WantExport("yaml", "db:\nproxy: null\ntag: \"1.20\"\n")
}

func TestFalseOverABooleanIsABoolean(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	importApp(term, "a.yaml", "debug: true\nroot: true\n")
	term.Run(cli.OK, "put", "app.debug", "False")
	term.Run(cli.OK, "put", "app.root", "no")
	term.Want(term.Run(cli.OK, "export", "app.>", "--format=yaml"), "^debug: False\nroot: \"no\"\n$")
}
