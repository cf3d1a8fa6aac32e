package child

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestZombiesAreNotAlive: a group whose processes have all exited counts as finished, even if nobody reaps them.
func TestZombiesAreNotAlive(t *testing.T) {
	t.Parallel()
	c := exec.Command("sh", "-c", "read x")
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	tree := newTree(c)
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Wait() })
	tree.Groups[c.Process.Pid] = false
	if !tree.alive() {
		t.Error("a running process counts as a zombie")
	}
	in.Close()
	wait.Eventually(t, "a process that has exited counts as a zombie", func() bool { return !tree.alive() })
}
