package broker

import (
	"errors"
	"slices"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// allowNonTLS is nats-server's setting that admits clients without TLS.
const allowNonTLS = "allow_non_tls"

// clientPorts is a set of the server's listeners for clients.
type clientPorts struct{ nats, websocket bool }

// ProtectPasswords returns an error if passwords would reach a public listener in clear text, and the
// file does not allow that. Reloads are then held to the same rule. It is for nodes with certificates,
// whose operators expect encryption. Turning TLS on instead would lock out running clients.
//
// Call it before [Start], with the listeners that other hosts can reach. c may be nil.
func (c *Config) ProtectPasswords(nats, websocket bool) error {
	if c == nil {
		return nil
	}
	c.exposed = clientPorts{nats, websocket}
	return c.checkClearText(c.exposed, c)
}

// checkClearText checks the passwords in c against listeners with the TLS of the file served.
func (c *Config) checkClearText(exposed clientPorts, served *Config) error {
	const certs, file = errs.Field("Certs"), errs.Field("NATSConfig")
	switch {
	case !c.hasPasswords():
	case exposed.nats && served.blocks[clientsBlock] == nil && !c.clearText.nats:
		return errs.BadConfig(`%s does not encrypt %s, so clients on other hosts would send their passwords in clear text; in the %s file, add tls { cert_file: "...", key_file: "..." } with a certificate such as the node's own, or set allow_non_tls: true`,
			certs, errs.Field("NATS"), file)
	case exposed.websocket && c.Websocket() != "" && served.blocks[websocketBlock] == nil && !c.clearText.websocket:
		return errs.BadConfig(`%s does not encrypt the websocket, so clients on other hosts would send their passwords in clear text; under websocket in the %s file, add tls { cert_file: "...", key_file: "..." } with a certificate such as the node's own, or set no_tls: true`,
			certs, file)
	}
	return nil
}

// hasPasswords reports whether a login can reveal a secret. An NKey only signs a challenge.
func (c *Config) hasPasswords() bool {
	return slices.ContainsFunc(natsOptions(c).Users, func(u *server.User) bool { return u.Password != "" })
}

// checkClearText rejects a file with which the node would not start again, and first passwords that
// the running listeners would not protect.
func (f *reloader) checkClearText(next *Config) error {
	if err := next.checkClearText(f.started.exposed, next); err != nil {
		return err
	}
	if !f.seen.hasPasswords() && next.checkClearText(f.started.exposed, f.started) != nil {
		return errors.New("it adds the first passwords together with tls, which takes effect only after a restart; restart the node")
	}
	return nil
}
