//go:build released

package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// TestReleasedCacheOpens: while no node responds, this version and the previous release start from
// each other's cache files, so an upgrade and a rollback work during an outage.
func TestReleasedCacheOpens(t *testing.T) {
	t.Parallel()
	programs := []string{filepath.Join(bin, "watchcast"), released(t, "watchcast")}
	n := startNode(t, t.TempDir())
	n.mustPut("app.color", "blue")

	files := []string{filepath.Join(t.TempDir(), "format1")}
	writeFile(t, files[0], readFile(t, "../internal/client/mirror/testdata/format1.json"))
	for _, program := range programs {
		file := filepath.Join(t.TempDir(), "keys")
		wantCached(t, program, n, file, waitTimeout, "blue")
		files = append(files, file)
	}
	defer n.pause()()
	for _, program := range programs {
		for _, file := range files {
			wantCached(t, program, n, file, 10*time.Millisecond, "blue")
		}
	}
}

// wantCached checks the value of app.color that run gets from the node, or after wait from the
// cache file.
func wantCached(t *testing.T, program string, n node, file string, wait time.Duration, want string) {
	t.Helper()
	cmd := exec.Command(program, "run", "app.>", "-s", n.url, "--cache", file, "--wait", wait.String(), "--once", "--", "printenv", "COLOR")
	cmd.Stderr = t.Output()
	if out, err := proctest.StandardOutput(cmd); err != nil || strings.TrimSuffix(string(out), "\n") != want {
		t.Errorf("%s with %s printed %q, %v; want %s", program, file, out, err, want)
	}
}

// pause keeps the node from responding until resume is called.
func (n node) pause() (resume func()) {
	n.Signal(syscall.SIGSTOP)
	return func() { n.Signal(syscall.SIGCONT) }
}
