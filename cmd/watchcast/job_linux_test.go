package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// stubbornJob is a script whose child notes SIGTERM and keeps running. The script itself dies of
// SIGTERM.
const stubbornJob = `sh -c 'trap "echo TERM >> out" TERM; echo $PPID. > job; while :; do sleep 0.05; done' 2>/dev/null; true`

// jobOf waits until a job has written its process group and a dot to the file job, and returns the
// group.
func jobOf(t *testing.T, dir string) (id int) {
	t.Helper()
	wait.Eventually(t, "the job starts", wrote(dir, "job", "."))
	text, _ := os.ReadFile(filepath.Join(dir, "job"))
	if _, err := fmt.Sscanf(string(text), "%d.", &id); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			syscall.Kill(-id, syscall.SIGKILL)
		}
	})
	return id
}

func gone(t *testing.T, job int) func() bool {
	return func() bool { return len(running(t, group, job, false)) == 0 }
}

func paused(pid int) bool {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return strings.Contains(string(stat), ") T ")
}

// pauseWatchdog pauses the watchdog of a job's supervisor until the test ends, and returns its PID.
func pauseWatchdog(t *testing.T, supervisor, job int) int {
	t.Helper()
	watchdog := slices.DeleteFunc(running(t, parent, supervisor, false), func(pid int) bool { return pid == job })[0]
	syscall.Kill(watchdog, syscall.SIGSTOP)
	t.Cleanup(func() { syscall.Kill(watchdog, syscall.SIGCONT) })
	wait.Eventually(t, "the watchdog is paused", func() bool { return paused(watchdog) })
	return watchdog
}

// withAndWithoutTerminal runs a test in a session with a terminal, and in one without.
func withAndWithoutTerminal(t *testing.T, test func(*testing.T, func(*exec.Cmd))) {
	t.Run("terminal", func(t *testing.T) {
		_, terminal := clitest.OpenTerminal(t)
		test(t, func(cmd *exec.Cmd) {
			cmd.Stdin, cmd.SysProcAttr = terminal, &syscall.SysProcAttr{Setsid: true, Setctty: true}
		})
	})
	t.Run("no terminal", func(t *testing.T) {
		test(t, func(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} })
	})
}

// TestJobDiesWithItsSupervisor: after kill -9 of any command, the children of its script get
// SIGTERM and then SIGKILL.
func TestJobDiesWithItsSupervisor(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	var jobs []int
	for _, args := range []string{"lock jobs", "hold svc v", "run k", "sync k k.env", "watch k"} {
		dir := t.TempDir()
		p := startSelf(t, dir, nil, append(strings.Fields(args), "--server", url, "--", "sh", "-c", stubbornJob)...)
		jobs = append(jobs, jobOf(t, dir))
		wait.Eventually(t, "the watchdog runs", func() bool { return len(running(t, parent, p.Process.Pid, false)) == 2 })
		p.Process.Kill()
		wait.Eventually(t, args+": the script's child gets SIGTERM", wrote(dir, "out", "TERM"))
	}
	for _, job := range jobs {
		wait.Eventually(t, "the job is killed", gone(t, job))
	}
}

// TestLostLockKillsTheWholeJob: the children of a script are dead before the next holder starts,
// even if SIGTERM has already given them a later deadline.
func TestLostLockKillsTheWholeJob(t *testing.T) {
	t.Parallel()
	withAndWithoutTerminal(t, func(t *testing.T, how func(*exec.Cmd)) {
		t.Parallel()
		url := startNode(t)
		for _, stopping := range []bool{false, true} {
			dir, proxy := t.TempDir(), faultnet.NewLink(t, strings.TrimPrefix(url, "nats://"))
			p := startSelf(t, dir, how, "lock", "jobs", shortTTL, "--server", proxy.URL(), "--", "sh", "-c", stubbornJob)
			job := jobOf(t, dir)
			proxy.Refuse()
			if stopping {
				p.Process.Signal(syscall.SIGTERM)
			}
			next := startOwner(t, t.TempDir(), url, "lock", "jobs", "true")
			next.exits(0)
			if !gone(t, job)() || !wrote(dir, "out", "TERM")() {
				t.Fatalf("stopping = %v: the job outlived its lock, or got no SIGTERM", stopping)
			}
			p.Wait()
		}
	})
}

