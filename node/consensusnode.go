package node

import (
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// consensusNode is the node as package consensus sees it.
type consensusNode struct{ *Node }

// Learn records the id of the cluster. If that fails, the node has failed when Learn returns. That is
// before this node serves as a leader, so it will propose no write.
func (n consensusNode) Learn(cluster string) {
	if err := n.members.Identity.Learn(cluster); err != nil {
		n.life.Fail(n.dir.WriteFailed(fmt.Errorf("record the cluster ID: %w", err)))
		return
	}
	if layer := n.consensus.Layer; layer != nil {
		n.consensus.Auth.DropStrangers(layer, cluster)
	}
}

// FailNewer stops the node because of a command that this version cannot read.
func (n consensusNode) FailNewer(cause *fsm.NewerError) { n.life.Fail(n.dir.NewerCommand(cause)) }

const (
	recordPatience = 10 * time.Second // tests may set another value in Config
	recordPoll     = 50 * time.Millisecond
)

// Over returns an error if a snapshot that is being written need not be finished. Raft waits for a
// running snapshot before it ends, and a large one takes long.
func (n consensusNode) Over() error {
	if n.life.Closing() {
		return errs.ErrClosed
	}
	return n.Err()
}

// Recorded waits until the record of published events covers a revision, and syncs it to the disk. It
// gives up after recordPatience, because there may be no leader. It returns an error if the node
// closes, if void is closed because another state has replaced this one, or if the record cannot be
// written. Then the log must be kept, so that a restart loses nothing.
func (n consensusNode) Recorded(revision uint64, void <-chan struct{}) error {
	if n.dir == nil {
		return nil
	}
	patience := time.NewTimer(n.config.tuning.RecordPatience)
	defer patience.Stop()
	tick := time.NewTicker(recordPoll)
	defer tick.Stop()
	for {
		if err := n.Over(); err != nil {
			return err
		}
		if known, _ := n.publishing.Record.Get(); known.Revision >= revision {
			return n.publishing.Record.Sync()
		}
		select {
		case <-tick.C:
		case <-void:
			return consensus.ErrReplaced
		case <-n.life.Context().Done():
		case <-n.life.Failed():
		case <-patience.C:
			return nil
		}
	}
}

// newPeerAuth returns the check of which nodes may connect to this node's Raft.
func (n *Node) newPeerAuth() *transport.PeerAuth {
	auth := transport.NewPeerAuth(n.members.Identity, max(transport.LeastRecent, 3*n.config.ElectionTimeout), n.log, n.life.Fail, func(id string, last bool) {
		if last {
			n.publishing.NodeStopped(id)
		}
		n.consensus.ConnectionClosed(id)
	})
	auth.Secrets = n.config.peerSecrets
	return auth
}
