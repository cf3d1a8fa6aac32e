package node

import (
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"os"
	"time"

	"github.com/watchcast/watchcast/internal/textfile"
	"github.com/watchcast/watchcast/node/internal/backups"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Check returns everything that is wrong with the configuration on this host, as one-line errors. Besides
// what [Start] rejects with [ErrConfig], it reports addresses that this host does not have, an unusable
// backup directory, a data directory that is unusable or belongs to another node, expired certificates, and
// leading or trailing whitespace in ClusterSecret. It starts and changes nothing. It ignores ports in use,
// because the node may be running.
func (c Config) Check() []error {
	c.defaults()
	wrong := c.problems()
	for _, a := range c.listens() {
		host, _, err := transport.SplitAddress(a.value)
		if err != nil {
			continue // problems has reported it
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
		if err != nil {
			wrong.note(errs.Listen(a.field, a.value, err))
			continue
		}
		l.Close()
	}
	c.checkExpiry(&wrong)
	wrong.note(c.blankSecret())
	if !c.InMemory {
		wrong.note(datadir.Check(c.DataDir, c.ID))
	}
	if _, err := os.Stat((&datadir.Dir{Path: c.DataDir}).Identity()); c.FromBackup != "" && (c.InMemory || errors.Is(err, fs.ErrNotExist)) {
		wrong.note(c.canBeginFrom())
	}
	if c.BackupDir != "" {
		if err := datadir.CheckExisting(c.BackupDir); err != nil {
			wrong.add("%s: %w", errs.Field("BackupDir"), backups.DirError(c.BackupDir, err))
		}
	}
	for i, err := range wrong {
		wrong[i] = configError(err)
	}
	return wrong
}

// Warnings returns one line for each setting that is valid but grants more access than it appears to, such as a deny
// rule in NATSConfig that another permission bypasses. [Start] logs the same warnings. Invalid settings are left to
// [Config.Check].
func (c Config) Warnings() (lines []string) {
	c.defaults()
	c.problems() // reads NATSConfig
	for _, line := range c.clients.Warnings(c.Subjects) {
		lines = append(lines, c.NATSConfig+": "+line)
	}
	if line := c.openRaftWarning(); line != "" {
		lines = append(lines, line)
	}
	return lines
}

// checkExpiry reports expired certificates that clients would refuse. Start itself refuses expired
// certificates for other nodes.
func (c *Config) checkExpiry(wrong *problems) {
	shown := map[errs.Field][]tls.Certificate{"NATSConfig": c.clients.Certificates()}
	if c.HTTPTLS != (HTTPTLS{}) {
		if cert, err := textfile.KeyPair(c.HTTPTLS.Cert, c.HTTPTLS.Key); err == nil {
			shown["HTTPTLS"] = []tls.Certificate{cert}
		}
	}
	now := time.Now()
	for field, certs := range shown {
		for _, cert := range certs {
			if leaf := cert.Leaf; leaf != nil && (now.Before(leaf.NotBefore) || now.After(leaf.NotAfter)) {
				wrong.add("%s: the certificate of %s is valid only from %s to %s; replace it",
					field, leaf.Subject, leaf.NotBefore.Format(time.DateTime), leaf.NotAfter.Format(time.DateTime))
			}
		}
	}
}