// TestLockCoversBackgroundProcesses: what a script leaves in its group is stopped before the lock
// is released. A daemon stays.
func TestLockCoversBackgroundProcesses(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := startSelf(t, dir, nil, "lock", "jobs", "--server", startNode(t), "--", "sh", "-c", `
		setsid sh -c 'touch daemon; until [ -e end ] || [ ! -e daemon ]; do sleep 0.05; done; echo alive > out' &
		until [ -e daemon ]; do sleep 0.01; done
		sleep 1000 & echo $$. > job`)
	job := jobOf(t, dir)
	if err := p.Wait(); err != nil || !gone(t, job)() {
		t.Errorf("lock exited with %v and left %v", err, running(t, group, job, false))
	}
	if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the daemon responds", wrote(dir, "out", "alive"))
}

// detachedWorkers are scripts whose worker leaves their process group. The worker writes its group
// to the file job, and notes SIGTERM.
var detachedWorkers = map[string]string{
	"timeout":           `timeout 1000 sh -c "$WORKER"; true`,
	"orphaned":          `(timeout 1000 sh -c "$WORKER" &); sleep 1000`,
	"empty environment": `env -i timeout 1000 sh -c "$WORKER"; true`,
}

func withWorker(cmd *exec.Cmd) {
	cmd.Env = append(cmd.Environ(), `WORKER=trap "echo TERM >> out" TERM; echo $PPID. > job; while :; do sleep 0.05; done`)
}

// TestJobIncludesOtherProcessGroups: timeout(1) moves into a process group of its own. Its worker
// still gets SIGTERM and then SIGKILL, from the supervisor before that exits, or from the watchdog.
// Other jobs in the session keep running.
func TestJobIncludesOtherProcessGroups(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	start := func(t *testing.T, script string) (*clitest.Spawned, string) {
		dir := t.TempDir()
		return startSelf(t, dir, withWorker, "run", "k", "--kill-after", "3s", "--server", url, "--", "sh", "-c", script), dir
	}
	_, otherDir := start(t, detachedWorkers["orphaned"])
	other := jobOf(t, otherDir)
	t.Cleanup(func() {
		if gone(t, other)() || wrote(otherDir, "out", "TERM")() {
			t.Error("another job was stopped")
		}
		syscall.Kill(-other, syscall.SIGKILL)
	})
	for name, script := range detachedWorkers {
		for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			t.Run(name+"/"+s.String(), func(t *testing.T) {
				t.Parallel()
				p, dir := start(t, script)
				worker := jobOf(t, dir)
				p.Process.Signal(s)
				p.Wait()
				if s == syscall.SIGTERM && !gone(t, worker)() {
					t.Fatal("the worker outlived its supervisor")
				}
				wait.Eventually(t, "the worker gets SIGTERM", wrote(dir, "out", "TERM"))
				wait.Eventually(t, "the worker is killed", gone(t, worker))
			})
		}
	}
}

// TestWrappedServerIsLeftToItsWrapper: like tini, the wrapper starts its server in another process
// group and forwards the request to stop, here as USR1 so that the sender is known. A worker that
// it forgets gets SIGTERM once it has exited.
func TestWrappedServerIsLeftToItsWrapper(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	const wrapper = `set -m
		sh -c 'trap "echo worker TERM >> out; exit" TERM; echo $$. > job; while :; do sleep 0.05; done' &
		trap 'kill -USR1 $(cat server)' TERM
		sh -c 'trap "echo server TERM >> out" TERM; trap "echo draining >> out" USR1; echo $$ > server
			until [ -e drained ] || [ ! -e server ]; do sleep 0.05; done; echo drained >> out' &
		until wait $!; do :; done`
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} { // the watchdog follows the same rules
		dir := t.TempDir()
		p := startSelf(t, dir, func(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} },
			"run", "k", "--kill-after", "1m", "--server", url, "--", "bash", "-c", wrapper)
		worker := jobOf(t, dir)
		wait.Eventually(t, "the server starts", wrote(dir, "server", "\n"))
		p.Process.Signal(s)
		wait.Eventually(t, "the server drains", wrote(dir, "out", "draining"))
		if err := os.WriteFile(filepath.Join(dir, "drained"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		wait.Eventually(t, "the worker exits", gone(t, worker))
		if got, want := clitest.ReadFile(filepath.Join(dir, "out")), "draining\ndrained\nworker TERM\n"; got != want {
			t.Errorf("signal %d: the job wrote %q, want %q", s, got, want)
		}
	}
}

