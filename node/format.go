package node

import (
	"context"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/precheck"
)

// needsUpgrade reports whether a command requires a newer log format than the cluster has. Most commands exist
// in every format, and for those it avoids reading the state, which may be locked.
func (n *Node) needsUpgrade(c fsm.Command) bool {
	needs := c.Needs()
	return needs > fsm.FirstFormat && needs > n.machine.Format()
}

// upgradeFor moves the cluster to the format that a command needs. A large batch that would be rejected anyway must not
// prevent a downgrade, so it is first checked against the state. Only a write that races with the upgrade can still make it fail.
func (n *Node) upgradeFor(ctx context.Context, t *leaderTerm, c fsm.Command) error {
	format := c.Needs()
	if format == fsm.LargeBatchFormat {
		if err := n.reads.wait(ctx); err != nil {
			return err
		}
		reserved, err := n.reserve(c)
		if err == nil {
			reserved.Release()
			_, err = precheck.Run(n.quota, c)
		}
		if err != nil && n.machine.Format() < format { // after the upgrade, an earlier attempt may be in flight, so the log decides
			return err
		}
	}
	return n.upgrade(ctx, t, format)
}

// upgrade moves the cluster to a newer log format, if all members support it. Until then, any member can still
// be rolled back to the older version.
func (n *Node) upgrade(ctx context.Context, t *leaderTerm, format int) error {
	if !n.upgrading.Take(ctx) {
		return context.Cause(ctx)
	}
	defer n.upgrading.Release()
	if n.machine.Format() >= format {
		return nil
	}
	if err := n.members.AllKnow(ctx, format); err != nil {
		return err
	}
	if _, err := n.apply(t, fsm.Command{Op: fsm.CommandUpgrade, Format: format}).Wait(); err != nil {
		return err
	}
	n.log.Info("the cluster's log format was upgraded; nodes running older versions can no longer join", "format", format)
	return nil
}

// withoutUnusedHistory removes the fields of a write that have no effect while history is off. They would
// otherwise raise the format of the log, which only an operator may decide.
func (n *Node) withoutUnusedHistory(c fsm.Command) fsm.Command {
	if c.Op == fsm.CommandRenew { // renewals are combined into batches, which have a single author
		c.Author = fsm.Author{}
	}
	if n.machine.HistoryLimits().Enabled() {
		return c
	}
	c.Author = fsm.Author{}
	if c.Op != fsm.CommandHistory && c.Needs() == fsm.HistoryFormat && n.machine.Format() < fsm.HistoryFormat {
		c.Purge = false
		for i := range c.Batch {
			c.Batch[i].Purge = false
		}
	}
	return c
}
