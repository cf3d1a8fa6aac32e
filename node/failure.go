package node

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/publishing"
)

// Failed returns a channel that is closed when the node has shut down because it could lose data or could not
// serve requests; [Node.Err] returns the reason. The node no longer participates in the cluster. Writes and
// linearizable reads fail with the same error, while stale reads and watchers still work. Call [Node.Close],
// correct the cause, and call [Start] again.
func (n *Node) Failed() <-chan struct{} { return n.life.Failed() }

// Err returns the error that shut the node down, or nil. It wraps [ErrStorage], [ErrOtherCluster],
// [ErrSameID], [ErrBroker] or [ErrNewer], and its one-line message gives the remedy.
func (n *Node) Err() error { return n.life.Err() }

// obeyFailure shuts Raft down when the node has failed.
func (n *Node) obeyFailure(ctx context.Context) {
	select {
	case <-n.life.Failed():
	case <-ctx.Done():
		return
	}
	n.log.Error("the node shut down after a failure", "error", n.life.Err())
	if err := n.consensus.Shutdown(); err != nil {
		n.log.Error("cannot shut down Raft", "error", err)
	}
}

// closePatience is how long a closing node waits for the other nodes to store its last writes. It is
// longer than all other steps of Close together.
const closePatience = publishing.DrainTime + consensus.TransferTime + 4*time.Second

// limitClose cuts the connections to the other nodes if Close takes too long; stop cancels that. A
// follower whose disk hangs still answers heartbeats. So a leader with only such followers stays
// leader, but cannot commit anything. Its writes are answered only after it has lost leadership, which
// is up to a lease timeout after the cut. A restore gets settleTime more.
func (n *Node) limitClose() (stop func() bool) {
	if n.consensus == nil || !n.consensus.HasOthers() { // Start has failed before Raft, or this is a single node
		return func() bool { return true }
	}
	patience := n.config.tuning.ClosePatience
	if n.consensus.IsRestoring() {
		patience += settleTime
	}
	return time.AfterFunc(patience, func() {
		n.log.Warn("abandoned writes that the other nodes have not stored", "after", patience, "ending", n.life.Ending())
		n.consensus.LoseOthers()
	}).Stop
}