// TestForgottenWorkerGetsSIGTERM: the wrapper neither forwards the signal nor exits.
func TestForgottenWorkerGetsSIGTERM(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	const wrapper = `set -m; trap : TERM
		sh -c 'trap "echo TERM >> out; exit" TERM; echo $$. > job; while :; do sleep 0.05; done' &
		until wait; do :; done`
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} { // the watchdog follows the same rules
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			p := startSelf(t, dir, func(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} },
				"run", "k", "--server", url, "--", "bash", "-c", wrapper)
			worker := jobOf(t, dir)
			p.Process.Signal(s)
			wait.Eventually(t, "the worker exits", gone(t, worker))
			if !wrote(dir, "out", "TERM")() {
				t.Error("the worker was killed without SIGTERM")
			}
		})
	}
}

// TestStepUnderTimeoutIsStopped: a shell runs its trap only after the current step, so the step
// cannot wait for the shell to exit. A step that the trap starts is not interrupted.
func TestStepUnderTimeoutIsStopped(t *testing.T) {
	t.Parallel()
	p := startRun(t, startNode(t), `trap 'timeout 1000 sleep 0.3; exit $?' TERM
		timeout 1000 sh -c 'echo $PPID. > job; exec sleep 1000'`, nil, "--kill-after", "30s")
	jobOf(t, p.dir)
	p.send(syscall.SIGTERM)
	p.exits(0)
}

// TestLeftoverOfNestedJobGetsSIGTERM: run --once leaves its background processes to the enclosing
// lock.
func TestLeftoverOfNestedJobGetsSIGTERM(t *testing.T) {
	t.Parallel()
	url, dir := startNode(t), t.TempDir()
	set(t, url, "first")
	p := startOwner(t, dir, url, "lock", "jobs", `/proc/$PPID/exe run k --once --server `+url+` -- sh -c '
		(trap "echo TERM >> out; exit" TERM; echo $$. > job; while :; do sleep 0.05; done) 2>/dev/null &
		until [ -s job ]; do sleep 0.01; done'`)
	jobOf(t, dir)
	p.exits(0)
	if !wrote(dir, "out", "TERM")() {
		t.Error("the worker was killed without SIGTERM")
	}
}

// self is this binary's path for shell scripts. Its real path is in TMPDIR, which may contain a
// space.
var self = fmt.Sprintf("/proc/%d/exe", os.Getpid())

// TestJobInheritsOnlyWhatMeansTheSame: a variable that configured a command applies to the commands
// in its job only if it has the same meaning for them. Scripts can still read it.
func TestJobInheritsOnlyWhatMeansTheSame(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	c := dial(t, url)
	shell := func(line string) string {
		t.Helper()
		cmd := exec.Command("sh", "-c", line)
		p := clitest.StartCommand(t, cmd, []string{"W=" + self, "WATCHCAST_SERVER=" + url})
		if code := p.Wait(); code != 0 {
			t.Fatalf("%s: exit code %d: %s", line, code, p.Stderr)
		}
		return p.Stdout.String()
	}
	for line, expires := range map[string]bool{
		`WATCHCAST_TTL=1h $W lock j -- $W put done v`:                      false,
		`WATCHCAST_TTL=1h $W hold h v -- $W run k --once -- $W put done v`: false,
		`WATCHCAST_TTL=1h $W put done v`:                                   true,
		`WATCHCAST_TTL=1h $W run k --once -- $W put done v`:                true,
		`WATCHCAST_TTL=1h $W lock j --ttl 1m -- $W put done v`:             true,
		`WATCHCAST_TTL=1h $W lock j -- env WATCHCAST_TTL=2h $W put done v`: true,
		`WATCHCAST_TTL=1h $W lock j -- $W put done v --ttl 1h`:             true,
	} {
		shell(line)
		if e, err := c.Get(t.Context(), "done"); err != nil || (e.TTL != 0) != expires {
			t.Errorf("%s: TTL = %v, %v; want a TTL: %v", line, e.TTL, err, expires)
		}
	}
	const notices = ` 2>&1 | grep -o 'watchcast.*ignoring [A-Z_]*'; true`
	const hourlyLease = ` -- sh -c '$W get --json $WATCHCAST_LOCK_KEY | grep -cE "ttl.: *.?(59m|1h|3[56][0-9][0-9])"; true'`
	for line, want := range map[string]string{
		`WATCHCAST_TTL=1h WATCHCAST_WAIT=2h $W lock j -- printenv WATCHCAST_TTL WATCHCAST_WAIT`: "1h\n2h\n",
		`WATCHCAST_TTL=1h $W lock j -- $W put done v` + notices:                                 "watchcast put: ignoring WATCHCAST_TTL\n",
		`WATCHCAST_TTL=1h $W lock j -- $W put done v --ttl 1h` + notices:                        "",
		`WATCHCAST_WAIT=1h $W lock j -- $W run k --once -- $W lock i -- true` + notices:         "watchcast run: ignoring WATCHCAST_WAIT\n",
		`WATCHCAST_WAIT=1h $W sync k k.env --once -- $W lock j -- true` + notices:               "watchcast lock: ignoring WATCHCAST_WAIT\n",
		`WATCHCAST_WAIT=0 $W lock j -- sh -c '$W lock j -- true; echo $?'`:                      "75\n",
		`WATCHCAST_TTL=1h $W lock j -- $W lock i` + hourlyLease:                                 "1\n",
		`WATCHCAST_TTL=1h $W lock j -- env WATCHCAST_TTL=1m $W lock i` + hourlyLease:            "0\n",
	} {
		if got := shell(line); got != want {
			t.Errorf("%s printed %q, want %q", line, got, want)
		}
	}
}

