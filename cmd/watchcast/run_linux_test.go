package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// runner is a running watchcast run of the key k, with a shell command in dir.
type runner struct {
	*clitest.Spawned
	t   *testing.T
	dir string
}

// startRun starts watchcast run. The command starts once the key exists.
func startRun(t *testing.T, url, command string, how func(*exec.Cmd), flags ...string) *runner {
	t.Helper()
	set(t, url, "first")
	dir := t.TempDir()
	args := slices.Concat([]string{"run", "k", "--server", url}, flags, []string{"--", "sh", "-c", command})
	return &runner{startSelf(t, dir, saying(t, how), args...), t, dir}
}

// wrote waits until the program has written a text to the file out.
func (p *runner) wrote(text string) {
	p.t.Helper()
	wait.Eventually(p.t, fmt.Sprintf("the program writes %q", text), wrote(p.dir, "out", text))
}

func (p *runner) send(s syscall.Signal) {
	p.t.Helper()
	if err := p.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// exits waits until the process ends with an exit code.
func (p *runner) exits(code int) {
	p.t.Helper()
	p.Wait()
	if p.ProcessState.ExitCode() != code {
		p.t.Errorf("run exited with %v; want exit code %d", p.ProcessState, code)
	}
}

// TestRunExitCode: the exit code is the program's, or identifies the signal that killed it.
func TestRunExitCode(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	startRun(t, url, `test "$K" = first && exit 7`, nil).exits(7)
	startRun(t, url, `kill -9 $$`, nil).exits(128 + 9)
	startRun(t, url, `exit 0`, nil).exits(0)
}

// TestRunRestarts: a change restarts the program with the new value, once the old program and its
// children are gone. Writing the same value again does not.
func TestRunRestarts(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	p := startRun(t, url, `
		trap 'echo "end of $K" >> out; exit 0' TERM
		sleep 1000 &
		echo "$K runs as $$." >> out
		while :; do wait; done`, nil, "--settle", "0s")
	p.wrote("first runs as ")
	text, err := os.ReadFile(filepath.Join(p.dir, "out"))
	if err != nil {
		t.Fatal(err)
	}
	var old int
	if _, err := fmt.Sscanf(string(text), "first runs as %d.", &old); err != nil {
		t.Fatal(err)
	}
	for range 10 { // the first ones have arrived when the last one is put
		set(t, url, "first")
	}
	if wrote(p.dir, "out", "end of first")() {
		t.Error("a put of the same value restarted the child")
	}
	set(t, url, "second")
	p.wrote("second runs as ")
	if left := running(t, group, old, false); len(left) > 0 {
		t.Errorf("the old child's processes %v are still running", left)
	}
	p.send(syscall.SIGTERM)
	p.exits(0)
	if text, err = os.ReadFile(filepath.Join(p.dir, "out")); err != nil || strings.Count(string(text), "runs") != 2 || !strings.HasSuffix(string(text), "end of second\n") {
		t.Errorf("the child wrote %q, %v; want two runs", text, err)
	}
}

// TestRunKillsBeforeARestart: a program that does not exit is killed after --kill-after, and
// restarted.
func TestRunKillsBeforeARestart(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	p := startRun(t, url, `test "$K" = second || trap '' TERM; echo "$K" >> out; while :; do sleep 0.01; done`, nil, "--kill-after", "1s", "--settle", "10ms")
	p.wrote("first")
	set(t, url, "second")
	p.wrote("second")
	p.send(syscall.SIGTERM)
	p.exits(128 + 15)
}

// TestRunKillsWhenStopped: a program that ignores SIGTERM is killed after --kill-after when
// watchcast run is stopped, too.
func TestRunKillsWhenStopped(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		p := startRun(t, url, `trap '' TERM INT; echo started >> out; while :; do sleep 0.01; done`, nil, "--kill-after", "50ms")
		p.wrote("started")
		p.send(s)
		p.exits(128 + 9)
	}
}

