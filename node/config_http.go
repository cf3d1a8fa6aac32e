package node

import (
	"os"
	"path/filepath"

	"github.com/watchcast/watchcast/internal/certs"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/httpapi"
)

// HTTPTLS holds PEM files for HTTP. The node reloads them while it runs, at most once per second, so a
// certificate can be replaced without a restart. If they cannot be read, the node logs that and keeps the
// previous ones.
type HTTPTLS struct {
	Cert string // certificate, followed by its intermediate certificates
	Key  string // private key of the certificate
}

// ReadHTTPToken returns the first token in a file like [Config.HTTPTokenFile]. A client can send it to a node
// that uses the same file. The error says what is wrong with the file.
func ReadHTTPToken(file string) (string, error) {
	return httpapi.ReadToken(file)
}

func (c *Config) checkHTTP(wrong *problems) {
	if c.HTTPTLS != (HTTPTLS{}) {
		wrong.note(c.httpTLS().Check())
		if c.HTTP == Off {
			wrong.add("%s applies to %s, which is disabled; set an address, or omit it", errs.Field("HTTPTLS"), errs.Field("HTTP"))
		}
	}
	for _, origin := range c.HTTPOrigins {
		if err := httpapi.CheckOrigin(origin); err != nil {
			wrong.add("%s: %w", errs.Field("HTTPOrigins"), err)
		}
	}
	if c.HTTPUsersOnly && !c.clients.HTTPUsers(c.Subjects).Any() {
		wrong.add("%s needs users with passwords; list them in the %s file", errs.Field("HTTPUsersOnly"), errs.Field("NATSConfig"))
	}
	if _, err := os.Stat(filepath.Dir(c.WriteLog)); err != nil {
		wrong.add("%s: %w", errs.Field("WriteLog"), err)
	}
	if _, err := c.httpToken(); err != nil {
		wrong.add("%s: %w", errs.Field("HTTPTokenFile"), err)
	}
}

// httpTLS returns the files for TLS over HTTP, with the CA of clients that need no token.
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

// privateHTTP reports whether HTTP clients need a token, a certificate or a user.
func (c *Config) privateHTTP() bool {
	return c.HTTPUsersOnly || c.HTTPTokenFile != "" || c.Certs != "" && !loopbackOnly(c.HTTP)
}

// httpToken returns the token that this node sends to other nodes, or "".
func (c *Config) httpToken() (string, error) {
	if c.HTTPTokenFile == "" {
		return "", nil
	}
	return ReadHTTPToken(c.HTTPTokenFile)
}
