package node

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Users are not replicated, so one open node would expose the keys of the whole cluster. A node may
// therefore start open only if its data directory records that it was open before, which lets a
// cluster gain users node by node, or if there is no record and no other node has users. See
// ADR 60.

// usersPoll is how often an open node without a record queries the others until it has a leader.
const usersPoll = 200 * time.Millisecond

// access returns what the node requires of its clients when it starts.
func (c *Config) access() datadir.Access {
	external := c.external()
	switch {
	case c.clients.NeedsLogin(), external.HasLogin():
		return datadir.UsersOnly
	case c.NATSURL == "" && c.NATS != Off, c.HTTP != Off && !c.privateHTTP():
		return datadir.OpenToAll
	}
	return ""
}

// access is [Config.access] with the users that a reload has added.
func (n *Node) access() datadir.Access {
	if n.broker.HasUsers() {
		return datadir.UsersOnly
	}
	return n.config.access()
}

// checkOpenStart rejects an open node in a cluster that has users. It runs before the node listens,
// because its NATS server would reach the leader over routes even if the node never became a
// member. No new node serves NATS clients until it is a member, because its routes, if it has any, may
// lead to another cluster, or to one with users.
func (n *Node) checkOpenStart(ctx context.Context) error {
	c := &n.config
	var members []raft.Server
	decided, err := c.checkAccessRecord(n.dir)
	if decided && n.identity.Get().Cluster != "" {
		return err
	}
	if n.dir != nil {
		members = raftstore.ReadMembers(n.dir)
	}
	if len(members) == 0 && c.Routes != "" {
		n.opened = make(chan struct{})
	}
	if decided {
		return err
	}
	return c.checkOthersOpen(ctx, n.dir, n.identity.Get().Cluster, members)
}

// checkOpenRestart is [Node.checkOpenStart] for [Config.Check]. It contacts other nodes only if the
// data directory lists them as members.
func (c Config) checkOpenRestart() error {
	dir := &datadir.Dir{Path: c.DataDir}
	if dir.Owner() == "" { // it is new, or datadir.Check reports what is wrong with it
		return nil
	}
	if decided, err := c.checkAccessRecord(dir); decided {
		return err
	}
	members := raftstore.ReadMembers(dir)
	if len(members) < 2 {
		return nil
	}
	n := &Node{config: c, log: slog.New(slog.DiscardHandler)}
	if err := n.secure(); err != nil {
		return err
	}
	return n.config.checkOthersOpen(context.Background(), dir, dir.Cluster(), members)
}

// checkAccessRecord reports whether the node's start can be decided without the other nodes, and
// returns the error if it must not start. dir may be nil.
func (c *Config) checkAccessRecord(dir *datadir.Dir) (decided bool, err error) {
	if c.access() != datadir.OpenToAll {
		return true, nil
	}
	recorded := dir.Access()
	if recorded == datadir.UsersOnly {
		return true, c.openError("this node has had users", dir)
	}
	return recorded == datadir.OpenToAll || c.Raft == "", nil
}

// checkOthersOpen returns an error if a member has users, or a node with which this one is about to
// form a cluster. Nodes that do not respond are ignored.
func (c *Config) checkOthersOpen(ctx context.Context, dir *datadir.Dir, cluster string, members []raft.Server) error {
	addresses := append(membership.Addresses(members, c.ID), c.AutoJoin...)
	for id, address := range c.Peers {
		if id != c.ID {
			addresses = append(addresses, address)
		}
	}
	if c.joinRaft {
		addresses = append(addresses, strings.TrimPrefix(c.Join, "http://"))
	}
	slices.Sort(addresses)
	client := transport.NewClient(c.raftTLS, c.peerSecrets, c.tuning.Via, nil, c.shares.raft)
	defer client.Close()
	id := membership.FindUsers(ctx, client, cluster, slices.Compact(addresses))
	if id == "" {
		return nil
	}
	if cluster == "" {
		dir = nil // a new node is no reason to remove a cluster's users
	}
	return c.openError("the node "+id+" has users", dir)
}

