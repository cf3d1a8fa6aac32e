package main

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// If sync is killed during a check, its next start restores the last good file, even without a
// node.
func TestSyncRecoversFromACrashDuringACheck(t *testing.T) {
	t.Parallel()
	url, dir := startNode(t), t.TempDir()
	set(t, url, "unchecked")
	clitest.WriteFile(t, filepath.Join(dir, "k.env"), "K=good\n")
	p := startSelf(t, dir, nil, "sync", "k", "k.env", "--server", url, "--check", "cp k.env seen; exec sleep 1000")
	wait.Eventually(t, "the check reads the new file", wrote(dir, "seen", "K=unchecked"))
	p.Process.Kill()
	p.Wait()
	startSelf(t, dir, nil, "sync", "k", "k.env", "--server", url, "--kv-root", "unserved", "--watch-root", "unheard")
	wait.Eventually(t, "the last good file is restored", wrote(dir, "k.env", "K=good"))
}

// TestSyncReportsSIGHUP: in a terminal, it exits.
func TestSyncReportsSIGHUP(t *testing.T) {
	t.Parallel()
	url, dir, stderr := startNode(t), t.TempDir(), new(clitest.Buffer)
	set(t, url, "first")
	_, terminal := clitest.OpenTerminal(t)
	p := &runner{startSelf(t, dir, func(c *exec.Cmd) { c.Stdin, c.Stderr = terminal, stderr }, "sync", "k", "k.env", "--server", url), t, dir}
	wait.Eventually(t, "the file exists", wrote(dir, "k.env", "K=first"))
	p.send(syscall.SIGHUP)
	p.exits(0)
	if !strings.Contains(stderr.String(), "exiting on SIGHUP") {
		t.Errorf("stderr %s, want a note that sync exits on SIGHUP", stderr)
	}
}

func TestConsumersSurviveSIGHUPWithoutATerminal(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"sync", "k", "k.env"}, {"watch", "k", "--", "sh", "-c", "cat > k.env"}} {
		url, dir, stderr := startNode(t), t.TempDir(), new(clitest.Buffer)
		set(t, url, "first")
		p := &runner{startSelf(t, dir, func(c *exec.Cmd) { c.Stderr = stderr }, slices.Insert(args, 1, "--server", url)...), t, dir}
		wait.Eventually(t, args[0]+" writes the file", wrote(dir, "k.env", "first"))
		p.send(syscall.SIGHUP)
		wait.Eventually(t, args[0]+" logs the signal", func() bool { return strings.Contains(stderr.String(), "ignoring SIGHUP") })
		set(t, url, "second")
		wait.Eventually(t, args[0]+" applies the next change", wrote(dir, "k.env", "second"))
		p.send(syscall.SIGTERM)
		p.exits(0)
	}
}
