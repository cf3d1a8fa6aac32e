//go:build deb

package deb

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// stepTimeout bounds each step.
const stepTimeout = time.Minute

// machine is a container with Debian and systemd. Its only network interface is the loopback one.
type machine struct {
	t  *testing.T
	id string
}

// boot starts a machine. Cleanup removes it.
func boot(t *testing.T) machine {
	t.Helper()
	// systemd creates control groups, and the service has its own mount namespace, which a
	// container may not do by default. The name is fixed so that a run can remove the container of
	// a killed one.
	m := machine{t: t, id: "watchcast-package-" + t.Name()}
	m.docker("rm", "--force", m.id)
	t.Cleanup(func() {
		if t.Failed() {
			log, _ := m.try("journalctl --no-pager --lines=100")
			t.Log(log)
		}
		m.docker("rm", "--force", m.id)
	})
	out, err := m.docker("run", "--detach", "--name", m.id, "--network=none", "--cgroupns=private",
		"--cap-add=SYS_ADMIN", "--security-opt=seccomp=unconfined", "--security-opt=apparmor=unconfined",
		"--tmpfs=/run", "--tmpfs=/tmp", "--stop-signal=SIGRTMIN+3", "watchcast-debian",
		"sh", "-c", "mount -o remount,rw /sys/fs/cgroup && exec /sbin/init")
	if err != nil {
		t.Fatalf("start the container: %v: %s", err, out)
	}
	m.awaitBoot()
	return m
}

// awaitBoot waits until systemd has no start left to complete.
func (m machine) awaitBoot() {
	m.t.Helper()
	m.eventually("systemd has started", "systemctl is-system-running | grep -E 'running|degraded'")
}

// reboot shuts systemd down, and starts it again with an empty /run.
func (m machine) reboot() {
	m.t.Helper()
	if out, err := m.docker("restart", "-t", "40", m.id); err != nil {
		m.t.Fatalf("restart the container: %v: %s", err, out)
	}
	m.awaitBoot()
}

func (m machine) docker(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout) // also after the test
	defer cancel()
	out, err := exec.CommandContext(ctx, "docker", args...).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// try runs a shell command on the machine, and returns its output.
func (m machine) try(command string) (string, error) {
	return m.docker("exec", m.id, "sh", "-c", command)
}

// must is try for a command that has to succeed.
func (m machine) must(command string) string {
	m.t.Helper()
	out, err := m.try(command)
	if err != nil {
		m.t.Fatalf("%s: %v: %s", command, err, out)
	}
	return out
}

// says fails the test if the output of a command differs.
func (m machine) says(command, want string) {
	m.t.Helper()
	if out, _ := m.try(command); out != want {
		m.t.Fatalf("%s prints %q; want %q", command, out, want)
	}
}

// eventually repeats a command until it succeeds.
func (m machine) eventually(what, command string) {
	m.t.Helper()
	var out string
	var err error
	defer func() {
		if err != nil {
			m.t.Logf("%s: %v: %s", command, err, out)
		}
	}()
	wait.Eventually(m.t, what, func() bool {
		out, err = m.try(command)
		return err == nil
	})
}

// write creates a file on the machine.
func (m machine) write(path, text string) {
	m.t.Helper()
	if out, err := m.docker("exec", m.id, "sh", "-c", `mkdir -p "${1%/*}" && printf %s "$2" >"$1"`, "sh", path, text); err != nil {
		m.t.Fatalf("write %s: %v: %s", path, err, out)
	}
}

// copy copies a file to the machine, where commands find it under this name.
func (m machine) copy(file, name string) {
	m.t.Helper()
	if out, err := m.docker("cp", file, m.id+":/"+name); err != nil {
		m.t.Fatalf("copy %s: %v: %s", file, err, out)
	}
}
