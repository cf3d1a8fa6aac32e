package broker

import (
	"context"
	"crypto/tls"
	"net/url"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/tcpsock"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// gossipTime is how long nats-server gets to establish a route on its own. It redials every second.
const gossipTime = 2 * time.Second

// AddRoutes makes the embedded server dial the other members' servers, whose route addresses are
// keyed by node ID. Gossip needs a third server that knows both ends, and there may be none if a
// member joined while this node was down.
//
// That takes a reload, which checks every client again, so AddRoutes skips the addresses that the
// server dials already, and waits to see whether a route is really missing. Like those in the
// options, an added address is dialed until the next start.
func (b *Broker) AddRoutes(ctx context.Context, members map[string]string) error {
	if b.Server() == nil || b.RoutesDisabled() || len(b.undialed(members)) == 0 || !timing.Sleep(ctx, gossipTime) {
		return nil
	}
	if missing := b.undialed(members); len(missing) > 0 {
		b.log.Info("dialing the NATS servers of members that this one has no route to", "addresses", missing)
		return b.dialRoutes(missing)
	}
	return nil
}

func (b *Broker) dialRoutes(addresses []string) error {
	b.reloadMu.Lock()
	defer b.reloadMu.Unlock()
	if b.sealed != nil {
		return nil
	}
	o := *b.running.(*server.Options)
	o.Routes = slices.Clone(o.Routes)
	for _, addr := range addresses {
		o.Routes = append(o.Routes, routeURL(&o, addr))
	}
	if o.TLSConfig != nil {
		defer b.cutHandshakes()()
	}
	if err := b.auth().reloadKeepingUsers(&o, b.options.Subjects); err != nil {
		return err
	}
	b.running = &o
	return nil
}

// undialed returns the addresses of the members that the server neither has a route to nor is
// configured to dial.
func (b *Broker) undialed(members map[string]string) (addresses []string) {
	routes := b.Routes()
	b.reloadMu.Lock()
	defer b.reloadMu.Unlock()
	if b.sealed != nil {
		return nil
	}
	dialed := b.running.(*server.Options).Routes
	for node, addr := range members {
		if addr != "" && routes[node] == 0 && !slices.ContainsFunc(dialed, func(u *url.URL) bool { return u.Host == addr }) {
			addresses = append(addresses, addr)
		}
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

// CloseRoutes closes the routes whose TLS connection is not trusted. The server that dialed one
// dials it again.
func (b *Broker) CloseRoutes(trusted func(tls.ConnectionState) bool) (closed int) {
	if b.Server() == nil {
		return 0
	}
	for _, route := range unexported.Routes(natsServer(b)) {
		state, socket := route.TLS(), tcpsock.Under(route.Conn())
		if state != nil && socket != nil && !trusted(*state) {
			socket.Close()
			closed++
		}
	}
	return closed
}
