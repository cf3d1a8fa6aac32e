package node

import (
	"net/url"
	"strings"

	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// checkJoin refuses settings with which a node cannot join. The Raft address becomes part of the
// cluster's configuration, so other nodes must be able to dial it, also after a restart.
func (c *Config) checkJoin(wrong *problems) {
	if c.RaftAdvertise != "" && !transport.Dialable(c.RaftAdvertise) {
		wrong.add("%s is %q; use the host:port at which the other nodes reach this one", errs.Field("RaftAdvertise"), c.RaftAdvertise)
	}
	if c.RaftAdvertise != "" && c.Raft == "" {
		wrong.add("%s needs %s, the address on which this node listens for other nodes", errs.Field("RaftAdvertise"), errs.Field("Raft"))
	}
	if own, ok := c.Peers[c.ID]; ok && c.RaftAdvertise != "" && c.RaftAdvertise != own {
		wrong.add("%s is %q, but %s specify %q for this node; use one address", errs.Field("RaftAdvertise"), c.RaftAdvertise, errs.Field("Peers"), own)
	}
	if len(c.AutoJoin) > 0 {
		c.checkAutoJoin(wrong)
		return
	}
	if c.Join == "" {
		if c.JoinCA != "" {
			wrong.add("%s applies only to a node that joins a running cluster; set %s, or omit it", errs.Field("JoinCA"), errs.Field("Join"))
		}
		if c.Nonvoter {
			wrong.add("%s applies only to a node that joins a running cluster; set %s, or omit it", errs.Field("Nonvoter"), errs.Field("Join"))
		}
		return
	}
	if u, err := url.Parse(c.Join); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" {
		wrong.add("%s is %q; use the address of a node, such as 10.0.0.1, or its HTTP URL, such as http://127.0.0.1:8080", errs.Field("Join"), c.Join)
	}
	if c.JoinCA != "" {
		if _, err := textfile.CertPool(c.JoinCA); err != nil {
			wrong.add("%s: %w", errs.Field("JoinCA"), err)
		}
	}
	if len(c.Peers) > 0 {
		wrong.add("%s and %s are mutually exclusive: a node either joins a running cluster or bootstraps a new one", errs.Field("Join"), errs.Field("Peers"))
	}
	c.checkJoinAddress(wrong, "Join")
}

// checkAutoJoin is checkJoin for AutoJoin.
func (c *Config) checkAutoJoin(wrong *problems) {
	const option = errs.Field("AutoJoin")
	for _, address := range c.AutoJoin {
		if !transport.Dialable(address) {
			wrong.add("%s contains %q; pass a DNS name that resolves to all nodes, or their Raft addresses", option, address)
		}
	}
	for _, other := range []struct {
		field errs.Field
		value string
	}{{"Join", c.Join}, {"JoinCA", c.JoinCA}, {"FromBackup", c.FromBackup}} {
		if other.value != "" {
			wrong.add("%s and %s are mutually exclusive; remove one of them", option, other.field)
		}
	}
	if c.Nonvoter && !c.joinsOnly() {
		wrong.add("%s is set, but %s list %q as an initial member, which votes; remove one of them", errs.Field("Nonvoter"), errs.Field("Peers"), c.ID)
	}
	c.checkJoinAddress(wrong, option)
}

// joinsOnly reports whether this node may never bootstrap a cluster.
func (c *Config) joinsOnly() bool {
	_, initial := c.Peers[c.ID]
	return c.Join != "" || len(c.AutoJoin) > 0 && !initial
}

// checkJoinAddress checks that the cluster can dial this node once it has joined because of option.
func (c *Config) checkJoinAddress(wrong *problems, option errs.Field) {
	if _, port, err := transport.SplitAddress(c.Raft); c.Raft == "" {
		wrong.add("%s needs %s, the address on which this node listens for other nodes", option, errs.Field("Raft"))
	} else if err == nil && port == 0 && c.RaftAdvertise == "" {
		wrong.add("%s needs a fixed address at which other nodes reach this node, but %s is %q, whose port changes on every start; set a port, or %s", option, errs.Field("Raft"), c.Raft, errs.Field("RaftAdvertise"))
	} else if err == nil && !transport.Dialable(c.raftAdvertise()) {
		wrong.add("%s needs an address at which other nodes reach this node, but %s is %q; set %s, or a %s with host and port", option, errs.Field("Raft"), c.Raft, errs.Field("RaftAdvertise"), errs.Field("Raft"))
	}
}

// raftAdvertise returns the address at which the other nodes reach this node's Raft. If it returns "",
// the listener's address is used.
func (c *Config) raftAdvertise() string {
	if c.RaftAdvertise != "" {
		return c.RaftAdvertise
	}
	if own, ok := c.Peers[c.ID]; ok {
		return own
	}
	if transport.Dialable(c.Raft) {
		return c.Raft
	}
	return ""
}

// raftElsewhere returns the address on which this node listens for the others, if Peers have another one for it.
// Either may be right: the node may be behind a translated address, or have moved while Peers stayed as they
// were. RaftAdvertise decides that. Without it, raftElsewhere is for [consensus.Options].
func (c *Config) raftElsewhere() string {
	if own, ok := c.Peers[c.ID]; !ok || own == c.Raft || c.RaftAdvertise != "" || !transport.Dialable(c.Raft) {
		return ""
	}
	return c.Raft
}
