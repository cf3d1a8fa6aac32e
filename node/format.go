package node

import (
	"context"

	"github.com/watchcast/watchcast/fsm"
)

// lacks reports whether the cluster does not have a command yet. Most commands are in every format, and need no look at
// the state, which may be locked.
func (n *Node) lacks(c fsm.Command) bool {
	needs := c.Needs()
	return needs > fsm.FirstFormat && needs > n.machine.Format()
}

// upgrade moves the cluster to a later format of the log, if all members know it. Until then, each of them can still be
// replaced by the older program.
func (n *Node) upgrade(ctx context.Context, e *leaderTerm, format int) error {
	if !n.upgrading.Take(ctx) {
		return context.Cause(ctx)
	}
	defer n.upgrading.End()
	if n.machine.Format() >= format {
		return nil
	}
	if err := n.members.AllKnow(ctx, format); err != nil {
		return err
	}
	if _, err := n.apply(e, fsm.Command{Op: fsm.CommandUpgrade, Format: format}).Wait(); err != nil {
		return err
	}
	n.log.Info("the cluster's log format was upgraded; nodes running older versions can no longer join", "format", format)
	return nil
}
