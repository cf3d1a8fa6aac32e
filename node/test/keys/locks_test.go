package keys_test

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestFirstLockUpgradesTheFormat: a leader that does not know yet whether all members support
// renewals performs a lock's first one. Otherwise Acquire would succeed in a cluster with an older
// member, and the lock would be lost later.
func TestFirstLockUpgradesTheFormat(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleInMemory(t)
	clustertest.FirstFormat(&c)
	n := clustertest.StartReady(t, c)
	l, err := lock.Acquire(wait.Bounded(t), clustertest.NewClient(t, n.NATSURL()), "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Release()
	if format := clustertest.Inside(n).Machine.Format(); format != fsm.RenewFormat {
		t.Errorf("after Acquire the log format is %d, want %d", format, fsm.RenewFormat)
	}
}
