package node

import (
	"fmt"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// RaftTLS holds PEM files that encrypt the Raft traffic between the nodes with TLS 1.3. Both ends of a
// connection check the other's certificate. The files are reread for each connection, so a certificate can be
// replaced without a restart. If they cannot be read, the node logs that and keeps the previous ones.
//
// Anything with a client certificate from the CA counts as a node, so the CA should be used only for this
// cluster. A node's certificate must also include the host of its address in Peers, as a DNS name or IP
// address.
type RaftTLS struct {
	Cert string // certificate of this node, followed by its intermediate certificates
	Key  string // private key of the certificate
	CA   string // certificate of the CA, or several
}

func (f RaftTLS) on() bool { return f != RaftTLS{} }

// checkTLS refuses certificates that other nodes would not accept.
func (c *Config) checkTLS(wrong *problems) {
	if c.Certs != "" {
		if _, err := transport.SharedTLS(c.Certs, noSecrets, c.Logger); err != nil {
			wrong.add("%s: %w", errs.Field("Certs"), err)
		}
	}
	switch f := c.RaftTLS; {
	case !f.on():
	case f.Cert == "" || f.Key == "" || f.CA == "":
		wrong.add("%s: Cert is %q, Key is %q and CA is %q; set all three files or none", errs.Field("RaftTLS"), f.Cert, f.Key, f.CA)
	case c.Raft == "":
		wrong.add("%s needs %s, the address this node listens on for other nodes", errs.Field("RaftTLS"), errs.Field("Raft"))
	default:
		if _, err := transport.NewTLS(transport.TLSFiles(f), c.raftAdvertise(), c.Logger); err != nil {
			wrong.add("%s: %w", errs.Field("RaftTLS"), err)
		}
	}
}

// secured reports whether connections at Raft or Routes use certificates that all nodes share. These
// are the ones in Certs or, if other machines can reach the address, ones that all nodes derive from
// ClusterSecret. That is compatible with version 704ce69: it has no Certs, and refuses such an address.
func (c *Config) secured(field errs.Field) bool {
	if field == "Raft" && c.RaftTLS.on() || field == "Routes" && c.clients.SecuresRoutes() {
		return false
	}
	host, _, err := transport.SplitAddress(c.addressOf(field))
	return err == nil && (c.Certs != "" || !c.Insecure && !loopback(host))
}

func noSecrets() ([]string, error) { return nil, nil }

func (c *Config) addressOf(field errs.Field) string {
	return map[errs.Field]string{"Raft": c.Raft, "Routes": c.Routes}[field]
}

// secure sets up the encryption between the nodes and between their brokers.
func (n *Node) secure() (err error) {
	c := &n.config
	if c.RaftTLS.on() {
		if c.raftTLS, err = transport.NewTLS(transport.TLSFiles(c.RaftTLS), c.raftAdvertise(), n.log); err != nil {
			return errs.BadConfig("%s: %w", errs.Field("RaftTLS"), err)
		}
	}
	if err := c.blankSecret(); err != nil {
		n.log.Warn("other nodes may reject this one", "error", err)
	}
	if line := c.openRaftWarning(); line != "" {
		n.log.Warn(line)
	}
	if c.plainRaft() {
		if c.peerSecrets, err = transport.NewSecrets(c.secrets, n.log); err != nil {
			return errs.BadConfig("%s: %w", errs.Field("ClusterSecretFile"), err)
		}
	}
	raft, routes := c.secured("Raft"), c.secured("Routes")
	if !raft && !routes {
		return nil
	}
	secrets := c.secrets
	if c.Certs != "" && c.ClusterSecretFile == "" {
		secrets = noSecrets // with Certs, ClusterSecret is only the password for routes
	}
	shared, err := transport.SharedTLS(c.Certs, secrets, n.log)
	if err != nil {
		return fmt.Errorf("node: set up encryption between nodes: %w", err)
	}
	if raft {
		c.raftTLS = shared
	}
	if routes {
		c.routesTLS = shared.Brokers()
	}
	c.sharedTLS = shared
	return nil
}
