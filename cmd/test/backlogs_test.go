package test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestMemoryLimitBoundsAllBacklogs: subscribers that are each within their own limit are disconnected for their sum.
func TestMemoryLimitBoundsAllBacklogs(t *testing.T) {
	t.Parallel()
	p := clitest.StartProcess(t, []string{"GOMEMLIMIT=128MiB"}, clitest.NodeArgs(t.TempDir())...)
	conn := clitest.Dial(t, p.NATSURL())
	// On a busy host, the write deadline may disconnect the first subscribers, so each round adds more.
	wait.Eventually(t, "a subscriber is disconnected for the sum", func() bool {
		for range 10 {
			natstest.NeverRead(t, p.NATSURL())
		}
		clitest.TryPut(conn, "k", strings.Repeat("x", 500<<10))
		return strings.Contains(p.Stderr.String(), "all backlogs together exceed")
	})
	clitest.PutSome(t, conn, "after", 1)
}
