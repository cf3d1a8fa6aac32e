package broker

import (
	"cmp"
	"net"
	"strconv"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
	"github.com/watchcast/watchcast/node/internal/nats/uplink"
)

// This file shows the embedded server's backlogs to an [uplink.Monitor], and to the node's status.

// maxPending is the server's own limit on a connection's backlog. Above three quarters of it,
// nats-server stalls publishers by 10 ms per 64 KiB. That is intended for routes, which must not
// lose messages; see ADR 21. The monitor disconnects clients long before.
const maxPending = 128 << 20

const slowClientMessage = "disconnected a slow client; it misses events until it reconnects"

// Limits returns the settings of the embedded server that concern backlogs.
func (b *Broker) Limits() uplink.Limits {
	e := &b.options.Embedded
	return uplink.Limits{MaxPayload: int64(e.MaxPayload), ClientWrite: cmp.Or(e.ClientWrite, clientWrite), RouteWrite: routeWrite}
}

// SetBacklogBudget implements [uplink.Server].
func (b *Broker) SetBacklogBudget(bytes int64) { b.backlogBudget.Store(bytes) }

// Traffic implements [uplink.Server].
func (b *Broker) Traffic() uplink.Traffic {
	const messageLine = 128 // generous for a message's protocol line, which nats-server does not count
	t := uplink.Traffic{Sent: b.groups().Sent(), Stalls: b.Server().NumStalledClients()}
	if all, err := b.Server().AccountStatz(nil); err == nil { // it is not known to fail
		for _, a := range all.Accounts {
			t.Sent += a.Sent.Bytes + a.Sent.Msgs*messageLine
			t.Received += a.Received.Bytes + a.Received.Msgs*messageLine
		}
	}
	return t
}

// isOwn reports whether a client is one of the node's two connections. Asking those for their IDs
// would block while they publish a burst.
func isOwn(b *Broker, c *server.ConnInfo) bool {
	return c.IP == "" && (c.Name == b.connName(publisherUser) || c.Name == b.connName(serviceUser))
}

func addressOf(c *server.ConnInfo) string { return net.JoinHostPort(c.IP, strconv.Itoa(c.Port)) }

// ListClients implements [uplink.Server].
func (b *Broker) ListClients() []uplink.Conn {
	all := listConnections(b, server.ConnzOptions{})
	clients := make([]uplink.Conn, len(all))
	for i, c := range all {
		clients[i] = uplink.Conn{ID: c.Cid, Pending: int64(c.Pending), Payloads: c.OutBytes, InProcess: c.IP == "", Own: isOwn(b, c)}
	}
	return clients
}

// DisconnectSlow disconnects a client, counts it, and logs it with more attributes.
func (b *Broker) DisconnectSlow(c uplink.Conn, logged ...any) {
	found := listConnections(b, server.ConnzOptions{CID: c.ID})
	if len(found) == 0 || b.Server().DisconnectClientByID(c.ID) != nil {
		return // the client has already left
	}
	b.disconnected.Add(1)
	who := []any{"client", found[0].Name, "address", addressOf(found[0]), "waiting_bytes", c.Pending}
	b.log.Warn(slowClientMessage, append(who, logged...)...)
}

// ClientSocket implements [uplink.Server]. It omits the TLS, whose Close would wait for the client.
func (b *Broker) ClientSocket(id uint64) net.Conn {
	return tcpsock.Under(unexported.ClientOf(natsServer(b).GetClient(id)).Conn())
}

// ListRoutes implements [uplink.Server].
func (b *Broker) ListRoutes() (listed []uplink.Conn) {
	for _, route := range unexported.Routes(natsServer(b)) {
		socket := tcpsock.Under(route.Conn())
		if pings, ok := route.Pings(); ok && socket != nil {
			listed = append(listed, uplink.Conn{Socket: socket, Pings: pings, ForgetPings: route.ForgetPings})
		}
	}
	return listed
}

// SlowClients returns how often the node or the server has disconnected a slow client. A client
// that the node disconnects may count twice, because the server also counts it if it cannot flush
// the backlog.
func (b *Broker) SlowClients() uint64 {
	if b.Server() == nil {
		return 0
	}
	return b.disconnected.Load() + b.groups().SlowClients() + b.Server().NumSlowConsumersClients()
}

// slowBytes is the backlog above which [Broker.Waiting] lists a client. A healthy client has less.
const slowBytes = 64 << 10

// Waiting is a client of the embedded server with a backlog.
type Waiting struct {
	Name    string `json:"name"` // name that the client gave itself
	Address string `json:"address"`
	Bytes   int    `json:"waiting_bytes"`
}

// Waiting returns up to n slow clients, largest backlog first. It locks every connection.
func (b *Broker) Waiting(n int) []Waiting {
	clients := []Waiting{}
	for _, c := range listConnections(b, server.ConnzOptions{Sort: server.ByPending}) {
		if len(clients) < n && c.Pending > slowBytes && !isOwn(b, c) {
			clients = append(clients, Waiting{c.Name, addressOf(c), c.Pending})
		}
	}
	return clients
}
