package server

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// TestCheckPrintsWarnings: warnings about permissions go to stderr, and the configuration stays valid.
func TestCheckPrintsWarnings(t *testing.T) {
	t.Parallel()
	users := textFile(t, "users.conf", `authorization { users = [{user: viewer, password: secret, permissions: {subscribe: "watch.app.>"}}] }`)
	out, said := command(t, nil, cli.OK, "--check", "--dev", "--nats-config", users)
	if want := "node: warning: " + users + `: user "viewer": permissions has no publish rule`; out != "the settings are valid\n" || !strings.HasPrefix(said, want) || strings.Count(said, "\n") != 1 {
		t.Errorf("stdout %q, stderr %q; want one line that starts with %q", out, said, want)
	}
}
