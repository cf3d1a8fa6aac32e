package main

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// runCommand runs watchcast with arguments that are separated by spaces.
func runCommand(t *testing.T, line string) (code int, stdout, stderr string) {
	var out, log strings.Builder
	code = dispatch(t.Context(), strings.Split(line, " "), &out, &log)
	return code, out.String(), log.String()
}

// TestJSONOutputHasNoUnicodeLineBreaks: --json escapes what some libraries split lines at.
func TestJSONOutputHasNoUnicodeLineBreaks(t *testing.T) {
	t.Setenv("NATS_URL", startNode(t))
	const breaks = "\u0085\u2028\u2029"
	for _, value := range []string{"old", "new"} {
		if code, _, stderr := runCommand(t, "put app.a "+value+breaks); code != cli.OK {
			t.Fatal(stderr)
		}
	}
	for _, line := range []string{
		"watch app.> --count 1", "get app.a", "list app.>", "export app.>", "history app.a", "history app.a --diff",
		"history app.>", "history app.> --diff", "revert app.a --dry-run",
	} {
		_, stdout, stderr := runCommand(t, line+" --json")
		if strings.ContainsAny(stdout, breaks) || !strings.Contains(stdout, `\u0085\u2028\u2029`) {
			t.Errorf("%s --json printed %q and %q, want escaped line breaks", line, stdout, stderr)
		}
	}
}
