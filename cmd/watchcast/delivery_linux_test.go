package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// startScript runs a shell script in dir, in which the command watchcast is this binary and uses
// the server at url.
func startScript(t *testing.T, dir, url, script string, env ...string) *clitest.Process {
	t.Helper()
	bin := t.TempDir()
	self, err := os.Executable()
	if err := errors.Join(err, os.Symlink(self, filepath.Join(bin, "watchcast"))); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	return clitest.StartCommand(t, cmd, append(env, "PATH="+bin+":"+os.Getenv("PATH"), "NATS_URL="+url))
}

func mustRunScript(t *testing.T, dir, url, script string, env ...string) (stdout string) {
	t.Helper()
	p := startScript(t, dir, url, script, env...)
	if code := p.Wait(); code != cli.OK {
		t.Fatalf("%s: exit code %d: %s", script, code, p.Stderr)
	}
	return strings.TrimSpace(p.Stdout.String())
}

// TestCheckWithoutTemporaryDirectory: the copy is then next to the files, private and hidden, and
// the next start removes it after a crash.
func TestCheckWithoutTemporaryDirectory(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "1")
	for _, target := range []string{"conf/", "conf/k.env"} {
		dir, temp := t.TempDir(), t.TempDir()
		sync := "exec watchcast sync k " + target + " --once --check "
		if got := mustRunScript(t, dir, url, "mkdir conf;"+sync+"'echo {}'", "TMPDIR="+temp); !strings.HasPrefix(got, temp) {
			t.Errorf("the copy is %s, want it in TMPDIR", got)
		}
		missing := "TMPDIR=" + dir + "/missing"
		crashed := startScript(t, dir, url, "rm conf/k*;"+sync+`'test -e {} && echo conf/* $(stat -c %a conf/.watchcast-*/checking/*) > seen; exec sleep 1000'`, missing)
		wait.Eventually(t, "the check finds only a hidden, private copy", wrote(dir, "seen", "conf/* 700\n"))
		crashed.Signal(syscall.SIGKILL)
		mustRunScript(t, dir, url, sync+"'cd / && grep -rq 1 {}'", missing)
		if left, _ := filepath.Glob(dir + "/conf/.watchcast-*/checking"); len(left) > 0 {
			t.Errorf("%s: the copies %v are left", target, left)
		}
	}
}

// TestCheckFromLinkedDirectory: the target is a relative link out of a release, which the shell has
// entered through a link.
func TestCheckFromLinkedDirectory(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "1")
	mustRunScript(t, t.TempDir(), url, `mkdir -p releases/1 shared/conf/included
		ln -s releases/1 current; ln -s ../../shared/conf current/conf; cd current; export PWD
		watchcast sync k conf/ --once --check 'test -d {}/included'
		TMPDIR=missing watchcast sync k conf/k.env --once --check 'test -s {}'`)
}

// TestSyncDirectoryAdmitsReaders: the umask does not lock out those who may read the files, but
// still limits who may write.
func TestSyncDirectoryAdmitsReaders(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "1")
	got := mustRunScript(t, t.TempDir(), url, `umask 027; mkdir existing
		for mode in 0644 0666 0600; do watchcast sync k $mode/ --once --mode $mode; done
		watchcast sync k existing/ --once --mode 0644
		echo $(stat -c %a 0644 0666 0600 existing)`)
	if want := "755 755 700 750"; got != want {
		t.Errorf("the modes of the directories are %s, want %s", got, want)
	}
}

// TestSyncNotifiesSystemd: the main process is ready once it has files, and before its command,
// which may wait for that.
func TestSyncNotifiesSystemd(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	set(t, url, "1")
	const sync, blocks = "exec watchcast sync k k.env ", " -- sh -c 'echo started >&2; exec sleep 1000'"
	for name, c := range map[string]struct {
		script, logged string // the notification, if any, precedes that line
		ready          bool
	}{
		"main process":      {"export SYSTEMD_EXEC_PID=$$;" + sync + blocks, "started", true},
		"older systemd":     {sync + blocks, "started", true},
		"last good file":    {"echo K=0 > k.env;" + sync + "--check false", "rejected", true},
		"no good file":      {sync + "--check false", "rejected", false},
		"once":              {sync + "--once" + blocks, "started", false},
		"child of a unit":   {"export SYSTEMD_EXEC_PID=1;" + sync + blocks, "started", false},
		"child of a script": {"(" + sync + blocks + ") & trap 'kill $!' TERM; wait || wait", "started", false},
		"in ExecStartPost":  {"export MAINPID=1;" + sync + blocks, "started", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			socket := &net.UnixAddr{Net: "unixgram", Name: fmt.Sprintf("@watchcast-%d-%s", os.Getpid(), name)}
			systemd, err := net.ListenUnixgram(socket.Net, socket)
			if err != nil {
				t.Fatal(err)
			}
			defer systemd.Close()
			p := startScript(t, t.TempDir(), url, c.script, "NOTIFY_SOCKET="+socket.Name, "SYSTEMD_EXEC_PID=", "MAINPID=")
			p.AwaitStderr(c.logged)
			_, err = systemd.WriteToUnix([]byte("nothing"), socket) // it queues behind any notification
			first := make([]byte, 100)
			deadline := systemd.SetReadDeadline(time.Now().Add(wait.Timeout))
			n, read := systemd.Read(first)
			if err := errors.Join(err, deadline, read); err != nil || (string(first[:n]) == "READY=1") != c.ready {
				t.Errorf("systemd received %q, %v; want readiness to be %v", first[:n], err, c.ready)
			}
			p.Stop()
		})
	}
}

// TestRevertRejectsLocalTimeInUnknownZone: Go would silently read it as UTC. An accepted time is in
// the future.
func TestRevertRejectsLocalTimeInUnknownZone(t *testing.T) {
	t.Parallel()
	const accepted, rejected = "in the future", "as in 2999-01-02T10:00:00+01:00"
	for _, c := range [][3]string{
		{"Europe/Nowhere", "2999-01-02 10:00", rejected}, {"CET-1CEST", "2999-01-02 10:00", rejected},
		{"UTC+3", "2999-01-02 10:00", rejected}, {":/missing/Paris", "2999-01-02", "cannot be loaded"},
		{"Europe/Nowhere", "2999-01-02 10:00Z", accepted}, {"Europe/Paris", "2999-01-02 10:00", accepted},
		{"", "2999-01-02", accepted}, {":UTC", "2999-01-02", accepted}, {"UTC0", "2999-01-02", accepted},
		{"/missing/Etc/UTC", "2999-01-02", accepted}, {"Z", "2999-01-02", accepted},
	} {
		if _, stderr := clitest.MustRun(t, []string{"TZ=" + c[0]}, cli.Usage, "revert", "k", "--to", c[1]); !strings.Contains(stderr, c[2]) {
			t.Errorf("TZ=%s, --to %s: stderr %q, want %q", c[0], c[1], stderr, c[2])
		}
	}
}

func TestBareIPv6AddressGetsAdvice(t *testing.T) {
	t.Parallel()
	for _, args := range []string{
		"get k --server nats://::1:17001", "health --http ::1:17001", "node --check --dev --nats ::1:17001",
		"node --check --id a --peers a=127.0.0.1,b=::1:17001", "node --check --raft 127.0.0.1:7000 --join ::1:17001",
	} {
		if code, _, stderr := clitest.Run(t, strings.Fields(args)...); code == cli.OK || !strings.Contains(stderr, "in brackets, as in [::1]:17001\n") {
			t.Errorf("%s: exit code %d, stderr %q; want advice to add brackets", args, code, stderr)
		}
	}
}
