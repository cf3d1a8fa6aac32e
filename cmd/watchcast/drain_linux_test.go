package main

import (
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// SIGTERM removes the key and leaves the program running. A second signal ends the drain.
func TestHoldDrainsOnSIGTERM(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	c := dial(t, url)
	registered := func() bool {
		_, err := c.Get(natstest.Context(t), "svc.web")
		return err == nil
	}
	p := startOwner(t, t.TempDir(), url, "hold", "svc.web", "here", "--drain", "1h",
		`trap 'exit 7' TERM; trap 'echo alive >> out' USR1; echo started > out; while :; do sleep 0.1; done`)
	p.wrote("started")
	wait.Eventually(t, "the key exists", registered)
	p.send(syscall.SIGTERM)
	wait.Eventually(t, "the key is gone", func() bool { return !registered() })
	p.send(syscall.SIGUSR1)
	p.wrote("alive")
	p.send(syscall.SIGTERM)
	p.exits(7)
}
