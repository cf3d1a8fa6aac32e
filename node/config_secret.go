package node

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/reload"
	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// secureSecret is the least length of a ClusterSecret for connections that other machines can reach.
// Anyone who connects there can afterwards try to guess the secret offline.
const secureSecret = 16

// plainSecret is the least length of a ClusterSecret that is only the password between brokers.
const plainSecret = 8

// maxSecrets is the largest number of secrets in ClusterSecretFile. More are probably another file.
const maxSecrets = 4

func (c *Config) hasSecret() bool { return c.ClusterSecret != "" || c.ClusterSecretFile != "" }

// secrets returns the cluster secrets. It reads ClusterSecretFile each time.
func (c *Config) secrets() (all []string, err error) {
	if c.ClusterSecretFile == "" {
		if c.ClusterSecret != "" {
			all = append(all, c.ClusterSecret)
		}
		return all, nil
	}
	least := plainSecret
	if c.secured("Raft") || c.secured("Routes") {
		least = secureSecret
	}
	text, err := textfile.Read(c.ClusterSecretFile)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		secret := strings.TrimSpace(line)
		if secret == "" || strings.HasPrefix(secret, "#") { // a comment, which others could guess
			continue
		}
		if len(secret) < least {
			return nil, fmt.Errorf("secret %d in %s is %d bytes; use at least %d", len(all)+1, c.ClusterSecretFile, len(secret), least)
		}
		all = append(all, secret)
	}
	if len(all) > maxSecrets || len(all) == 0 && c.Certs == "" {
		return nil, fmt.Errorf("%s contains %d secrets; list 1 to %d, one per line", c.ClusterSecretFile, len(all), maxSecrets)
	}
	return all, nil
}

// checkSecret refuses a secret that is too short, or has no use.
func (c *Config) checkSecret(wrong *problems) {
	if c.ClusterSecretFile != "" {
		if _, err := c.secrets(); err != nil {
			wrong.add("%s: %w", errs.Field("ClusterSecretFile"), err)
		}
		if c.ClusterSecret != "" {
			wrong.add("%s and %s are mutually exclusive; put the secret in the file and omit the other option", errs.Field("ClusterSecret"), errs.Field("ClusterSecretFile"))
		}
		return
	}
	for _, field := range []errs.Field{"Raft", "Routes"} {
		if c.Certs == "" && c.secured(field) && len(c.ClusterSecret) < secureSecret {
			wrong.add("%s is %q, which other hosts can reach, and %s is %d bytes; use the same secret of at least %d bytes on every node, use %s, or set %s",
				field, c.addressOf(field), errs.Field("ClusterSecret"), len(c.ClusterSecret), secureSecret, errs.Field("Certs"), errs.Field("Insecure"))
			return
		}
	}
	switch {
	case c.ClusterSecret == "" && (c.Insecure || c.Certs != ""):
	case c.Routes != "" && len(c.ClusterSecret) < plainSecret:
		wrong.add("%s is %d bytes; NATS servers that form routes need the same secret of at least %d bytes", errs.Field("ClusterSecret"), len(c.ClusterSecret), plainSecret)
	case c.Routes == "" && c.Raft == "" && c.ClusterSecret != "" && c.Join == "":
		wrong.add("%s applies to connections between nodes, and this node has none; set %s, the address this node listens on for other nodes, or omit it", errs.Field("ClusterSecret"), errs.Field("Raft"))
	}
}

// plainRaft reports whether the node listens for other nodes without TLS.
func (c *Config) plainRaft() bool { return c.Raft != "" && !c.RaftTLS.on() && !c.secured("Raft") }

// openRaftWarning returns a warning if HTTP requires a login that the Raft address bypasses, otherwise "". Without TLS
// that address serves peers that prove no secret; see [transport.Secrets].
func (c *Config) openRaftWarning() string {
	if !c.plainRaft() || !c.privateHTTP() {
		return ""
	}
	return fmt.Sprintf("the Raft address %s has no TLS, so any process that reaches it can read and write keys without authenticating; use certificates (--certs) to prevent that", c.Raft)
}

// blankSecret reports white space at an end of ClusterSecret. It is part of the secret, because nodes of
// older versions do not remove it. Usually it is the end of a line in the file that the secret is from.
func (c *Config) blankSecret() error {
	if strings.TrimSpace(c.ClusterSecret) == c.ClusterSecret {
		return nil
	}
	return errs.BadConfig("%s has leading or trailing whitespace, which is part of the secret, so a node without it is rejected; remove it on every node, or keep it on every node", errs.Field("ClusterSecret"))
}

// followSecrets logs changes of ClusterSecretFile, so that the operator sees when each node has them. It also
// prepares the certificates for new secrets. Otherwise the next connection would wait for them, which takes a
// quarter of a second or more, and may be needed to replace a leader.
func (n *Node) followSecrets(ctx context.Context) {
	known, _ := n.config.secrets()
	for lifecycle.Pause(ctx, reload.Period); ctx.Err() == nil; lifecycle.Pause(ctx, reload.Period) {
		now, err := n.config.secrets()
		if err != nil {
			n.log.Error("cannot use the new cluster secrets; keeping the previous ones", "error", err)
			continue
		}
		if slices.Equal(now, known) {
			continue
		}
		known = now
		if n.config.sharedTLS != nil {
			n.config.sharedTLS.Reload()
		}
		n.log.Info("reloaded the cluster secrets", "file", n.config.ClusterSecretFile, "secrets", len(now))
	}
}
