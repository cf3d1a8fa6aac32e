package transfer_test

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestImportReplacesAMapOrAValueOfAnEarlierFile(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ before, name, after, want string }{
		{"{a: 1, p: {h: 1, i: 1, u: {n: 1}}, z: 1}", "a.yaml", "{p: false, a: 1, z: 1}", "p=false\na=1\nz=1\n"},
		{"{db: sqlite}", "a.toml", "db.main.host = 1", "db.main.host=1\n"}, // above the keys' common prefix
		{"{a: {x: 1}, b: null}", "a.json", `{"a": null, "b": {"x": 1}}`, "a=\nb.x=1\n"},
		{"{a.x: 1, b: 1}", "a.yaml", "{a: 2, b.x: 2}", "a.x=1\nb=1\na=2\nb.x=2\n"},
		{"{a: {x: 1}, b: {x: 1}}", "a.yaml", "a: {}\nb:\n", ""},
		{"{a: {x: 1}, b: 1}", "a.properties", "a=2\nb.x=2", ""},
	} {
		n := clitest.StartNode(t)
		term := keystest.Open(t, "-s", n.NATSURL())
		importApp(term, "a.yaml", c.before)
		before := keystest.Values(t, n)
		out := importApp(term, c.name, c.after)
		if c.want == "" {
			term.Want(out, " 0 deleted")
		} else {
			term.WantExport("properties", c.want)
		}
		term.Undo(out)
		keystest.WantValues(t, n, before)
	}
}

func TestReplacedMapKeepsKeysThatAreSealedOrHaveATTLOrCameFromPut(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	importApp(term, "a.yaml", "db: {host: 1, leased: 1, password: "+keystest.SealedValue(t, "app.db.password")+"}")
	term.Run(cli.OK, "put", "app.db.leased", "2", "--ttl=1h")
	term.Run(cli.OK, "put", "app.db.own", "2", "--type=json")
	term.Want(importApp(term, "a.yaml", "db: sqlite", "--dry-run"), `TTL: app.db.leased\n.*sealed.*: app.db.password;.*\n\+ app.db  sqlite\n- app.db.host  1\n[^-]`)
	term.Want(importApp(term, "a.yaml", "db: sqlite"), "1 key written, 1 deleted")
}

func TestImportReplacesNoFlatEntryOrWholeFile(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	term.Run(cli.OK, "deploy", clitest.WriteTree(t, "nginx/a.conf", "a", "nginx/b.conf", "b", "motd", "hello"), "--prefix", "app")
	term.Run(cli.OK, "put", "app.nginx.b.conf", "b", "--type=string")
	importApp(term, "a.properties", "log.file=/x\ndb=sqlite")
	term.Want(importApp(term, "a.yaml", "{log: debug, db: {host: a}, nginx: true, motd: {text: a}}"), " 0 deleted")
}
