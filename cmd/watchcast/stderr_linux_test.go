package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// startWithFullLog starts a command whose standard error is a full pipe. stop returns once it has
// exited on SIGTERM.
func startWithFullLog(t *testing.T, dir string, args ...string) (stop func()) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	defer w.Close()
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	if err == nil {
		_, err = w.Write(make([]byte, size))
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := startSelf(t, dir, func(cmd *exec.Cmd) { cmd.Stderr = w }, args...)
	return func() {
		cmd.Process.Signal(syscall.SIGTERM)
		wait.Within(t, args[0]+" exits", cmd.Wait)
	}
}

func TestNodeWorksWhileItsLogIsBlocked(t *testing.T) {
	t.Parallel()
	layout := proctest.NewLayout(t, 1)
	stop := startWithFullLog(t, t.TempDir(), append([]string{"node"}, layout.Args(0, "--log-level", "debug")...)...)
	conn := clitest.ConnectSoon(t, layout.NATS[0])
	wait.Eventually(t, "a put succeeds", func() bool {
		_, err := clitest.TryPut(conn, "k", "v")
		return err == nil
	})
	stop()
}

func TestCommandsWorkWhileTheirLogIsBlocked(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "app.k", "v")
	// The child must inherit the same pipe, rather than one that this process copies from.
	child := []string{"--", "sh", "-c", "test /proc/$$/fd/2 -ef /proc/$PPID/fd/2 && echo yes > ran"}
	for _, args := range [][]string{
		{"watch", "app.k"},
		{"sync", "app.>", "app.env", "--check", "echo checked >&2", "--report", "reports"},
		{"run", "app.>"},
		{"hold", "held", "v"},
		{"lock", "job"},
	} {
		t.Run(args[0], func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			stop := startWithFullLog(t, dir, slices.Concat(args, []string{"--verbose", "--server", n.NATSURL()}, child)...)
			wait.Eventually(t, "the child runs", func() bool { return clitest.ReadFile(filepath.Join(dir, "ran")) == "yes\n" })
			stop()
		})
	}
}