// TestLockCoversOtherProcessGroups: a script that exits on its own leaves nothing behind for the
// next holder to run into.
func TestLockCoversOtherProcessGroups(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := startOwner(t, dir, startNode(t), "lock", "jobs", `
		timeout 1000 sh -c 'echo $PPID. > job; exec sleep 1000' 2>/dev/null &
		until [ -s job ]; do sleep 0.01; done`)
	worker := jobOf(t, dir)
	p.exits(0)
	if !gone(t, worker)() {
		t.Error("the worker outlived the lock")
	}
}

// TestNestedJobIsLeftToItsSupervisor: under run, hold still drains before its program gets SIGTERM.
// The outer deadline applies to both.
func TestNestedJobIsLeftToItsSupervisor(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	server := `exec 2>/dev/null; trap "echo TERM >> out" TERM; echo $$. > job; while :; do sleep 0.05; done`
	p := startRun(t, url, fmt.Sprintf("exec %s hold svc v --drain 1h --server %s -- sh -c '%s'", self, url, server), nil, "--kill-after", "2s")
	job := jobOf(t, p.dir)
	// At the deadline, run may kill hold just before the server, and hold's watchdog then sends a
	// harmless SIGTERM. With that watchdog paused, only run or hold can signal the server.
	children := running(t, parent, p.Process.Pid, false)
	hold := children[slices.IndexFunc(children, func(pid int) bool { return slices.Contains(running(t, parent, pid, false), job) })]
	pauseWatchdog(t, hold, job)
	p.send(syscall.SIGTERM)
	p.exits(128 + 9)
	wait.Eventually(t, "run kills the server", gone(t, job))
	if wrote(p.dir, "out", "TERM")() {
		t.Error("the server got SIGTERM during the drain")
	}
}

// TestKilledSupervisorCausesOneSIGTERM: many programs skip their cleanup on a second SIGTERM.
func TestKilledSupervisorCausesOneSIGTERM(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := startOwner(t, dir, startNode(t), "lock", "jobs", `
		trap 'echo TERM >> out' TERM; trap 'echo WINCH >> out' WINCH
		echo $$. > job; while :; do sleep 0.05; done 2>/dev/null`)
	job := jobOf(t, dir)
	// Signals that arrive together are merged, so hold the watchdog back until the job has handled
	// any others.
	watchdog := pauseWatchdog(t, p.Process.Pid, job)
	p.Process.Kill()
	wait.Eventually(t, "the supervisor is gone", func() bool { return len(running(t, parent, p.Process.Pid, true)) == 0 })
	syscall.Kill(job, syscall.SIGWINCH)
	p.wrote("WINCH")
	syscall.Kill(watchdog, syscall.SIGCONT)
	wait.Eventually(t, "the job is killed", gone(t, job))
	if out := clitest.ReadFile(filepath.Join(dir, "out")); out != "WINCH\nTERM\n" {
		t.Errorf("the job received %q; want WINCH and one TERM", out)
	}
}

// TestRestartWaitsForTheWholeJob: a server under a shell has all of --kill-after, and is gone
// before the next one starts.
func TestRestartWaitsForTheWholeJob(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	withAndWithoutTerminal(t, func(t *testing.T, how func(*exec.Cmd)) {
		p := startRun(t, url, `echo $K >> out; test $K = second || sh -c '
			trap "sleep 5.5; echo drained >> out; exit" TERM
			echo $PPID. > job; while :; do sleep 0.05; done'; true`, how, "--kill-after", "1m")
		jobOf(t, p.dir)
		set(t, url, "second")
		p.wrote("first\ndrained\nsecond\n")
		p.exits(0)
	})
}

