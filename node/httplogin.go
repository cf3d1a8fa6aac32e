package node

import (
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/internal/admin/localtoken"
	"github.com/watchcast/watchcast/internal/base/workdir"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/httpapi"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

func (c *Config) checkHTTP(found *problems) {
	if c.HTTPTLS != (HTTPTLS{}) {
		found.note(c.httpTLS().Check())
		if c.HTTP == Off {
			found.add("%s applies to %s, which is disabled; set an address, or omit it", errs.Field("HTTPTLS"), errs.Field("HTTP"))
		}
	}
	if c.HTTPPprof && c.HTTP == Off {
		found.add("%s applies to %s, which is disabled; set an address, or omit it", errs.Field("HTTPPprof"), errs.Field("HTTP"))
	}
	for _, origin := range c.HTTPOrigins {
		if err := httpapi.CheckOrigin(origin); err != nil {
			found.add("%s: %w", errs.Field("HTTPOrigins"), err)
		}
	}
	for _, host := range c.HTTPHosts {
		if err := httpapi.CheckHost(host); err != nil {
			found.add("%s: %w", errs.Field("HTTPHosts"), err)
		}
	}
	if c.HTTPUsersOnly && !c.clients.HTTPUsers(c.Subjects).Any() {
		file := errs.Field("NATSConfig")
		if c.NATSURL != "" {
			file = "HTTPUsersFile"
		}
		found.add("%s needs users with passwords; list them in the %s file", errs.Field("HTTPUsersOnly"), file)
	}
	if _, err := os.Stat(filepath.Dir(c.WriteLog)); c.WriteLog != "" && err != nil {
		found.add("%s: %w", errs.Field("WriteLog"), err)
	}
	if _, err := c.httpToken(); err != nil {
		found.add("%s: %w", errs.Field("HTTPTokenFile"), err)
	}
}

// ReadHTTPToken returns the first token in a file like [Config.HTTPTokenFile]. A client can send it
// to a node that uses the same file. The error says what is wrong with the file.
func ReadHTTPToken(file string) (string, error) {
	return httpapi.ReadToken(file)
}

// httpTLS returns the TLS files for HTTP, including the CA whose client certificates replace a
// token.
func (c *Config) httpTLS() httpapi.TLS {
	files := httpapi.TLS{Cert: c.HTTPTLS.Cert, Key: c.HTTPTLS.Key}
	if c.Certs == "" {
		return files
	}
	cert, key, ca := certs.Files(c.Certs)
	if c.HTTPTLS == (HTTPTLS{}) {
		files.Cert, files.Key = cert, key
	}
	files.CA = ca
	return files
}

// privateHTTP reports whether the options for HTTP itself require a login.
func (c *Config) privateHTTP() bool {
	return c.HTTPUsersOnly || c.HTTPTokenFile != "" || c.Certs != "" && !loopbackOnly(c.HTTP)
}

// hasLogins reports whether any client has to authenticate, over NATS or HTTP. It needs the users
// that checkUsers reads.
func (c *Config) hasLogins() bool {
	external := c.external()
	return c.privateHTTP() || c.clients.NeedsLogin() || external.HasLogin()
}

// needsLogin returns a function that reports whether HTTP requests need a login now.
func (n *Node) needsLogin() func() bool {
	configured := n.config.hasLogins()
	return func() bool {
		// A reload can add the first users. While the node starts, n.broker may not exist yet.
		return configured || n.startup.String() == "" && n.broker.HasUsers()
	}
}

// closesHTTP reports whether HTTP needs a login only because NATS does, and did not when the node
// last ran.
func (c *Config) closesHTTP() bool {
	dir := datadir.Dir{Path: c.DataDir}
	return c.HTTP != Off && c.hasLogins() && !c.privateHTTP() && c.hasStarted() && dir.Access() != datadir.UsersOnly
}

// localTokenFile returns where the node stores the token for commands on its host, or "" if it
// has none. If the options for HTTP require a login, commands use that one.
func (c *Config) localTokenFile() string {
	if c.InMemory || c.privateHTTP() || !c.hasLogins() && c.NATSConfig == "" {
		return ""
	}
	return workdir.Anchor(filepath.Join(c.DataDir, localtoken.Name))
}

// httpToken returns the token that this node sends to other nodes, or "".
func (c *Config) httpToken() (string, error) {
	if c.HTTPTokenFile == "" {
		return "", nil
	}
	return ReadHTTPToken(c.HTTPTokenFile)
}
