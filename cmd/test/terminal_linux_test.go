package test

import (
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTerminalCloses: a node that was started in a terminal stops when the terminal is closed. SIGHUP
// alone does not stop it.
func TestTerminalCloses(t *testing.T) {
	t.Parallel()
	// Under nohup, and in some CI systems, the tests ignore SIGHUP, and child processes inherit
	// that. After Notify, child processes start with the default again.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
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
