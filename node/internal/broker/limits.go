package broker

import (
	"net"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	ownConns = 2 // the node's own connections to its embedded broker
	// clientsForRoom is how many clients are disconnected at once to make room. With only one gone, a
	// new client might take its place.
	clientsForRoom = 16
)

// InProcessConn opens one of the node's own connections; nats.go calls it for each reconnect.
// nats-server has no reserved places, and without its connections the node cannot serve requests. So if
// the broker is full, clients are disconnected first.
func (b *Broker) InProcessConn() (net.Conn, error) {
	if clients := b.Server.NumClients(); clients >= b.options.Embedded.MaxClients+ownConns {
		b.disconnectNewest(clients)
	}
	return b.Server.InProcessConn()
}

// disconnectNewest disconnects the newest clients.
func (b *Broker) disconnectNewest(clients int) {
	last, err := natsServer(b).Connz(&server.ConnzOptions{Sort: server.ByCid, Offset: max(0, clients-clientsForRoom), Limit: clientsForRoom})
	if err != nil {
		return // only if this nats-server cannot sort by Cid, which would fail the tests
	}
	for _, c := range last.Conns {
		if c.IP != "" { // the node's own connections have no address
			_ = b.Server.DisconnectClientByID(c.Cid) // an error means that the client is gone already
		}
	}
	b.log.Warn("disconnected clients because the NATS server is at its connection limit and the node needs a connection", "clients", len(last.Conns))
}

// Clients returns the number of clients that the embedded broker has, and the limit.
func (b *Broker) Clients() (connected, limit int) {
	if b.Server == nil {
		return 0, 0
	}
	return max(0, b.Server.NumClients()-ownConns), b.options.Embedded.MaxClients
}
