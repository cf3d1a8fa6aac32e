package test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestCommandsReadNodeSettings: on a node's host, the commands need only its config file. Flags and
// variables override it, and settings that mean something else to a command are ignored.
func TestCommandsReadNodeSettings(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	token := write("token", strings.Repeat("x", 32))
	n := clitest.StartProcess(t, nil, "--dev", "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-token-file", token)
	n.AwaitReady()
	settings := write("n.yaml", "id: n1\ndata: "+dir+"\nhttp: "+n.HTTPAddr()+"\nhttp-token-file: "+token+"\n")
	beside := []string{"WATCHCAST_CONFIG=" + settings}
	clitest.MustRun(t, beside, cli.OK, "health")
	clitest.MustRun(t, beside, cli.OK, "members")
	clitest.MustRun(t, nil, cli.OK, "status", "--config", settings)
	clitest.MustRun(t, beside, cli.OK, "backup", filepath.Join(dir, "backup"))
	for name, args := range map[string][]string{
		"a flag":     {"health", "--http", "127.0.0.1:1"},
		"a variable": {"health"},
	} {
		if _, said := clitest.MustRun(t, append(beside, "WATCHCAST_HTTP=127.0.0.1:1"), cli.Failed, args...); !strings.Contains(said, "cannot reach a node at 127.0.0.1:1") {
			t.Errorf("with %s: stderr %q, want the address from the environment", name, said)
		}
	}
	unreadable := write("m.yaml", "http: "+n.HTTPAddr()+"\nhttp-token-file: "+token+".gone\n")
	clitest.MustRun(t, nil, cli.OK, "health", "--config", unreadable)
	if _, said := clitest.MustRun(t, nil, cli.Usage, "status", "--config", settings+".gone"); !strings.Contains(said, "no such file") {
		t.Errorf("with a missing config file: stderr %q, want no such file", said)
	}
}
