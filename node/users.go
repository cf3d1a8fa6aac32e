package node

import (
	"cmp"
	"context"
	"os"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/access/userdiff"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// checkUsers reads NATSConfig or HTTPUsersFile.
func (c *Config) checkUsers(found *problems) {
	if c.HTTPUsersFile != "" && c.NATSURL == "" {
		found.add("%s applies only with %s; list the users in %s, which covers both NATS and HTTP", errs.Field("HTTPUsersFile"), errs.Field("NATSURL"), errs.Field("NATSConfig"))
	} else if c.HTTPUsersFile != "" {
		var err error
		c.clients, err = broker.ReadHTTPUsers(c.HTTPUsersFile, c.Subjects)
		found.note(err)
	}
	if c.NATSConfig != "" {
		var err error
		c.clients, err = broker.ReadConfig(c.NATSConfig, c.Subjects)
		found.note(err)
		if c.NATS == Off && c.clients.Websocket() != "" {
			found.add("%s has a websocket, but %s is disabled; set an address, or remove the websocket", errs.Field("NATSConfig"), errs.Field("NATS"))
		}
		if c.clients.SecuresRoutes() && c.Routes == "" {
			found.add("%s sets cluster.tls, which needs %s, the address on which this node's NATS server listens for routes", errs.Field("NATSConfig"), errs.Field("Routes"))
		}
	}
}

// compareUsers compares this node's users with those of the other voters, before it admits any.
func (n *Node) compareUsers(ctx context.Context) {
	var members []raft.Server
	if n.dir != nil && n.config.Raft != "" && n.config.clients.HasUsers() {
		members = transport.HostPorts(raftstore.ReadMembers(n.dir))
	}
	n.users = userdiff.Start(ctx, userdiff.Options{
		ID:      n.config.ID,
		Client:  n.consensus.Peers,
		Cluster: func() string { return n.identity.Get().Cluster },
		Users:   func() rights.Definitions { return n.config.clients.Users().Definitions },
		Logger:  logging.Unlimited(n.log),
		Members: n.servers,
		VersionOf: func(member string) (string, bool) {
			report := n.health.ReportOf(member)
			return report.UsersVersion, report.Node != ""
		},
	}, members)
	n.config.clients.SetGate(n.users)
}

// checkRules rejects rules that can be bypassed, unless the node has data. It may then be restarting
// unattended, so it locks out their users instead.
func (c *Config) checkRules() error {
	if flaws := c.clients.Flaws(); flaws != nil && !c.hasStarted() {
		return c.bypassError(strings.Join(flaws, ". Also, "))
	}
	return nil
}

func (c *Config) bypassError(flaw string) error {
	return errs.BadConfig("%s has rules that can be bypassed: %s", cmp.Or(c.NATSConfig, c.HTTPUsersFile), flaw)
}

// hasStarted reports whether a node has run with this data directory.
func (c *Config) hasStarted() bool {
	dir := datadir.Dir{Path: c.DataDir}
	_, identityErr := os.Stat(dir.Identity())
	_, logErr := os.Stat(dir.Raft())
	return !c.InMemory && (identityErr == nil || logErr == nil)
}
