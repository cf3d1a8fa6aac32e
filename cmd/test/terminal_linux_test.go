package test

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTerminalCloses: a node that was started in a terminal stops when the terminal is closed.
// SIGHUP alone does not stop it.
func TestTerminalCloses(t *testing.T) {
	t.Parallel()
	window, inside := clitest.OpenTerminal(t)
	cmd := exec.Command(os.Args[0], clitest.NodeArgs(t.TempDir())...)
	cmd.Stdin = inside
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	p := clitest.StartCommand(t, cmd, nil)
	inside.Close()
	p.AwaitReady()
	p.Signal(syscall.SIGHUP)
	p.AwaitStderr("nothing to reload")
	if err := window.Close(); err != nil {
		t.Fatal(err)
	}
	if code := p.Wait(); code != cli.OK {
		t.Errorf("exit code %d, want 0", code)
	}
}
