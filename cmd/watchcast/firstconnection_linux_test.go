package main

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestFirstConnectionIsRetriedAfterAReset: the commands connect as the Go client does.
func TestFirstConnectionIsRetriedAfterAReset(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	clitest.Put(t, n, "app.k", "v")
	backup := t.TempDir() + "/backup"
	program(t, cli.OK, "backup", backup, "--http", n.HTTPURL())
	resetting := func() string {
		return faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), faultnet.ResetFirst).URL()
	}
	var commands []*clitest.Command
	for _, args := range [][]string{
		{"put", "other", "v", "--timeout", clitest.Timeout.String()},
		{"get", "app.k"},
		{"watch", "app.>", "--count", "1"},
		{"run", "app.>", "--once"},
	} {
		commands = append(commands, clitest.Start(t, commandOf(args[0]), resetting(), args[1:]...))
	}
	clitest.MustRun(t, []string{"NATS_URL=" + resetting()}, cli.OK, "restore", backup, "--only", "app.>", "--http", "off")
	client, err := nats.Dial(wait.Bounded(t), resetting())
	if err != nil {
		t.Fatal(err)
	}
	client.Close()
	for _, c := range commands {
		if code := c.Wait(); code != cli.OK {
			t.Errorf("exit code %d: %s", code, c.Stderr)
		}
	}
}
