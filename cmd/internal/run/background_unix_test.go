//go:build unix

package run

import (
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// With --once, run only supplies an environment, so a script can start a server in the background.
func TestRunOnceKeepsBackgroundProcesses(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	const script = `cd "$0"; (trap 'echo > stopped; exit' TERM; echo > ready; while :; do sleep 0.1; done) > /dev/null 2>&1 &
		until [ -e ready ]; do sleep 0.01; done; echo $!`
	var out, output clitest.Buffer
	code := Run(t.Context(), []string{"-s", n.NATSURL(), "app.>", "--once", "--", "sh", "-c", script, dir}, nil, &out, &output)
	pid, err := strconv.Atoi(strings.TrimSpace(out.String()))
	if code != cli.OK || err != nil {
		t.Fatalf("exit code %d, printed %q, stderr %q", code, &out, &output)
	}
	if _, err := os.Stat(dir + "/stopped"); err == nil {
		t.Fatal("the background process was stopped")
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Error(err)
	}
}
