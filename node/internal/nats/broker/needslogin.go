package broker

import (
	"crypto/tls"
	"strings"
)

// NeedsLogin reports whether the file makes clients authenticate, as users or with certificates.
func (c *Config) NeedsLogin() bool {
	if c == nil {
		return false
	}
	verifies := func(t *tls.Config) bool { return t != nil && t.ClientAuth == tls.RequireAndVerifyClientCert }
	o := natsOptions(c)
	return c.HasUsers() || verifies(o.TLSConfig) || verifies(o.Websocket.TLSConfig)
}

// HasLogin reports whether the node authenticates to external NATS, whose other clients then
// presumably have to as well.
func (e *External) HasLogin() bool {
	return strings.Contains(e.URL+e.PublisherURL, "@") || e.Login.on() || e.PublisherLogin.on() || e.TLS.Cert != ""
}
