package node

import (
	"slices"

	"github.com/watchcast/watchcast/internal/certs"
	"github.com/watchcast/watchcast/internal/logging"
)

// secretFiles returns the files that hold nothing but secrets or a private key.
func (c *Config) secretFiles() []string {
	files := []string{
		c.ClusterSecretFile, c.HTTPTokenFile, c.HTTPTLS.Key, c.RaftTLS.Key, c.NATSTLS.Key,
		c.NATSLogin.Creds, c.NATSLogin.NKey, c.NATSPublisherLogin.Creds, c.NATSPublisherLogin.NKey,
	}
	if c.Certs != "" {
		_, key, _ := certs.Files(c.Certs)
		files = append(files, key)
	}
	slices.Sort(files) // two settings may have the same file
	return slices.DeleteFunc(slices.Compact(files), func(file string) bool { return file == "" })
}

// warnSecretFiles logs the secret files that other users of this machine can read or change.
func (n *Node) warnSecretFiles() {
	log := logging.Unlimited(n.log) // there may be several
	for _, file := range n.config.secretFiles() {
		if mode := saferMode(file); mode != "" {
			log.Warn("other users on this host can read or change a secret file; run chmod "+mode+" on it", "file", file)
		}
	}
}