// TestJobControlSignalsAreForwarded: servers such as Gunicorn and Sidekiq use them as commands.
func TestJobControlSignalsAreForwarded(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	withAndWithoutTerminal(t, func(t *testing.T, how func(*exec.Cmd)) {
		p := startRun(t, url, `for s in TTIN TTOU TSTP; do trap "echo $s >> out" $s; done
			sleep 1000 & echo started >> out; while :; do wait; done`, how)
		p.wrote("started")
		for name, s := range map[string]syscall.Signal{"TTIN": syscall.SIGTTIN, "TTOU": syscall.SIGTTOU, "TSTP": syscall.SIGTSTP} {
			p.send(s)
			p.wrote(name)
		}
		p.send(syscall.SIGTERM)
		p.exits(128 + 15)
	})
}

// atShell types a line into an interactive shell, in which $W is this binary. It returns a function
// that types more.
func atShell(t *testing.T, url, dir, line string) (press func(string)) {
	t.Helper()
	keyboard, terminal := clitest.OpenTerminal(t)
	shell := exec.Command("bash", "--norc", "--noediting", "-i")
	shell.Dir, shell.Stdin, shell.Stdout, shell.Stderr = dir, terminal, terminal, terminal
	shell.Env = append(os.Environ(), "W="+self, "WATCHCAST_SERVER="+url, "HISTFILE=")
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	clitest.Spawn(t, shell)
	t.Cleanup(func() {
		for _, pid := range running(t, session, shell.Process.Pid, false) {
			syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	press = func(keys string) {
		if _, err := keyboard.WriteString(keys); err != nil {
			t.Fatal(err)
		}
	}
	press(line + "\n")
	return press
}

// TestSuspendAndResume: Ctrl-Z pauses the job and returns to the shell, fg gives the job the
// terminal again, and Ctrl-C ends it all.
func TestSuspendAndResume(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "first")
	const script = ` -- sh -c 'echo $$. > job; read line < /dev/tty; echo $line >> out; exec sleep 1000'`
	for name, line := range map[string]string{
		"run":      `$W run k` + script,
		"watch":    `$W watch k` + script,
		"pipeline": `$W run k` + script + ` | cat`,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			press := atShell(t, url, dir, line)
			job := jobOf(t, dir)
			press("typed\n")
			wait.Eventually(t, "the job reads the terminal", wrote(dir, "out", "typed"))
			press("\x1aecho prompt >> out\n")
			wait.Eventually(t, "the shell has the terminal", wrote(dir, "out", "prompt"))
			if !paused(job) {
				t.Fatal("the job runs while its supervisor is suspended")
			}
			press("fg\n")
			wait.Eventually(t, "the job resumes in the foreground", func() bool {
				const foreground = 5 // field of /proc/PID/stat
				return !paused(job) && slices.Contains(running(t, foreground, job, false), job)
			})
			press("\x03echo exited >> out\n")
			wait.Eventually(t, "the shell has the terminal", wrote(dir, "out", "exited"))
			wait.Eventually(t, "the job is gone", gone(t, job))
		})
	}
}

// TestTerminalIsTakenBack: a script can read the terminal after a job that had it.
func TestTerminalIsTakenBack(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	press := atShell(t, startNode(t), dir, `sh -c '$W lock jobs -- true; echo asking > out; read line; echo "got $line" > out'`)
	wait.Eventually(t, "the job has finished", wrote(dir, "out", "asking"))
	press("it\n")
	wait.Eventually(t, "the script reads the terminal", wrote(dir, "out", "got it"))
}

// TestSuspendedJobLosesItsLock: a job whose lease expired during Ctrl-Z is killed without running
// again.
func TestSuspendedJobLosesItsLock(t *testing.T) {
	t.Parallel()
	url, dir := startNode(t), t.TempDir()
	press := atShell(t, url, dir, `$W lock jobs `+shortTTL+` -- sh -c 'trap "echo ran > out" CONT TERM; sleep 1000 & echo $$. > job; wait'`)
	job := jobOf(t, dir)
	press("\x1a")
	startOwner(t, dir, url, "lock", "jobs", "true").exits(0)
	press("fg\n")
	wait.Eventually(t, "the job is killed", gone(t, job))
	if wrote(dir, "out", "ran")() {
		t.Error("the job ran after another process had acquired the lock")
	}
}
