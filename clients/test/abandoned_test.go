//go:build clients

package clients_test

import (
	"os/exec"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestAbandonedLockKeyIsDeleted: after an outage, a contender does not queue behind the key that it
// could not delete, whether it had held the lock or given up waiting for it.
func TestAbandonedLockKeyIsDeleted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	holders, waiters := c.connectAll(t), c.connectAll(t)
	waiterOf := map[*driver]*driver{}
	for i, d := range holders {
		waiterOf[d] = waiters[i]
		d.do("lock", d.key("job"), longTTL)
		d.do("put", d.key("queue")+".lock.first", "")
	}
	together(t, holders, func(d *driver) {
		waiterOf[d].send("lock", d.key("queue"), longTTL, 15) // gives up during the outage
		d.awaitKeys(d.key("queue")+".>", 2)
	})
	c[0].Kill()
	together(t, holders, func(d *driver) {
		d.do("release", d.key("job"))
		waiterOf[d].receive() // its timeout
	})
	proctest.Start(t, exec.Command(c[0].Cmd.Path, c[0].Cmd.Args[1:]...))
	wait.Eventually(t, "the node is ready", func() bool { return c[0].get("/readyz", nil) })
	together(t, holders, func(d *driver) {
		d.do("lock", d.key("job"), longTTL, wait.Timeout.Seconds())
		d.awaitKeys(d.key("job")+".>", 1)
		d.do("delete", d.key("queue")+".lock.first")
		waiterOf[d].do("lock", d.key("queue"), longTTL, wait.Timeout.Seconds())
	})
}
