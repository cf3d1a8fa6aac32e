package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// TestCommandsReadNodeSettings: beside a node the commands need only its settings file. Flags and variables win over
// it, and settings that mean something else to a command are left out.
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
	n := startProcess(t, nil, "--dev", "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-token-file", token)
	n.ready()
	settings := write("n.yaml", "id: n1\ndata: "+dir+"\nhttp: "+n.httpAddr()+"\nhttp-token-file: "+token+"\n")
	beside := []string{"WATCHCAST_CONFIG=" + settings}
	command(t, beside, cli.OK, "health")
	command(t, beside, cli.OK, "members")
	command(t, nil, cli.OK, "status", "--config", settings)
	command(t, beside, cli.OK, "backup", filepath.Join(dir, "backup"))
	for name, args := range map[string][]string{
		"a flag":     {"health", "--http", "127.0.0.1:1"},
		"a variable": {"health"},
	} {
		if _, said := command(t, append(beside, "WATCHCAST_HTTP=127.0.0.1:1"), cli.Failed, args...); !strings.Contains(said, "no node answers at 127.0.0.1:1") {
			t.Errorf("with %s it says %q", name, said)
		}
	}
	unreadable := write("m.yaml", "http: "+n.httpAddr()+"\nhttp-token-file: "+token+".gone\n")
	command(t, nil, cli.OK, "health", "--config", unreadable)
	if _, said := command(t, nil, cli.Usage, "status", "--config", settings+".gone"); !strings.Contains(said, "no such file") {
		t.Errorf("without the file it says %q", said)
	}
}