// openError returns the error of a node that must not be open. If dir is not nil, it also explains
// how to remove all users.
func (c *Config) openError(why string, dir *datadir.Dir) error {
	var removal string
	if dir != nil {
		removal = "; to remove all users, stop every node, and delete " + dir.AccessFile() + " on each"
	}
	const format = "%s, but this configuration would serve every key without a login; "
	if c.NATSURL != "" {
		return errs.BadConfig(format+"log in to %s, or list the users in %s%s", why, errs.Field("NATSURL"), errs.Field("HTTPUsersFile"), removal)
	}
	return errs.BadConfig(format+"list the users in %s%s", why, errs.Field("NATSConfig"), removal)
}

// recordAccess records the node's access for its next start. An open node has to earn its record,
// because the nodes with users may have been down during [Node.checkOpenStart].
func (n *Node) recordAccess() {
	if decided, _ := n.config.checkAccessRecord(n.dir); decided {
		n.storeAccess(n.access())
		if n.opened != nil {
			n.life.Spawn("access", n.openAsMember)
		}
		return
	}
	bootstrapping := n.consensus.Bootstrapping
	n.life.Spawn("access", func(ctx context.Context) { n.confirmOpen(ctx, bootstrapping) })
}

// openAsMember admits NATS clients once the node is a member.
func (n *Node) openAsMember(ctx context.Context) {
	for range n.members.WatchMembers(ctx) {
		if len(n.servers()) > 0 {
			close(n.opened)
			return
		}
	}
}

// confirmOpen stops the node if another one has users. It returns after the first round of queries
// for which the node had a leader, and so knew the members.
func (n *Node) confirmOpen(ctx context.Context, bootstrapping bool) {
	// Initial members have compared their access, so any users are newer than this member.
	agreed := func() bool { return bootstrapping && n.identity.InitialMembers() != nil }
	opened := n.opened
	for {
		member := len(n.servers()) > 0 || agreed() // the leader, or the initial members, have checked its access
		if member && opened != nil {
			close(opened)
			opened = nil
		}
		last := member && n.Leader() != "" && len(n.servers()) > 0
		err := n.config.checkOthersOpen(ctx, n.dir, n.identity.Get().Cluster, n.servers())
		switch {
		case member && agreed(), n.access() == datadir.UsersOnly, last && err == nil && ctx.Err() == nil:
			n.storeAccess(n.access())
			return
		case err != nil:
			n.life.Fail(configError(err))
			if server := n.broker.Server(); server != nil {
				server.Shutdown() // its routes lead to the other nodes
			}
			return
		case ctx.Err() != nil, n.members.Removed.Load():
			return
		}
		timing.Sleep(ctx, usersPoll)
	}
}

// sealWhileRemoved keeps NATS clients and routes away from a removed node, which nobody updates
// when a user is revoked.
func (n *Node) sealWhileRemoved(ctx context.Context) {
	for lifecycle.Tick(ctx, health.Period) {
		removed := n.members.Removed.Load()
		if !removed && n.Err() != nil { // confirmOpen may have stopped the server
			continue
		}
		if err := n.broker.Seal(removed); err != nil {
			n.log.Error("cannot restart the NATS server after this node's membership changed", "error", err)
			timing.Sleep(ctx, time.Second)
		}
	}
}

// acceptFirstUsers holds the users that a reload adds to the rules of a start.
func (n *Node) acceptFirstUsers() error {
	if err := n.config.unprotectedPort(); err != nil {
		return err
	}
	n.storeAccess(datadir.UsersOnly)
	return nil
}

// storeAccess only logs an error, because a full disk must not prevent a start.
func (n *Node) storeAccess(a datadir.Access) {
	n.accessMu.Lock()
	defer n.accessMu.Unlock()
	if err := n.dir.RecordAccess(a); err != nil {
		n.log.Warn("cannot record whether this node has users", "error", err)
	}
}
