package embedded_test

import (
	"context"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestLeaveWithHungDisk: a follower's removal needs only the other nodes' disks, and Leave does not
// outlast its context while Raft waits for the follower's own.
func TestLeaveWithHungDisk(t *testing.T) {
	t.Parallel()
	c := startTrio(t)
	hangDisk(t, c.follower)
	clustertest.Put(t, c.leader, flagKey, newFlag)
	follower := clustertest.Inside(c.follower)
	wait.Eventually(t, "a write hangs", func() bool { return follower.Consensus.Store.Activity().Writing > 0 })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	left := make(chan error, 1)
	go func() { left <- c.follower.Leave(ctx) }()
	wait.Eventually(t, "the node learns of its removal", follower.Members.HasLeft)
	cancel()
	if err := wait.Within(t, "Leave", func() error { return <-left }); err != nil {
		t.Errorf("Leave = %v; want nil, because the removal is committed", err)
	}
}
