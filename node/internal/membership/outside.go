package membership

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/internal/kverr"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// refuseAfter has [Members.Outside] return an error after a time, for as long as Waiting has a reason.
func (n *Members) refuseAfter(d time.Duration) {
	at := time.Now().Add(d)
	n.refuseFrom.Store(&at)
}

// Outside returns an error if this node belongs to no cluster, and will not soon. Then it is no use to wait for a
// leader. The error wraps [errs.ErrNoLeader].
func (n *Members) Outside() error {
	why, from := n.Waiting.Load(), n.refuseFrom.Load()
	if why == nil || from == nil || time.Now().Before(*from) {
		return nil
	}
	return kverr.New("node: this node does not belong to a cluster yet: "+*why, errs.ErrNoLeader)
}

// AwaitCluster waits while this node is about to found or join its cluster, and returns the error of
// [Members.Outside] if that takes long. It returns nil if the node has failed or is
// closing, or ctx ends.
func (n *Members) AwaitCluster(ctx context.Context) error {
	for n.Waiting.Load() != nil && n.life.Err() == nil && !n.life.Closing() && ctx.Err() == nil {
		if err := n.Outside(); err != nil {
			return err
		}
		lifecycle.Pause(ctx, consensus.LeaderPoll)
	}
	return nil
}
