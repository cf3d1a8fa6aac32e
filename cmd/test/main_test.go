package test

import (
	"bytes"
	"os"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/server"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestMain(m *testing.M) {
	clitest.RunAsProgram(func() {
		useTestDNS()
		cli.Main(server.Node)
	})
	os.Setenv("WATCHCAST_HEALTH_TIMEOUT", wait.Timeout.String()) // the default is too short for a busy host
	longtest.SetParallel(4)
	os.Exit(m.Run())
}

// exitFailed is the exit code of a node that has shut down because it cannot continue.
const exitFailed = 3

// call runs a command in-process, and returns its exit code and output. That is much cheaper than
// starting a process, but does not work for commands that need environment variables or signals.
func call(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = server.Node(wait.Bounded(t), args, &out, &errs)
	return code, out.String(), errs.String()
}
