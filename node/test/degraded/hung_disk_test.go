package degraded_test

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// TestHungDiskHoldsFewSnapshots: however often the leader resends its snapshot, a follower with a
// hung disk keeps only a few connections, and catches up without a restart. The test resends it,
// because the leader's own retries would take minutes.
func TestHungDiskHoldsFewSnapshots(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, followers := clustertest.Split(t, nodes)
	hung, sender := followers[0], clustertest.Impersonate(t, leader)
	var transfers sync.WaitGroup
	defer transfers.Wait()
	resume := sync.OnceFunc(hangDisk(hung))
	defer resume()
	clustertest.Put(t, leader, "app.a", "1")
	clustertest.TakeSnapshot(t, leader)

	pending := func() int { return clustertest.Inside(hung).Consensus.Layer.Pending(leader.ID()) }
	for range 3 * transport.MaxPending {
		meta, data := clustertest.NewestSnapshot(t, leader)
		before := pending()
		var ended atomic.Bool
		transfers.Go(func() {
			_, _ = sender.Install(hung, meta.Term, meta, data)
			ended.Store(true)
		})
		wait.Eventually(t, "the snapshot is pending or refused", func() bool { return ended.Load() || pending() > before })
	}
	// The leader's own connections were admitted earlier, and come on top of the limit.
	if got := pending(); got == 0 || got >= 2*transport.MaxPending {
		t.Errorf("%d connections are pending; want about %d", got, transport.MaxPending)
	}

	resume()
	revision := clustertest.PutAtLeader(t, nodes, "app.a", "2")
	wait.Eventually(t, "the follower has caught up", func() bool {
		return clustertest.Inside(hung).Machine.Revision() >= revision && pending() == 0
	})
}
