package node

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// TestLeaderGoesWithinSnapshot: a leader stalls while it sends a snapshot. The node that receives it
// does not wait, and takes part in the next election.
func TestLeaderGoesWithinSnapshot(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3, impatient, func(c *Config) { c.tuning.SnapshotStall = time.Second })
	leader, others := split(t, nodes)
	put(t, leader, "k", "v")
	const size = 1 << 20
	rest, silent := io.Pipe()
	sent := make(chan error, 1)
	meta := &raft.SnapshotMeta{Version: 1, Index: leader.consensus.Raft.LastIndex() + 1000, Term: 1, Size: size}
	go func() {
		_, err := impersonate(t, leader).install(others[0], leader.consensus.Raft.CurrentTerm(), meta, io.MultiReader(bytes.NewReader(make([]byte, size/2)), rest))
		sent <- err
	}()
	eventually(t, "it is sent the first half", func() bool {
		written, err := datadir.Named(others[0].dir.Snapshots(), "", raftstore.UnfinishedSuffix)
		return err == nil && len(written) > 0
	})
	stop(t, leader)
	put(t, leaderAmong(t, others), "k", "w")
	silent.Close()
	if err := within(t, "the snapshot", func() error { return <-sent }); err == nil {
		t.Error("half a snapshot was taken")
	}
}
