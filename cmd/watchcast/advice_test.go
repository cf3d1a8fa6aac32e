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

// TestAdvice: when users type what other tools expect, the error says what to type instead.
func TestAdvice(t *testing.T) {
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
		{"set|a|b", cli.Usage, `unknown command "set"; did you mean put?`},
		{"ls", cli.Usage, `did you mean list?`},
		{"del|a", cli.Usage, `did you mean delete?`},
		{"get|app.>", cli.Usage, `"app.>" is not a single key; for all matching keys, use: watchcast list 'app.>'`},
		{"delete|app.", cli.Usage, `use: watchcast delete --all 'app.>'`},
		{"delete|it's.", cli.Usage, `use: watchcast delete --all 'it'\''s.>'`},
		{"delete|--|-app.", cli.Usage, `use: watchcast delete --all -- '-app.>'`},
		{"list|it's.", cli.Usage, `write 'it'\''s.>'`},
		{"get|app/*", cli.Usage, `only dots separate tokens`},
		{"list|app.", cli.Usage, `"app." ends with a dot; for all keys under it, write 'app.>'`},
		{"watch|app/*", cli.Usage, `"app/*": only dots separate tokens`},
		{"list|app", cli.OK, `there is no key "app", but there are app.color, app.db.host, app.name and others; write 'app.>' for all keys under it`},
		{"export|app", cli.NotFound, `for the keys under it, pass 'app.>'`},
		{"run|app|--|true", cli.Failed, `for the keys under it, pass 'app.>'`},
		{"delete|--all|--purge|--atomic|expired.>", cli.NotFound, `if one existed recently, its old values were purged`},
		{"list|app.db", cli.OK, `there is no key "app.db", but there is app.db.host; write 'app.db.>' for all keys under it`},
		{"list|app.color.x", cli.OK, `there is no key "app.color.x"`},
		{"watch|app.color|./reload.sh", cli.Usage, `put -- before a command, as in: watchcast watch mykey -- ./reload.sh`},
		{"watch|app.color|sh|-c|date", cli.Usage, `unknown flag -c; put -- before a command`},
		{"watch|app.color|sh|--count|1", cli.OK, `watching "sh" as a key; put -- before a command`},
		{"put|k|-5", cli.Usage, `unknown flag -5; if it is a key or a value, put -- before it`},
		{"put|k|deep|blue", cli.Usage, `unexpected argument blue; quote arguments that contain spaces`},
		{"put|k|v|--file|f", cli.Usage, `both a value and --file were passed; pass only one`},
		{"get|k|--timeout=-1s", cli.Usage, `--timeout is -1s; use a positive duration`},
	} {
		if code, _, said := typed(strings.Split(c.args, "|")...); code != c.code || !strings.Contains(said, c.want) {
			t.Errorf("%s: exit code %d, stderr %q; want %d, %q", c.args, code, said, c.code, c.want)
		}
	}
	w := clitest.Start(t, watch.Watch, os.Getenv("NATS_URL"), "app", "app.color")
	w.AwaitStderr(`there is no key "app", but there are app.color`)
	w.Stop()
	if code, _, said := typed("put", "--ttl", "1h", "--", "-k", "-5"); code != cli.OK {
		t.Errorf("the suggested command failed: %s", said)
	}
	if code, _, said := typed("put", "app.color", "bad"); code != cli.OK {
		t.Fatal(said)
	}
	if code, _, said := typed("revert", "-n", "app.color"); code != cli.OK {
		t.Errorf("revert -n failed: %s", said)
	}
	if _, out, _ := typed("get", "app.color"); out != "bad" {
		t.Errorf("revert -n changed the value to %q", out)
	}
	if _, out, _ := typed("get", "--", "-k"); out != "-5" {
		t.Errorf("value = %q, want -5", out)
	}
}
