package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestReadsWaitForNewClusterOnlyAfterStart: once the time for a bootstrap has passed, a read no longer waits for one.
func TestReadsWaitForNewClusterOnlyAfterStart(t *testing.T) {
	t.Parallel()
	c := singleInMemory(t)
	c.Raft, c.tuning.ChangeTimeout = freeport.Address(t), time.Hour
	c.Peers = map[string]string{DefaultID: c.Raft, "gone-1": freeport.Address(t), "gone-2": freeport.Address(t)}
	n, err := Start(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	n.reads.recovery.began = n.reads.recovery.began.Add(-time.Hour)
	if _, err := n.Get(wait.Bounded(t), "color", Stale(0)); !errors.Is(err, ErrBehind) || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("read = %v; want %v before its deadline", err, ErrBehind)
	}
}
