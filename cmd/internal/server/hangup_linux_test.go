package server

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// terminal returns both ends of a new pseudo-terminal. To close the first is like closing the window.
func terminal(t *testing.T) (window, inside *os.File) {
	t.Helper()
	window, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { window.Close() })
	if err := unix.IoctlSetPointerInt(int(window.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(window.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	inside, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	return window, inside
}

// TestTerminalCloses: a node that was started in a terminal stops when the terminal is closed. SIGHUP
// alone does not stop it.
func TestTerminalCloses(t *testing.T) {
	t.Parallel()
	// Under nohup, and in some CI systems, the tests ignore SIGHUP, and child processes inherit
	// that. After Notify, child processes start with the default again.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	window, inside := terminal(t)
	cmd := exec.Command(os.Args[0], nodeArgs(t.TempDir())...)
	cmd.Stdin = inside
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	p := startCommand(t, cmd, nil)
	inside.Close()
	p.ready()
	p.signal(syscall.SIGHUP)
	p.waitErr("nothing to reload")
	if err := window.Close(); err != nil {
		t.Fatal(err)
	}
	if code := p.exit(); code != cli.OK {
		t.Errorf("exit code %d", code)
	}
}
