package broker

import (
	"cmp"
	"math"
	"net"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	ownConns = 2 // the node's own connections to the embedded server
	// evictBatch is how many clients are disconnected together to make room. If it were only one, a
	// new client might take the free slot first.
	evictBatch = 16
)

// InProcessConn opens one of the node's own connections; nats.go calls it on each reconnect.
// nats-server cannot reserve connection slots, and the node cannot serve without its connections,
// so if the server is full, some clients are disconnected first.
func (b *Broker) InProcessConn() (net.Conn, error) {
	if clients := b.Server().NumClients(); clients >= b.options.Embedded.MaxClients+ownConns {
		b.disconnectNewest(clients)
	}
	return b.Server().InProcessConn()
}

// disconnectNewest disconnects the newest clients.
func (b *Broker) disconnectNewest(clients int) {
	last := listConnections(b, server.ConnzOptions{Offset: max(0, clients-evictBatch), Limit: evictBatch})
	for _, c := range last {
		if c.IP != "" { // the node's own connections have no address
			_ = b.Server().DisconnectClientByID(c.Cid) // an error means that the client has already left
		}
	}
	b.log.Warn("disconnected clients because the NATS server is at its connection limit and the node needs a connection", "clients", len(last))
}

// Clients returns the number of clients of the embedded server, and the limit.
func (b *Broker) Clients() (connected, limit int) {
	if b.Server() == nil {
		return 0, 0
	}
	return max(0, b.Server().NumClients()-ownConns), b.options.Embedded.MaxClients
}

// DisconnectSubscribers disconnects the embedded server's clients that subscribe to events and
// connected before the given time. Reconnecting tells them that they may have missed events.
func (b *Broker) DisconnectSubscribers(before time.Time) {
	events, bundles := b.options.Subjects.Events(">"), b.options.Subjects.AllBundles()
	count := disconnect(b, func(c *server.ConnInfo) bool {
		return c.Start.Before(before) && slices.ContainsFunc(c.Subs, func(subject string) bool {
			return server.SubjectsCollide(subject, events) || server.SubjectsCollide(subject, bundles)
		})
	})
	if count > 0 {
		b.log.Info("disconnected clients that had connected before this node received all events", "clients", count)
	}
}

// DisconnectClients disconnects the embedded server's clients, and returns how many there were. It
// spares in-process clients, which have no other server to go to.
func (b *Broker) DisconnectClients() int {
	return disconnect(b, func(c *server.ConnInfo) bool { return c.Port != 0 })
}

// disconnect disconnects the embedded server's clients that meet a condition, and returns how many
// there were.
func disconnect(b *Broker, condition func(*server.ConnInfo) bool) (count int) {
	for _, c := range listConnections(b, server.ConnzOptions{Subscriptions: true}) {
		if condition(c) && !isOwn(b, c) && b.Server().DisconnectClientByID(c.Cid) == nil {
			count++
		}
	}
	return count
}

// listConnections returns the embedded server's connections, by default all and ordered by ID. It
// locks each of them.
func listConnections(b *Broker, o server.ConnzOptions) []*server.ConnInfo {
	if b.Server() == nil {
		return nil
	}
	if o.CID == 0 {
		b.groups().Count()
	}
	o.Limit = cmp.Or(o.Limit, math.MaxInt32)
	z, _ := natsServer(b).Connz(&o) // fails only for invalid options
	return z.Conns
}
