package child

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestZombiesAreNotAlive: a group whose processes have all exited counts as finished, even if
// nobody reaps them.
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
	t.Cleanup(func() { proctest.Wait(t, c) })
	tree.setCommand(c.Process.Pid)
	if !tree.alive() {
		t.Error("a running process counts as a zombie")
	}
	in.Close()
	wait.Eventually(t, "the exited process counts as a zombie", func() bool { return !tree.alive() })
}

// TestReusedGroupIDIsNotSignaled: the job remembers a group that has finished, and an unrelated
// process now has its ID.
func TestReusedGroupIDIsNotSignaled(t *testing.T) {
	t.Parallel()
	for where, attr := range map[string]*syscall.SysProcAttr{"the same session": {Setpgid: true}, "another session": {Setsid: true}} {
		for _, wasCommand := range []bool{false, true} {
			unrelated := exec.Command("sleep", "1000")
			unrelated.SysProcAttr = attr
			if err := unrelated.Start(); err != nil {
				t.Fatal(err)
			}
			id, tree := unrelated.Process.Pid, newTree(exec.Command("true"))
			tree.Groups[id] = &group{Newest: startTime(id) - 1}
			if wasCommand {
				tree.Command = id
			}
			tree.signal(syscall.SIGKILL)
			unrelated.Process.Signal(syscall.SIGTERM)
			if err := proctest.Wait(t, unrelated); err == nil || err.Error() != "signal: terminated" {
				t.Errorf("a process in %s (has the command's ID: %v) exited with %v, want the test's SIGTERM", where, wasCommand, err)
			}
		}
	}
}
