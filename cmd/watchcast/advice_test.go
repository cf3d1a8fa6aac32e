package main

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/watch"
)

// TestAdvice: for what people type who know other programs, the message names what to type instead.
func TestAdvice(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("NATS_URL", startNode(t))
	typed := func(args ...string) (code int, out, said string) {
		var stdout, stderr bytes.Buffer
		code = dispatch(t.Context(), args, &stdout, &stderr)
		return code, stdout.String(), stderr.String()
	}
	for _, key := range []string{"app.color", "app.db.host", "app.name", "app.size"} {
		if code, _, said := typed("put", key, "v"); code != cli.OK {
			t.Fatal(said)
		}
	}
	for _, c := range []struct {
		args string // separated by |
		code int
		want string
	}{
		{"set|a|b", cli.Usage, `there is no command "set"; do you mean put?`},
		{"ls", cli.Usage, `do you mean list?`},
		{"del|a", cli.Usage, `do you mean delete?`},
		{"get|app.>", cli.Usage, `"app.>" is not one key; for all keys that match, use: watchcast list 'app.>'`},
		{"delete|app.", cli.Usage, `use: watchcast delete --all 'app.>'`},
		{"get|app/*", cli.Usage, `only dots divide keys`},
		{"list|app.", cli.Usage, `"app." ends with a dot; for all keys below it, write 'app.>'`},
		{"watch|app/*", cli.Usage, `"app/*": only dots divide keys`},
		{"list|app", cli.OK, `there is no key "app", but there are app.color, app.db.host, app.name and others; write 'app.>' for all below it`},
		{"list|app.db", cli.OK, `there is no key "app.db", but there is app.db.host; write 'app.db.>' for all below it`},
		{"list|app.color.x", cli.OK, `there is no key "app.color.x"`},
		{"watch|app.color|./reload.sh", cli.Usage, `put -- before a command, as in: watchcast watch mykey -- ./reload.sh`},
		{"watch|app.color|sh|-c|date", cli.Usage, `unknown flag -c; put -- before a command`},
		{"watch|app.color|sh|--count|1", cli.OK, `watching "sh" as a key; put -- before a command`},
		{"put|k|-5", cli.Usage, `unknown flag -5; if it is a key or a value, put -- before it`},
		{"put|k|deep|blue", cli.Usage, `unexpected argument blue; put quotes around text that has blanks`},
		{"put|k|v|--file|f", cli.Usage, `there is a value, "v", and --file; give only one of them`},
		{"get|k|--timeout=-1s", cli.Usage, `--timeout is -1s; give a duration above 0`},
	} {
		if code, _, said := typed(strings.Split(c.args, "|")...); code != c.code || !strings.Contains(said, c.want) {
			t.Errorf("%s: exit code %d, said %q; want %d, %q", c.args, code, said, c.code, c.want)
		}
	}
	w := clitest.Start(t, watch.Watch, os.Getenv("NATS_URL"), "app", "app.color")
	w.AwaitStderr(`there is no key "app", but there are app.color`)
	w.Stop()
	if code, _, said := typed("put", "--ttl", "1h", "--", "-k", "-5"); code != cli.OK {
		t.Errorf("what the advice says does not work: %s", said)
	}
	if _, out, _ := typed("get", "--", "-k"); out != "-5" {
		t.Errorf("the value is %q", out)
	}
}
