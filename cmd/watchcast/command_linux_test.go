package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// watchRuns starts a watch of the key k, in its own process, that runs a shell command in dir at
// each change. The command runs for the first time.
func watchRuns(t *testing.T, url, dir, command string, how func(*exec.Cmd)) *clitest.Spawned {
	t.Helper()
	set(t, url, "first")
	return startSelf(t, dir, how, "watch", "k", "--server", url, "--", "sh", "-c", command)
}

func set(t *testing.T, url, value string) {
	t.Helper()
	var stderr bytes.Buffer
	if code := dispatch(t.Context(), []string{"put", "k", value, "--server", url}, &bytes.Buffer{}, &stderr); code != cli.OK {
		t.Fatalf("put: exit code %d: %s", code, &stderr)
	}
}

// wrote returns a condition that holds when the file contains this text.
func wrote(dir, name, text string) func() bool {
	return func() bool {
		got, err := os.ReadFile(filepath.Join(dir, name))
		return err == nil && strings.Contains(string(got), text)
	}
}

// running returns the processes with a value in a field of /proc/PID/stat, counting the state as
// field 0. Exited processes that have not been reaped count only if zombies is true.
func running(t *testing.T, field, value int, zombies bool) (pids []int) {
	t.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		stat, err := os.ReadFile(file)
		if err != nil {
			continue // the process has exited
		}
		_, rest, _ := strings.Cut(string(stat), ") ")
		fields := strings.Fields(rest)
		if fields[field] == fmt.Sprint(value) && (zombies || fields[0] != "Z") {
			pid := 0
			fmt.Sscan(string(stat), &pid)
			pids = append(pids, pid)
		}
	}
	return pids
}

const parent, group, session = 1, 2, 3 // fields of /proc/PID/stat

// TestCommandEndsWithItsWatch: none of the command's processes outlives a stopped watch, even if
// the command ignores the signal. A second signal, which this command sends itself, kills it
// immediately.
func TestCommandEndsWithItsWatch(t *testing.T) {
	url, dir := startNode(t), t.TempDir()
	for name, stop := range map[string]syscall.Signal{"stopped": syscall.SIGTERM, "hung up": syscall.SIGHUP} {
		t.Run(name, func(t *testing.T) {
			os.Remove(filepath.Join(dir, "pid"))
			_, terminal := clitest.OpenTerminal(t)
			watch := watchRuns(t, url, dir, `trap 'kill $PPID' TERM
				(trap '' TERM; exec sleep 1000) &
				echo $$. > pid
				while :; do wait; done`, func(c *exec.Cmd) { c.Stdin = terminal })
			wait.Eventually(t, "the command runs", wrote(dir, "pid", "."))
			text, err := os.ReadFile(filepath.Join(dir, "pid"))
			if err != nil {
				t.Fatal(err)
			}
			command := 0
			fmt.Sscan(string(text), &command)
			if len(running(t, group, command, false)) != 2 {
				t.Fatal("the command has no process group of its own")
			}
			watch.Process.Signal(stop)
			if err := watch.Wait(); err != nil {
				t.Errorf("watch exited with %v, want success", err)
			}
			if left := running(t, group, command, false); len(left) > 0 {
				t.Errorf("the processes %v are still running", left)
				syscall.Kill(-command, syscall.SIGKILL)
			}
		})
	}
}

// TestWatchAsFirstProcess: as PID 1 in a container, the watch reaps the processes that its commands
// leave behind, whenever they exit.
func TestWatchAsFirstProcess(t *testing.T) {
	watch := watchRuns(t, startNode(t), t.TempDir(), `sleep 1000 &`, asFirstProcess)
	killOrphan(t, watch.Process.Pid)
	wait.Eventually(t, "the orphaned process is reaped", func() bool { return len(running(t, parent, watch.Process.Pid, true)) == 0 })
}

// asFirstProcess makes a command PID 1 of a new namespace.
func asFirstProcess(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
	}
}

// killOrphan waits until a process has adopted a sleep command, and kills that command. A shell's
// background process is named sh until it calls exec, which can be after its parent has exited.
func killOrphan(t *testing.T, adopter int) {
	t.Helper()
	orphan := 0
	wait.Eventually(t, "PID 1 adopts the orphaned process", func() bool {
		for _, child := range running(t, parent, adopter, false) {
			if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", child)); string(name) == "sleep\n" {
				orphan = child
			}
		}
		return orphan != 0
	})
	if err := syscall.Kill(orphan, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
}

// TestWatchSurvivesClosedOutput: when nothing reads its output any longer, the watch and its
// commands keep running, even though both print something on each change.
func TestWatchSurvivesClosedOutput(t *testing.T) {
	url, dir := startNode(t), t.TempDir()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	watchRuns(t, url, dir, `echo printed; echo "$WATCHCAST_VALUE" >> out; exit 1`, func(cmd *exec.Cmd) { cmd.Stdout, cmd.Stderr = w, w })
	w.Close()
	wait.Eventually(t, "the command runs", wrote(dir, "out", "first"))
	r.Close()
	for _, value := range []string{"second", "third"} {
		set(t, url, value)
		wait.Eventually(t, "the command runs for the value "+value, wrote(dir, "out", value))
	}
}

// TestCommandPromptsOnTerminal: the command of a foreground watch can prompt on the terminal, as
// sudo does, and Ctrl-C stops both.
func TestCommandPromptsOnTerminal(t *testing.T) {
	url, dir := startNode(t), t.TempDir()
	keyboard, terminal := clitest.OpenTerminal(t)
	watch := watchRuns(t, url, dir, `read answer < /dev/tty; echo "$answer" > out; exec sleep 1000`, func(cmd *exec.Cmd) {
		cmd.Stdin, cmd.SysProcAttr = terminal, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	})
	if _, err := keyboard.WriteString("secret\n"); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the command reads the input", wrote(dir, "out", "secret"))
	if _, err := keyboard.WriteString("\x03"); err != nil {
		t.Fatal(err)
	}
	if err := watch.Wait(); err != nil {
		t.Errorf("watch exited with %v, want success", err)
	}
	if left := running(t, session, watch.Process.Pid, false); len(left) > 0 {
		t.Errorf("the processes %v are still running", left)
	}
}
