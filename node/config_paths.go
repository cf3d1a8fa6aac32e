package node

import "github.com/watchcast/watchcast/internal/base/workdir"

// paths returns the fields that name a file or a directory.
func (c *Config) paths() []*string {
	return []*string{
		&c.DataDir, &c.BackupDir, &c.FromBackup, &c.WriteLog,
		&c.NATSConfig, &c.NATSTLS.Cert, &c.NATSTLS.Key, &c.NATSTLS.CA,
		&c.NATSLogin.Creds, &c.NATSLogin.NKey, &c.NATSPublisherLogin.Creds, &c.NATSPublisherLogin.NKey,
		&c.ClusterSecretFile, &c.Certs, &c.RaftTLS.Cert, &c.RaftTLS.Key, &c.RaftTLS.CA, &c.JoinCA,
		&c.HTTPTLS.Cert, &c.HTTPTLS.Key, &c.HTTPTokenFile, &c.HTTPUsersFile,
	}
}

// anchorPaths makes the paths absolute, because an application may change its working directory
// while the node runs. It follows [Config.check], whose errors must see a path as it was written to
// recognize a secret in its place.
func (c *Config) anchorPaths() error {
	if c.ownsProcess {
		return nil
	}
	users := c.NATSConfig + c.HTTPUsersFile
	for _, path := range c.paths() {
		*path = workdir.Anchor(*path)
	}
	if users == c.NATSConfig+c.HTTPUsersFile {
		return nil
	}
	if found := c.problems(); len(found) > 0 { // reads the users again, because they remember their file
		return found[0]
	}
	return nil
}
