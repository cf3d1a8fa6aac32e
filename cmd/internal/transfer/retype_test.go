package transfer_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
)

func TestRetypeConvertsTypedDataOf020(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ key, stored, document, want string }{
		{"zip", `"8080"`, "zip: '8080'", "app.zip=8080 "},
		{"none", "null", "none:", "app.none= "},
		{"on", "true", "on: True", "app.on=True "},
		{"example%2Eorg", "1", "example.org: 1", "app.example.org=1 "},
		{"a.b%2Ec.d", "1", "a: {b.c: {d: 2}}", "app.a.b.c.d=2 "},
	} {
		n := clitest.StartNode(t)
		term, file := keystest.Open(t, "-s", n.NATSURL()), clitest.TempFile(t, "a.yaml", c.document)
		clitest.Put(t, n, "app."+c.key, c.stored)
		before := term.Run(cli.OK, "export", "app.>", "--typed")
		for _, flag := range []string{"--typed", "--dry-run", "--delete"} {
			term.Want(term.Run(cli.Usage, "import", file, "--prefix=app", flag), "pass --retype once")
		}
		term.Want(term.Run(cli.OK, "import", file, "--prefix=app", "--missing"), "^0 keys written, 0 deleted, 0 unchanged, 1 kept")
		out := term.Run(cli.OK, "import", file, "--prefix=app", "--retype")
		if got := keystest.Values(t, n); got != c.want {
			t.Errorf("--retype left %s, want %s", got, c.want)
		}
		term.Want(term.Run(cli.OK, "import", file, "--prefix=app"), "^0 keys written")
		term.Undo(out)
		if got, list := term.Run(cli.OK, "export", "app.>", "--typed"), term.Run(cli.OK, "list", "app.>", "--json"); got != before || strings.Contains(list, `"type"`) {
			t.Errorf("the undo left %s, which reads as %s; want %s without a type", list, got, before)
		}
	}
}

func TestRetypeKeepsTheStringsOfAFlatFile(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term, file := keystest.Open(t, "-s", n.NATSURL()), clitest.TempFile(t, "a.properties", "a=null\nb=\"x\"\n")
	clitest.Put(t, n, "app.a", `"null"`)
	clitest.Put(t, n, "app.b", `"\"x\""`)
	term.Run(cli.OK, "import", file, "--prefix=app", "--retype")
	term.Want(term.Run(cli.OK, "import", file, "--prefix=app"), "^0 keys written")
	term.Want(term.Run(cli.OK, "export", "app.>", "--format=properties", "--typed"), `^a=null\nb="x"\n$`)
}

func TestTypedImportOfAFileWithoutTypes(t *testing.T) {
	t.Parallel()
	const consul = `[{"key": "example.org/a.b", "flags": 0, "value": "MQ=="}, {"key": "example.org/port", "flags": 0, "value": "Mg=="}]`
	for _, c := range []struct{ name, text, format, want string }{
		{"a.env", "A=null\nB='\"x\"'\n", "env", "A=null\nB='\"x\"'\n"},
		{"a.properties", "a=null\nb=1\n", "yaml", "a: \"null\"\nb: 1\n"},
		{"consul.json", consul, "yaml", "example.org:\n  a.b: 1\n  port: 2\n"},
	} {
		term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
		term.Run(cli.OK, "import", clitest.TempFile(t, c.name, c.text), "--prefix=app", "--typed")
		if got := term.Run(cli.OK, "export", "app.>", "--typed", "--format="+c.format); got != c.want {
			t.Errorf("%s came back as %q, want %q", c.name, got, c.want)
		}
	}
}

func TestImportStopsBeforeRenamingAVariable(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term, file := keystest.Open(t, "-s", n.NATSURL()), clitest.TempFile(t, "a.env", "TF_VAR_zone=a\n")
	clitest.Put(t, n, "app.TF_VAR_zone", "a")
	term.Want(term.Run(cli.Usage, "import", file, "--prefix=app"), "the variable of app.TF_VAR_zone would change")
	term.Run(cli.OK, "import", file, "--prefix=app", "--retype")
	keystest.ImportJSON(t, n, cli.OK, `{"TF_VAR_zone": "b"}`) // a nested file leaves the variable alone
	term.Want(term.Run(cli.OK, "export", "app.>", "--format=env"), "^TF_VAR_zone=b\n$")
}

func TestFlatFilesKeepTheKeysOwnType(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := keystest.Open(t, "-s", n.NATSURL())
	keystest.ImportJSON(t, n, cli.OK, `{"a.b": "1", "c": "2"}`)
	term.Run(cli.OK, "import", clitest.TempFile(t, "a.properties", "a.b=3\nc=\"4\"\nd=5\n"), "--prefix=app")
	term.Want(term.Run(cli.OK, "export", "app.>", "--format=yaml"), `^a.b: "3"\nc: "\\"4\\""\nd: 5\n$`)
	term.Want(term.Run(cli.OK, "export", "app.>", "--format=yaml", "--strings"), `\nd: "5"\n$`)
}

func TestPlansShowTypes(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	keystest.ImportJSON(t, n, cli.OK, `{"a": "1", "b": 1, "c": {"d": 1}}`)
	const document = `{"a": 1, "b": 2, "c.d": 1, "e": "1", "f": 1}`
	const want = "~ app.a  1  (type string → json)\n~ app.b  1 → 2\n~ app.c.d  1  (new spelling of its name)\n+ app.e  1  (type string)\n+ app.f  1\n"
	if plan, _ := keystest.ImportJSON(t, n, cli.OK, document, "--dry-run"); plan != want {
		t.Errorf("the plan is\n%s\nwant\n%s", plan, want)
	}
	if plan, _ := keystest.ImportJSON(t, n, cli.OK, document, "--dry-run", "--json"); !strings.Contains(plan, `"old_type":"string","type":"json"`) {
		t.Errorf("the plan is %s, want both types of app.a", plan)
	}
}
