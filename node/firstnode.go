package node

import (
	"fmt"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// An empty data directory may be a member's disk that is lost or not mounted. If that member
// bootstrapped again, it would serve an empty store until it met the others. Two rules keep every
// member's configuration from doing so: Raft alone does not bootstrap, and a configuration that
// does bootstrap alone adds no members. InMemory is exempt from both, because it keeps no data by
// choice.

// checkEmptyStart rejects an empty data directory if the node may be a member of a cluster, and
// nothing says how to enter one. It changes nothing.
func (c *Config) checkEmptyStart() error {
	if c.Raft == "" || c.InMemory || c.tuning.LaxFirstNode || len(c.Peers) > 0 || c.FromBackup != "" || c.joinsOnly() {
		return nil
	}
	if dir := (&datadir.Dir{Path: c.DataDir}); !dir.IsNew(c.ID) || len(raftstore.ReadMembers(dir)) > 0 {
		return nil
	}
	return fmt.Errorf("%w %s: it is empty, and --raft alone bootstraps no cluster; if its disk is not mounted, mount it; "+
		"otherwise pass --join to join a cluster, or --peers to bootstrap a new one", ErrDataDir, c.DataDir)
}

// checkLoneMember returns an error if a member of a larger cluster has a configuration that
// bootstraps alone. It is safe as long as it has its data, so it still starts.
func (c *Config) checkLoneMember() error {
	if remedy := c.loneBootstrap(); remedy != "" && len(raftstore.ReadMembers(&datadir.Dir{Path: c.DataDir})) > 1 {
		return errs.BadConfig("with these flags, this member would bootstrap a second cluster if it lost its disk; %s", remedy)
	}
	return nil
}

// loneBootstrap returns how to change a configuration with which an empty node would bootstrap a
// cluster without asking any other node. For other configurations, it returns "".
func (c *Config) loneBootstrap() (remedy string) {
	switch {
	case c.InMemory, c.tuning.LaxFirstNode, c.Join != "", len(c.AutoJoin) > 0, len(c.Peers) > 1:
	case len(c.Peers) == 1 && c.FromBackup != "":
		return "restart it without --peers and --from-backup, and with its address in --raft"
	case len(c.Peers) == 1:
		return "restart it without --peers, and with its address in --raft"
	case c.FromBackup != "":
		return "restart it without --from-backup"
	}
	return ""
}
