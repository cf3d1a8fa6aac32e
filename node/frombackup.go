package node

import (
	"context"
	"fmt"
	"os"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// checkFromBackup refuses a wrong [Config.FromBackup] before anything is founded.
func (n *Node) checkFromBackup() error {
	switch {
	case n.config.FromBackup == "":
		return nil
	case n.hasState():
		n.log.Info("the data directory already contains a cluster, so FromBackup (--from-backup) has no effect", "data", n.config.DataDir)
		return nil
	}
	return n.config.canBeginFrom()
}

// hasState reports whether the data directory has a state of the keys. It has none if an earlier start has founded the
// cluster, and could not restore the backup.
func (n *Node) hasState() bool {
	store := n.consensus.Store
	command, err := store.LastCommand(store.Last)
	if err != nil || command > 0 {
		return true // the start reports a damaged log
	}
	snapshots, err := store.Snapshots().List()
	return err != nil || len(snapshots) > 0
}

// canBeginFrom returns the reason why no cluster can be founded with FromBackup, or nil.
func (c *Config) canBeginFrom() error {
	if c.Join != "" || len(c.Peers) > 1 {
		return errs.BadConfig("%s applies only to the first node of a new cluster; start it with %s instead of %s and %s, and let the others join",
			errs.Field("FromBackup"), errs.Field("Raft"), errs.Field("Peers"), errs.Field("Join"))
	}
	file, err := os.Open(c.FromBackup)
	if err == nil {
		defer file.Close()
		_, err = fsm.CheckBackup(file)
	}
	if err != nil {
		return errs.BadConfig("%s: %w", errs.Field("FromBackup"), err)
	}
	return nil
}

// beginFrom makes the keys of a backup the first state of a new cluster, which this node leads. Requests and watches are
// not answered yet, so nobody sees the cluster without them. The node stops if that is not possible.
func (n *Node) beginFrom(ctx context.Context, path string, cluster fsm.Cluster, history fsm.HistoryLimits) error {
	file, err := os.Open(path)
	if err == nil {
		defer file.Close()
		var b *fsm.Backup
		if b, err = readBackup(ctx, file); err == nil {
			if b.Info().Format >= fsm.HistoryFormat { // the backup records what the operator chose
				history = b.HistoryLimits()
				// The quota reserves the whole budget, so that of a larger node could leave no room for writes.
				history.MaxBytes = min(history.MaxBytes, max(1, n.config.MaxDataBytes/2))
			}
			_, err = n.replace(ctx, b, cluster, func() fsm.HistoryLimits { return history })
		}
	}
	if err != nil {
		err = fmt.Errorf("bootstrap a cluster from the backup %s: %w", path, err)
		if ctx.Err() == nil {
			n.life.Fail(err)
		}
	}
	return err
}
