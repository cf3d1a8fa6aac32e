package main

import (
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRestoreAsksAtATerminal: only a yes replaces the store. Scripts, --yes and --only get no
// question.
func TestRestoreAsksAtATerminal(t *testing.T) {
	t.Parallel()
	n, file := nodetest.Start(t), filepath.Join(t.TempDir(), "state.backup")
	clitest.Put(t, n, "k", "old")
	program(t, cli.OK, "backup", file, "--http", n.HTTPURL())
	for _, c := range []struct {
		words, typed   string
		asks, restores bool
	}{
		{"", "n\n", true, false},
		{"", "\n", true, false},
		{"", "\x04", true, false},
		{"", "y\n", true, true},
		{"2>/dev/null", "n\n", true, false},
		{">/dev/null", "n\n", true, false},
		{"--yes", "n\n", false, true},
		{"--only k", "n\n", false, true},
		{"</dev/null", "n\n", false, true},
		{">/dev/null 2>&1", "n\n", false, true},
	} {
		clitest.Put(t, n, "k", "new")
		window, terminal := clitest.OpenTerminal(t)
		if _, err := window.WriteString(c.typed); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-c", `exec "$@" `+c.words, "sh", self, "restore", file, "--http", n.HTTPURL())
		cmd.Stdin, cmd.Stdout, cmd.Stderr = terminal, terminal, terminal
		exit := clitest.Spawn(t, cmd).Wait()
		terminal.Close()
		shown, _ := io.ReadAll(window) // ends with EIO
		for _, text := range []string{"discards every change since then", "--only PATTERN", "[y/N]"} {
			if strings.Contains(string(shown), text) != c.asks {
				t.Errorf("restore %s showed %q; want %q: %v", c.words, shown, text, c.asks)
			}
		}
		e, err := n.Get(t.Context(), "k")
		if err != nil || (string(e.Value) == "old") != c.restores || (exit == nil) != c.restores {
			t.Errorf("restore %s with the input %q exited with %v, and left %q, %v", c.words, c.typed, exit, e.Value, err)
		}
	}
}