// TestRunForwardsSignals: each signal reaches the program once, and a change can also be delivered
// as a signal.
func TestRunForwardsSignals(t *testing.T) {
	url := startNode(t)
	p := startRun(t, url, `
		for s in HUP USR1 USR2 QUIT; do trap "echo $s >> out" $s; done
		trap 'echo INT >> out; exit 5' INT
		echo started >> out
		while :; do sleep 0.01; done`, nil, "--signal", "usr2", "--settle", "10ms")
	p.wrote("started\n")
	for _, s := range []struct {
		signal syscall.Signal
		name   string
	}{{syscall.SIGHUP, "HUP"}, {syscall.SIGUSR1, "USR1"}, {syscall.SIGQUIT, "QUIT"}} {
		p.send(s.signal)
		p.wrote(s.name + "\n")
	}
	set(t, url, "second")
	p.wrote("USR2\n")
	p.send(syscall.SIGINT)
	p.exits(5)
	if text, err := os.ReadFile(filepath.Join(p.dir, "out")); err != nil || string(text) != "started\nHUP\nUSR1\nQUIT\nUSR2\nINT\n" {
		t.Errorf("the child wrote %q, %v; want each signal once, in order", text, err)
	}
}

// asCounter makes the test binary run countSignals.
const asCounter = "TEST_AS_COUNTER"

// countSignals writes a line to the file out for each SIGINT, until SIGTERM. A shell would merge
// two that arrive together.
func countSignals() {
	signals := make(chan os.Signal, 10)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	out, err := os.Create("out")
	if err != nil {
		panic(err)
	}
	for fmt.Fprintln(out, "ready"); <-signals != syscall.SIGTERM; {
		fmt.Fprintln(out, "INT")
	}
	os.Exit(5)
}

// TestRunAtTheTerminal: a foreground program can read from the terminal, and Ctrl-C reaches it
// once. A second one would kill some programs immediately.
func TestRunAtTheTerminal(t *testing.T) {
	url := startNode(t)
	keyboard, terminal := clitest.OpenTerminal(t)
	p := startRun(t, url, `read answer; test "$answer" = typed && `+asCounter+`=1 exec `+self, func(cmd *exec.Cmd) {
		cmd.Stdin, cmd.SysProcAttr = terminal, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	})
	if _, err := keyboard.WriteString("typed\n"); err != nil {
		t.Fatal(err)
	}
	p.wrote("ready\n")
	if _, err := keyboard.WriteString("\x03"); err != nil {
		t.Fatal(err)
	}
	p.wrote("INT\n")
	p.send(syscall.SIGTERM)
	p.exits(5)
	if text, err := os.ReadFile(filepath.Join(p.dir, "out")); err != nil || string(text) != "ready\nINT\n" {
		t.Errorf("the child wrote %q, %v; want one INT", text, err)
	}
}

// TestRunAsFirstProcess: as PID 1 in a container, run reaps orphaned processes while the program
// runs, without losing the program's exit code.
func TestRunAsFirstProcess(t *testing.T) {
	url := startNode(t)
	p := startRun(t, url, `
		trap 'exit 5' TERM
		(sleep 1000 &)
		while :; do sleep 0.01; done`, asFirstProcess)
	killOrphan(t, p.Process.Pid)
	wait.Eventually(t, "run reaps the orphaned process", func() bool { return len(running(t, parent, p.Process.Pid, true)) == 1 })
	p.send(syscall.SIGTERM)
	p.exits(5)
}

// TestRunWithoutNode: a program keeps running while no node responds, and receives the changes
// afterwards. It exits when watchcast run is killed.
func TestRunWithoutNode(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	proxy := faultnet.NewLink(t, strings.TrimPrefix(url, "nats://"))
	set(t, url, "first")
	p := startRun(t, proxy.URL(), `trap 'echo "end of $K" >> out; exit 0' TERM; echo "$K" >> out; while :; do sleep 0.01; done`, nil)
	p.wrote("first\n")
	proxy.Refuse()
	set(t, url, "second")
	proxy.Allow()
	p.wrote("end of first\nsecond\n")
	p.Process.Kill()
	p.wrote("end of second\n")
}

// TestRunKeepsTheLastValues: when the last key expires, the program keeps running.
func TestRunKeepsTheLastValues(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	p := startRun(t, url, `echo "$K" >> out; while :; do sleep 0.01; done`, func(cmd *exec.Cmd) {
		said, err := os.Create(filepath.Join(cmd.Dir, "said"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { said.Close() })
		cmd.Stderr = said
	}, "--settle", "0s")
	p.wrote("first\n")
	program(t, cli.OK, "put", "k", "first", "--ttl", "1s", "--server", url)
	wait.Eventually(t, "run logs that the child keeps its values", wrote(p.dir, "said", `no keys match "k" any more; sh keeps its current values`))
	set(t, url, "first")
	wait.Eventually(t, "run logs that the child is up to date again", wrote(p.dir, "said", "sh is up to date with the keys again"))
	p.send(syscall.SIGTERM)
	p.exits(128 + 15)
}
