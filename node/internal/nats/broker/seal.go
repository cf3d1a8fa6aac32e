package broker

import (
	"cmp"
	"errors"
	"net/url"

	"github.com/nats-io/nats-server/v2/server"
)

// listeners are the options that connect a server to other processes, with the ports that the
// system chose.
type listeners struct {
	routePort, websocketPort int
	routes                   []*url.URL
}

// Seal closes the embedded server's ports and routes, or with false reopens them. In-process
// connections reconnect. It does nothing if the server is already in that state, or NATS is
// external. After an error, the next call tries again.
//
// nats-server can neither close a listener nor stop redialing a route that it has learned by
// gossip, so Seal replaces the server.
func (b *Broker) Seal(sealed bool) error {
	b.reloadMu.Lock()
	defer b.reloadMu.Unlock()
	if b.Server() == nil || sealed == (b.sealed != nil) {
		return nil
	}
	b.stopServer()
	o := *b.running.(*server.Options)
	if sealed {
		b.sealed = &listeners{o.Cluster.Port, o.Websocket.Port, o.Routes}
		return b.replaceServer(o, nil)
	}
	if err := b.replaceServer(o, b.sealed); err != nil {
		b.stopServer()
		return errors.Join(err, b.replaceServer(o, nil))
	}
	b.sealed = nil
	return nil
}

// replaceServer starts a successor to the stopped server. With nil, it has no listeners.
func (b *Broker) replaceServer(o server.Options, l *listeners) error {
	o.DontListen = l == nil
	l = cmp.Or(l, &listeners{})
	o.Cluster.Port, o.Websocket.Port, o.Routes = l.routePort, l.websocketPort, l.routes
	auth := b.auth().successor()
	o.CustomClientAuthentication = auth
	slow := b.Server().NumSlowConsumersClients()
	return b.runServer(&o, auth, func() { b.disconnected.Add(slow) })
}
