package keys

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTypedImportRejectsClashes: it writes nothing if a stored key under its prefix would be both a
// value and a map.
func TestTypedImportRejectsClashes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, after, want string }{
		"value becomes a map":      {`{"db": "x", "port": 1}`, `{"db": {"host": "x"}, "port": 2}`, "contains app.db.host"},
		"only keys under a value":  {`{"db": "x"}`, `{"db": {"a": {"b": 1}}}`, "contains app.db.a.b"},
		"map becomes a list":       {`{"db": {"a": {"b": 1}}}`, `{"db": [1]}`, "contains app.db.a.b"},
		"null becomes a map":       {`{"db": null}`, `{"db": {"host": "x"}}`, ""},
		"map becomes an empty map": {`{"db": {"host": "x"}}`, `{"db": {}}`, ""},
		"similar names":            {`{"db": 1}`, `{"db.host": 1, "dbs": {"a": 1}}`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			importJSON(t, n, cli.OK, c.before, "--typed")
			if c.want == "" {
				if _, stderr := importJSON(t, n, cli.OK, c.after, "--typed"); strings.Contains(stderr, "both") {
					t.Errorf("import reported a conflict, want none: %s", stderr)
				}
				return
			}
			for _, flags := range [][]string{{"--typed", "--dry-run"}, {"--typed"}} {
				_, stderr := importJSON(t, n, cli.Usage, c.after, flags...)
				if !strings.Contains(stderr, "app.db cannot be both") || !strings.Contains(stderr, c.want) {
					t.Errorf("import %v printed %s, want a warning about the conflict at app.db", flags, stderr)
				}
			}
			importJSON(t, n, cli.OK, c.before, "--typed", "--delete", "--dry-run", "--exit-code") // nothing was written
			if _, stderr := importJSON(t, n, cli.OK, c.after, "--dry-run"); !strings.Contains(stderr, c.want) {
				t.Errorf("an untyped import printed %s, want a warning about the conflict", stderr)
			}
			importJSON(t, n, cli.OK, c.after, "--typed", "--delete")
		})
	}
}

func TestImportProtectsTypedReaders(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app", "x")
	if _, stderr := importJSON(t, n, cli.OK, `{"pin": "1234"}`, "--typed"); !strings.Contains(stderr, "app cannot be both") {
		t.Errorf("with a value at the prefix, import printed %s; want a warning about the conflict", stderr)
	}
	if _, stderr := importJSON(t, n, cli.Usage, `{"pin": "1234"}`); !strings.Contains(stderr, "app.pin would change from a quoted string to a number") {
		t.Errorf("without --typed, import printed %s; want the change of type", stderr)
	}
	importJSON(t, n, cli.OK, `{"pin": "1234"}`, "--typed", "--dry-run", "--exit-code") // nothing was written
	importJSON(t, n, cli.OK, `{"pin": "1234"}`, "--retype")
}

// A shell removes the quotes of "9876", which would turn a typed string into a number.
func TestPutKeepsAStringAString(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	term := terminal{t, []string{"-s", n.NATSURL()}}
	clitest.Put(t, n, "app.pin", `"1234"`)
	for _, value := range []string{"9876", "false", "null", "[9876]"} {
		if out := term.run(cli.Usage, "put", "app.pin", value); !strings.Contains(out, "pass --retype") || strings.Contains(out, "9876") {
			t.Errorf("put %s printed %q, want the advice without the value", value, out)
		}
	}
	term.run(cli.Conflict, "put", "app.pin", "1", "--if-rev", "0")
	if got := values(t, n); got != `app.pin="1234" ` {
		t.Errorf("the keys are %s, want the old value", got)
	}
	term.run(cli.OK, "put", "app.pin", `"9876"`)
	term.run(cli.OK, "put", "app.pin", "9876", "--retype")
	term.run(cli.OK, "put", "app.pin", "true")
}

func TestPutWarnsOfClashes(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	importJSON(t, n, cli.OK, `{"hosts": ["a"], "db": {"a": {"b": 1}}, "none": null, "name": "x"}`, "--typed")
	for _, c := range []struct{ key, value, want string }{
		{"app.hosts.1", "c", "app.hosts cannot be both a value and the map that contains app.hosts.1"},
		{"app.hosts.1", "d", ""}, // only the put that creates the clash warns
		{"app.name.a.b", "1", "app.name cannot be both"},
		{"app.db", "{}", ""},
		{"app.db", "x", "app.db cannot be both a value and the map that contains app.db.a.b"},
		{"app.none.a", "1", ""},
		{"app.new", "1", ""},
	} {
		put := clitest.StartReading(t, Put, nil, n.NATSURL(), "--timeout", "4m", c.key, c.value)
		code, stderr := put.Wait(), put.Stderr.String()
		if code != cli.OK || !strings.Contains(stderr, c.want) || (stderr == "") != (c.want == "") {
			t.Errorf("put %s %s: exit code %d, printed %q; want %q", c.key, c.value, code, stderr, c.want)
		}
	}
}
