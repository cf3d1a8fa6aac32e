package filesync

import (
	"fmt"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
)

func putLock(t *testing.T, n *node.Node, key string) {
	t.Helper()
	_, err := n.Put(t.Context(), key, []byte("holder"), node.TTL(time.Hour))
	must(t, err)
}

// TestSyncOmitsLocks: a setting with a similar name stays, and rollout does not wait for the locks.
func TestSyncOmitsLocks(t *testing.T) {
	t.Parallel()
	for name, patterns := range map[string][]string{"one pattern": {"app.>"}, "layers": {"shared.>", "app.>"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := clitest.StartNode(t), t.TempDir()
			for i := range 20 { // too many to look up one by one
				putLock(t, n, fmt.Sprint("app.jobs.lock.", i))
			}
			clitest.Put(t, n, "app.db.lock.timeout", "5")
			r := &repairTest{Command: startSync(t, n.NATSURL(), append(patterns, dir, "--report", "status")...), node: n}
			r.awaitReport(t, "1 of 1")
			putLock(t, n, "app.lock.x7")
			clitest.Put(t, n, "app.db.lock.acquireTimeoutInMillis", "6")
			r.awaitReport(t, "1 of 1")
			if got := files(t, dir); got != "db.lock.acquireTimeoutInMillis=6 db.lock.timeout=5 " {
				t.Errorf("the directory has %s", got)
			}
			r.Stop()
		})
	}
}

func TestSyncWritesTheLocksThatItsPatternAsksFor(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	putLock(t, n, "app.jobs.lock.x7")
	mustSync(t, n, "app.*.lock.*", dir)
	if got := files(t, dir); got != "jobs.lock.x7=holder " {
		t.Errorf("the directory has %s", got)
	}
}
