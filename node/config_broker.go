package node

import (
	"cmp"
	"log/slog"
	"net"

	"github.com/watchcast/watchcast/node/internal/broker"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// NATSLogin holds the node's credentials for [Config.NATSURL], if the URL contains none. Set one of the two
// files. It is reread for each connection.
type NATSLogin struct {
	Creds string // file with a user's JWT and its seed, as nsc writes it
	NKey  string // file with the seed of a user's NKey
}

// NATSTLS holds PEM files for connections to [Config.NATSURL]. They are reread for each connection.
type NATSTLS struct {
	Cert string // the node's client certificate, if the servers require one
	Key  string // private key of the certificate
	CA   string // CA of the servers' certificates; empty for the system's roots
}

// brokerOptions returns the options for package broker.
func (c *Config) brokerOptions(log *slog.Logger, failed func(error)) broker.Options {
	return broker.Options{
		ID:       c.ID,
		Subjects: c.Subjects,
		Embedded: broker.Embedded{
			Listen:          c.NATS,
			Routes:          c.Routes,
			RoutesAdvertise: cmp.Or(c.tuning.RoutesAdvertise, dialableRoutes(c.Routes)),
			JoinRoutes:      c.JoinRoutes,
			Secrets:         c.secrets,
			RoutesTLS:       c.routesTLS,
			MaxPayload:      c.MaxPayload,
			MaxClients:      c.shares.clients,
			File:            c.clients,
			RoutePing:       c.tuning.RoutePing,
		},
		External: c.external(),
		Logger:   log,
		Failed:   failed,
	}
}

// dialableRoutes returns the address in Routes if other nodes can dial it, otherwise "". Without it brokers tell each
// other the address from which this one has connected, which may be another one of the machine.
func dialableRoutes(routes string) string {
	if _, port, err := net.SplitHostPort(routes); err != nil || port == "0" || !transport.Dialable(routes) {
		return ""
	}
	return routes
}

func (c *Config) external() broker.External {
	return broker.External{
		URL:            c.NATSURL,
		Login:          broker.Login(c.NATSLogin),
		TLS:            broker.TLS(c.NATSTLS),
		PublisherURL:   c.NATSPublisherURL,
		PublisherLogin: broker.Login(c.NATSPublisherLogin),
	}
}

func (c *Config) checkBroker(wrong *problems) {
	if c.MaxPayload < 64<<10 || c.MaxPayload > 64<<20 {
		wrong.add("%s is %d; use %d to %d bytes", errs.Field("MaxPayload"), c.MaxPayload, 64<<10, 64<<20)
	}
	if c.NATSURL != "" && (c.NATS != "" || c.NATSConfig != "" || c.Routes != "" || len(c.JoinRoutes) > 0) {
		wrong.add("%s selects external NATS; omit %s, %s, %s and %s, which apply only to the embedded NATS server", errs.Field("NATSURL"), errs.Field("NATS"), errs.Field("NATSConfig"), errs.Field("Routes"), errs.Field("JoinRoutes"))
	}
	external := c.external()
	wrong.note(external.Check())
	if c.NATSConfig != "" {
		var err error
		c.clients, err = broker.ReadConfig(c.NATSConfig, c.Subjects)
		wrong.note(err)
		if c.clients.SecuresRoutes() && c.Routes == "" {
			wrong.add("%s sets cluster.tls, which needs %s, the address on which this node's NATS server listens for routes", errs.Field("NATSConfig"), errs.Field("Routes"))
		}
	}
	if len(c.JoinRoutes) > 0 && c.Routes == "" {
		wrong.add("%s need %s, the address on which this node's NATS server listens for routes", errs.Field("JoinRoutes"), errs.Field("Routes"))
	}
}
