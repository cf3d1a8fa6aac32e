package broker

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// Limits for bytes that wait in the embedded broker until a connection takes them.
//
// Above three quarters of maxPending nats-server delays publishers, by 10 ms for each 64 KiB. This is
// meant for routes, which must not lose messages. With NoFastProducerStall instead, nats-server would
// drop messages for a slow route and keep it open. The node at its other end would then report that it
// has all events, and its subscribers would not learn of the loss.
//
// Clients are disconnected long before that. A delayed publisher delays all other clients, while a
// client that is disconnected knows that it may have missed something. A client is disconnected at once
// if more than maxClientPending waits for it. It is also disconnected if more than slowPending waits
// for slowTime; a healthy client takes a burst, or a large reply, in less. See limits.
const (
	maxPending       = 128 << 20
	maxClientPending = 32 << 20
	slowPending      = 16 << 20
	slowTime         = time.Second

	// slowPeriod is the time between two checks while a client is slow. Each check locks every connection,
	// so checks take at most 1/slowShare of the time. If a publisher was delayed, the next check comes after
	// slowPeriod.
	slowPeriod = 50 * time.Millisecond
	slowShare  = 100

	// calmPeriod is the time between two looks at the number of sent bytes while no client is slow. A burst
	// that begins in between delays a publisher only if it is faster than 400 MB a second.
	calmPeriod = 200 * time.Millisecond

	// messageLine is the usual length of the line before a message, which nats-server does not count.
	messageLine = 128
)

// limits returns above how many waiting bytes a client is slow, and above how many it is disconnected
// at once. longest is the length of the longest message. It is added because nats-server counts a
// message that the client is just receiving.
func limits(longest int) (late, most int) {
	return max(slowPending, longest+slowPending/2), max(maxClientPending, longest+slowPending)
}

// nextCheckAfter returns how long after the start of a check the next one may start. took and before
// are how long the last two checks took. The shorter one counts: a check may have to wait for a lock or
// a processor, and that must not leave slow clients alone for 100 times as long.
func nextCheckAfter(took, before time.Duration) time.Duration { return slowShare * min(took, before) }

// disconnectSlow disconnects slow clients of the embedded broker until ctx ends. It spares the node's own
// connections: the bytes that wait for those came from clients.
func (b *Broker) disconnectSlow(ctx context.Context) {
	period := calmPeriod
	since := make(map[uint64]time.Time) // when a client was first seen to be slow, by id
	var stalls int64
	var next time.Time
	var took time.Duration // duration of the last check
	var waiting, sent int  // at the last check: the bytes for the client that lacked most, and all bytes sent so far
	late, most := limits(b.options.Embedded.MaxPayload)
	for lifecycle.Tick(ctx, period) {
		began, before, now := time.Now(), stalls, b.sent()
		stalls = b.Server.NumStalledClients()
		if stalls == before && (began.Before(next) || now >= sent && waiting+now-sent <= late) {
			continue
		}
		slow := clientsWith(b, 0)
		if waiting, sent = 0, now; len(slow) > 0 {
			waiting = slow[0].Pending
		}
		if period = calmPeriod; waiting > late {
			period = slowPeriod
		}
		slow = slices.DeleteFunc(slow, func(c *server.ConnInfo) bool { return c.Pending <= late })
		maps.DeleteFunc(since, func(id uint64, _ time.Time) bool {
			return !slices.ContainsFunc(slow, func(c *server.ConnInfo) bool { return c.Cid == id })
		})
		for _, c := range slow {
			if since[c.Cid].IsZero() {
				since[c.Cid] = began
			}
			if c.Pending <= most && began.Sub(since[c.Cid]) < slowTime {
				continue
			}
			if err := b.Server.DisconnectClientByID(c.Cid); err != nil {
				continue // the client is gone already
			}
			b.disconnected.Add(1)
			b.log.Warn("disconnected a slow client; it misses events until it reconnects",
				"client", c.Name, "address", net.JoinHostPort(c.IP, strconv.Itoa(c.Port)), "waiting_bytes", c.Pending)
		}
		last := took
		took = time.Since(began)
		next = began.Add(nextCheckAfter(took, last))
	}
}

// sent returns about how many bytes the broker has sent to all connections. More cannot wait for one of them.
func (b *Broker) sent() (bytes int) {
	all, err := b.Server.AccountStatz(nil)
	if err != nil {
		return 0 // no error is known
	}
	for _, a := range all.Accounts {
		bytes += int(a.Sent.Bytes + a.Sent.Msgs*messageLine)
	}
	return bytes
}

// clientsWith returns the clients for which more than this many bytes wait, at most 64. The first one lacks most.
func clientsWith(b *Broker, waiting int) (slow []*server.ConnInfo) {
	all, err := natsServer(b).Connz(&server.ConnzOptions{Sort: server.ByPending, Limit: 64})
	if err != nil {
		return nil // only if this nats-server cannot sort by pending bytes, which would fail the tests
	}
	own := b.ownConnections()
	for _, c := range all.Conns {
		if c.Pending > waiting && !slices.Contains(own, c.Cid) {
			slow = append(slow, c)
		}
	}
	return slow
}

// SlowClients returns how often the node or the broker disconnected a slow client. A client that the
// node disconnects may count twice: the broker counts it, too, if it cannot write the rest to it.
func (b *Broker) SlowClients() uint64 {
	if b.Server == nil {
		return 0
	}
	return b.disconnected.Load() + b.Server.NumSlowConsumersClients()
}

// slowBytes is how many bytes may wait for a client before [Broker.Waiting] lists it. A healthy
// client has less.
const slowBytes = 64 << 10

// Waiting is a client of the embedded broker that is slow to take its messages.
type Waiting struct {
	Name    string `json:"name"` // name that the client gave itself
	Address string `json:"address"`
	Bytes   int    `json:"waiting_bytes"`
}

// Waiting returns up to n slow clients, those with the most waiting bytes first. It locks every
// connection.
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
