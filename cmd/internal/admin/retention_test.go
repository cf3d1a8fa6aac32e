package admin

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestRetentionShowsAndChangesTheSettings(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.MaxDataBytes = 16 << 20 })
	for _, step := range []struct {
		line string
		code int
		want string
	}{
		{"retention", cli.OK, "history is on: 10 versions per key, 0 B of 1.0 MiB\n"},
		{"retention on --versions 20", cli.OK, "on: 20 versions per key, 0 B of 1.0 MiB"},
		{"retention on --max-bytes 2KiB --json", cli.OK, `{"enabled":true,"versions":20,"max_bytes":2048,"bytes":0}`},
		{"retention on --versions 101", cli.Failed, "use 2 to 100"},
		{"retention on --versions 0", cli.Usage, "pass off"},
		{"retention off --versions 5", cli.Usage, "need the argument on"},
		{"retention of", cli.Usage, "pass on or off"},
		{"status", cli.OK, "on: 20 versions per key"},
		{"retention off", cli.OK, "history is off\n"},
	} {
		args := strings.Fields(step.line)
		var out strings.Builder
		code := Program("watchcast").Command(args[0])(t.Context(), append(args[1:], "--http", n.HTTPURL()), &out, &out)
		if code != step.code || !strings.Contains(out.String(), step.want) {
			t.Errorf("%s: exit code %d, printed %q; want %d, %q", step.line, code, &out, step.code, step.want)
		}
	}
}
