package main

import (
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestHoldDrainsOnSIGTERM(t *testing.T) { testDrain(t, syscall.SIGTERM, 7) }

// SIGQUIT is the stop signal of the images of nginx and PHP-FPM.
func TestHoldDrainsOnSIGQUIT(t *testing.T) { testDrain(t, syscall.SIGQUIT, 8) }

// testDrain checks that a signal removes the key and leaves the program running. A second one ends
// the drain.
func testDrain(t *testing.T, stop syscall.Signal, code int) {
	t.Parallel()
	url := startNode(t)
	c := dial(t, url)
	registered := func() bool {
		_, err := c.Get(natstest.Context(t), "svc.web")
		return err == nil
	}
	p := startOwner(t, t.TempDir(), url, "hold", "svc.web", "here", "--drain", "1h",
		`trap 'exit 7' TERM; trap 'exit 8' QUIT; trap 'echo alive >> out' USR1; echo started > out; while :; do sleep 0.1; done`)
	p.wrote("started")
	wait.Eventually(t, "the key exists", registered)
	p.send(stop)
	wait.Eventually(t, "the key is gone", func() bool { return !registered() })
	p.send(syscall.SIGUSR1)
	p.wrote("alive")
	p.send(stop)
	p.exits(code)
}
