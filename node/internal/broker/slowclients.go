package broker

import (
	"context"
	"maps"
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// Limits on the bytes that the embedded server buffers for a connection.
//
// Above three quarters of maxPending, nats-server stalls publishers by 10 ms per 64 KiB. That is
// intended for routes, which must not lose messages. With NoFastProducerStall, nats-server would
// instead drop messages for a slow route and keep it open. The node at the other end would then
// report that it has every event, and its subscribers would never learn of the loss.
//
// Clients are disconnected long before that, because a stalled publisher delays every other client,
// whereas a disconnected client knows that it may have missed something. A client is disconnected
// immediately if its backlog exceeds maxClientPending, or if it exceeds slowPending for slowTime. A
// healthy client drains a burst or a large reply faster than that. See limits.
const (
	maxPending       = 128 << 20
	maxClientPending = 32 << 20
	slowPending      = 16 << 20
	slowTime         = time.Second

	// slowPeriod is the interval between checks while a client is slow. Each check locks every
	// connection, so checks are limited to 1/slowShare of the time. If a publisher was stalled, the
	// next check follows after slowPeriod regardless.
	slowPeriod = 50 * time.Millisecond
	slowShare  = 100

	// calmPeriod is how often the number of sent bytes is sampled while no client is slow. A burst
	// that starts between two samples stalls a publisher only if it exceeds 400 MB/s.
	calmPeriod = 200 * time.Millisecond

	// messageLine is the typical length of a message's protocol line, which nats-server does not
	// count.
	messageLine = 128
)

const slowClientMessage = "disconnected a slow client; it misses events until it reconnects"

// limits returns the backlog above which a client counts as slow, and the backlog above which it is
// disconnected immediately. Both allow for the largest message, because nats-server also counts a
// message that the client is still receiving.
func limits(maxPayload int) (soft, hard int) {
	return max(slowPending, maxPayload+slowPending/2), max(maxClientPending, maxPayload+slowPending)
}

// nextCheckAfter returns the minimum time from the start of one check to the start of the next.
// took and before are the durations of the last two checks. The shorter one counts, because a check
// may have waited for a lock or for the CPU, and that must not leave slow clients unchecked for 100
// times as long.
func nextCheckAfter(took, before time.Duration) time.Duration { return slowShare * min(took, before) }

// disconnectSlow disconnects the embedded server's slow clients until ctx is done. It spares the
// node's own connections, whose backlog comes from clients.
func (b *Broker) disconnectSlow(ctx context.Context) {
	period := calmPeriod
	since := make(map[uint64]time.Time) // when each client was first seen to be slow, by ID
	var stalls int64
	var next time.Time
	var took time.Duration // duration of the last check
	var waiting, sent int  // at the last check: the largest backlog, and the total bytes sent
	soft, hard := limits(b.options.Embedded.MaxPayload)
	for lifecycle.Tick(ctx, period) {
		began, before, now := time.Now(), stalls, b.sent()
		stalls = b.Server.NumStalledClients()
		if stalls == before && (began.Before(next) || now >= sent && waiting+now-sent <= soft) {
			continue
		}
		slow := clientsWith(b, 0)
		waiting, sent = 0, now
		if len(slow) > 0 {
			waiting = slow[0].Pending
		}
		period = calmPeriod
		if waiting > soft {
			period = slowPeriod
		}
		slow = slices.DeleteFunc(slow, func(c *server.ConnInfo) bool { return c.Pending <= soft })
		maps.DeleteFunc(since, func(id uint64, _ time.Time) bool {
			return !slices.ContainsFunc(slow, func(c *server.ConnInfo) bool { return c.Cid == id })
		})
		for _, c := range slow {
			if since[c.Cid].IsZero() {
				since[c.Cid] = began
			}
			if c.Pending <= hard && began.Sub(since[c.Cid]) < slowTime {
				continue
			}
			disconnectSlowClient(b, c)
		}
		last := took
		took = time.Since(began)
		next = began.Add(nextCheckAfter(took, last))
	}
}

// disconnectSlowClient disconnects a client, counts it, and logs it with more attributes.
func disconnectSlowClient(b *Broker, c *server.ConnInfo, more ...any) {
	if err := b.Server.DisconnectClientByID(c.Cid); err != nil {
		return // the client has already left
	}
	b.disconnected.Add(1)
	who := []any{"client", c.Name, "address", net.JoinHostPort(c.IP, strconv.Itoa(c.Port)), "waiting_bytes", c.Pending}
	b.log.Warn(slowClientMessage, append(who, more...)...)
}

// sent estimates the total bytes that the server has sent. No connection's backlog can grow faster
// than this total.
func (b *Broker) sent() (bytes int) {
	bytes, _ = b.traffic()
	return bytes
}

// traffic estimates the total bytes that the server has sent and received. A message counts as
// received once, and as sent once per subscriber.
func (b *Broker) traffic() (sent, received int) {
	all, err := b.Server.AccountStatz(nil)
	if err != nil {
		return 0, 0 // AccountStatz is not known to fail
	}
	for _, a := range all.Accounts {
		sent += int(a.Sent.Bytes + a.Sent.Msgs*messageLine)
		received += int(a.Received.Bytes + a.Received.Msgs*messageLine)
	}
	return sent, received
}

// allClients returns the server's clients without its routes, largest backlog first. It locks every
// connection.
func allClients(b *Broker) []*server.ConnInfo {
	all, err := natsServer(b).Connz(&server.ConnzOptions{Sort: server.ByPending, Limit: math.MaxInt32})
	if err != nil {
		return nil // only if this nats-server cannot sort by pending bytes, which would fail the tests
	}
	return all.Conns
}

// clientsWith returns up to 64 clients whose backlog exceeds the given number of bytes, largest
// first.
func clientsWith(b *Broker, waiting int) (slow []*server.ConnInfo) {
	own := b.ownConnections()
	for _, c := range allClients(b) {
		if len(slow) < 64 && c.Pending > waiting && !slices.Contains(own, c.Cid) {
			slow = append(slow, c)
		}
	}
	return slow
}

// SlowClients returns how often the node or the server has disconnected a slow client. A client
// that the node disconnects may count twice, because the server also counts it if it cannot flush
// the backlog.
func (b *Broker) SlowClients() uint64 {
	if b.Server == nil {
		return 0
	}
	return b.disconnected.Load() + b.Server.NumSlowConsumersClients()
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
	if b.Server == nil {
		return clients
	}
	for _, c := range clientsWith(b, slowBytes) {
		if len(clients) < n {
			clients = append(clients, Waiting{c.Name, net.JoinHostPort(c.IP, strconv.Itoa(c.Port)), c.Pending})
		}
	}
	return clients
}
