package rollout

import (
	"io"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/e2e/reportcases"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestWaitShowsProgressAtATerminal(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	window, inside := clitest.OpenTerminal(t)
	screen, code := &clitest.Buffer{}, make(chan int, 1)
	go io.Copy(screen, window)
	go func() {
		code <- Rollout(t.Context(), []string{"-s", n.NATSURL(), prefix, "--wait", "1h", "--expect", "2"}, inside, inside)
	}()
	for _, step := range [][2]string{{"a", "1 of 2 is current after"}, {"b", "\r\x1b[K\r2 of 2 are current\r\n"}} {
		reportcases.Report(t, n, step[0], "cfg.>")
		wait.Eventually(t, "the terminal shows "+step[1], func() bool { return strings.Contains(screen.String(), step[1]) })
	}
	if got := wait.Within(t, "the command", func() int { return <-code }); got != cli.OK {
		t.Errorf("exit code %d, want 0", got)
	}
}
