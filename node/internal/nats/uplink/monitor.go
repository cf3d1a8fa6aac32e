// Package uplink watches the data that waits to leave a node. A [Monitor] keeps one row per
// connection, samples the rows in one loop, and applies these decisions, which do no I/O:
//
//   - which NATS clients to disconnect, because their backlogs are too large (backlogs.go, ADR 21);
//   - which NATS clients and routes get more time, because their backlogs keep moving (the same);
//   - how far to slow down clients, so that data for other nodes goes first (throttle.go, ADR 58).
//
// Only the first has an effect on systems other than Linux.
package uplink

import (
	"context"
	"math"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

const (
	// The loop runs every period for alertTime after a large Raft message or a peer's backlog, and
	// while a client is slow. Otherwise it shares the wake-ups of the node's other periodic work. A
	// burst that starts between two of those stalls a publisher only if it exceeds 400 MB/s.
	period     = 50 * time.Millisecond
	alertTime  = time.Second
	idlePeriod = 200 * time.Millisecond

	// Sampling a client takes a few microseconds, so the pauses grow with their number. The measured
	// duration would not do, because a sample waits for the fan-out that it must react to.
	perThrottled = 20 * time.Microsecond
	perListed    = 200 * time.Microsecond

	// fillRate is about the fastest that the server can copy messages into backlogs, in bytes per
	// millisecond. The loop runs before they can have used up their budget at that rate, but at most
	// once per minPause.
	fillRate = 4 << 20
	minPause = 5 * time.Millisecond

	// fullTime is for how long the link counts as full after clients were slowed down.
	fullTime = 5 * time.Second

	// fitsSocket is what a socket's buffer takes without blocking.
	fitsSocket = 16 << 10
)

// Conn is a connection as its owner lists it. Sizes are bytes.
type Conn struct {
	Socket net.Conn // without TLS; a NATS client's comes from [Server.ClientSocket]

	// A NATS client:
	ID        uint64
	Pending   int64 // its backlog, which shrinks only when a whole flush ends
	Payloads  int64 // of all messages that were ever added to it
	InProcess bool
	Own       bool // one of the node's connections, whose backlog comes from clients

	// A route:
	Pings       int    // unanswered
	ForgetPings func() // counts all but one of them as answered
}

// Traffic is what a NATS server has handled since its start. A message counts as received once, and
// as sent once per subscriber.
type Traffic struct {
	Sent, Received int64 // approximate bytes
	Stalls         int64 // how often a publisher had to wait for a backlog
}

// Server is the embedded NATS server.
type Server interface {
	Traffic() Traffic
	ListClients() []Conn // locks every connection
	ListRoutes() []Conn
	ClientSocket(id uint64) net.Conn // nil if the client has none, or has left
	DisconnectSlow(c Conn, logged ...any)
	SetBacklogBudget(bytes int64)
}

// Options configures a [Monitor].
type Options struct {
	Server     Server // nil with external NATS
	Limits     Limits
	HTTP       func() []net.Conn // lists the sockets of the HTTP clients
	Budget     func() int64      // bytes for all NATS clients' backlogs together; nil if they have no limit
	RenewBytes int64             // without a Budget, only the smallest backlogs up to this sum get more time
}

// Cluster connects a [Monitor] to the other nodes.
type Cluster struct {
	Sockets  func() []net.Conn // lists the connections to them, apart from routes
	Busy     <-chan struct{}   // signals that a large message has passed between two nodes, so a fan-out may follow
	IsLeader func() bool
}

// Monitor applies the package's decisions to a node's connections.
type Monitor struct {
	o           Options
	cluster     atomic.Pointer[Cluster]
	throttled   atomic.Int64              // nanoseconds during which any client was limited
	throttledAt atomic.Pointer[time.Time] // the latest sample that found one limited

	// Tests replace these with a model of a link.
	read      func(net.Conn) tcpsock.State
	limitRate func(r *row, bytesPerSecond float64)

	// Used only by Run.
	clients, peers table
	census         census
	budget         int64 // the latest of Options.Budget
	throttle       throttle
	yielding       bool      // the throttle has sampled the clients at its last step
	reviewAt       time.Time // when to review the clients' progress; zero while none can have a backlog
	received       int64     // by the server, when that last called for a review
	sampled        time.Time // when the peers were last sampled
	alertUntil     time.Time
}

// table holds a row for each open connection.
type table []*row

// row is what the monitor knows about a connection.
type row struct {
	Conn
	backlog  backlog
	progress progress
	route    routeState

	tcp     tcpsock.State // at the throttle's last sample
	limited bool          // its rate
	lift    func()        // ends the limit on its backoff; nil if there is none
}

// update returns the rows of the listed connections, and lifts the limits of all others. A client
// that is being disconnected is no longer listed, but still gets its backlog.
func (t table) update(listed []Conn) table {
	known := make(map[key]*row, len(t))
	for _, r := range t {
		known[r.key()] = r
	}
	rows := make(table, len(listed))
	for i, c := range listed {
		r := known[c.key()]
		delete(known, c.key())
		if r == nil {
			r = new(row)
		} else {
			c.Socket = r.Socket
		}
		r.Conn, rows[i] = c, r
	}
	for _, r := range known {
		r.limitRate(tcpsock.Unlimited)
		r.limitBackoff(false)
	}
	return rows
}

// key identifies a connection by one of its fields.
type key struct {
	id     uint64
	socket net.Conn
}

func (c Conn) key() key {
	if c.ID != 0 {
		return key{id: c.ID}
	}
	return key{socket: c.Socket}
}

func conns(sockets []net.Conn) (all []Conn) {
	for _, socket := range sockets {
		all = append(all, Conn{Socket: socket})
	}
	return all
}

func (r *row) limitRate(bytesPerSecond float64) {
	if limited := bytesPerSecond != tcpsock.Unlimited; limited || r.limited {
		r.limited = limited
		tcpsock.LimitRate(r.Socket, bytesPerSecond)
	}
}

func (r *row) limitBackoff(limited bool) {
	if limited && r.lift == nil {
		r.lift = tcpsock.LimitBackoff(r.Socket, maxBackoff)
	} else if !limited && r.lift != nil {
		r.lift()
		r.lift = nil
	}
}

// renewDeadline gives the flush in progress more time.
//
// WORKAROUND(nats-io/nats-server): remove when its write deadline limits the time without progress,
// instead of a whole flush. TestWriteDeadlineIsTheSockets pins that this works.
func (r *row) renewDeadline(until time.Time) {
	if r.Socket != nil {
		_ = r.Socket.SetWriteDeadline(until) // an error means that the connection is closed
	}
}

// New returns a monitor that [Monitor.Run] starts.
func New(o Options) *Monitor {
	return &Monitor{o: o, budget: math.MaxInt64, read: tcpsock.StateOf, limitRate: (*row).limitRate}
}

// Join makes the monitor protect the connections to other nodes. Any goroutine may call it.
func (m *Monitor) Join(c Cluster) { m.cluster.Store(&c) }

// Throttled returns for how long clients have been slowed down in total. Any goroutine may call it.
func (m *Monitor) Throttled() time.Duration { return time.Duration(m.throttled.Load()) }

// LinkIsFull reports whether a route has a backlog now, or clients were slowed down recently.
// Neither is enough alone: a burst builds a backlog between two samples, and a turn drains it just
// before the next burst. Any goroutine may call it.
func (m *Monitor) LinkIsFull() bool {
	if at := m.throttledAt.Load(); at != nil && time.Since(*at) < fullTime {
		return true
	}
	return m.o.Server != nil && slices.ContainsFunc(m.o.Server.ListRoutes(), func(route Conn) bool { return m.read(route.Socket).Waiting })
}

// Run samples the connections until ctx is done, and then lifts all limits. Wherever it gives no
// more time, as during a stop, the NATS server's own deadlines expire.
func (m *Monitor) Run(ctx context.Context) {
	defer func() { m.clients.update(nil) }()
	for {
		now, cluster := time.Now(), m.cluster.Load()
		pause := timing.UntilTick(idlePeriod)
		if m.o.Server != nil {
			pause = min(pause, m.checkBacklogs(now))
		}
		var busy <-chan struct{}
		if cluster != nil && tcpsock.Supported {
			pause = min(pause, m.checkPeers(now, cluster))
			if now.After(m.alertUntil) {
				busy = cluster.Busy
			}
		}
		if !m.reviewAt.IsZero() && now.After(m.reviewAt) {
			m.review(now, cluster != nil)
		}
		select {
		case <-ctx.Done():
			return
		case <-busy:
			m.alert(time.Now())
		case <-time.After(pause):
		}
	}
}

// alert prepares for a full link.
func (m *Monitor) alert(now time.Time) {
	m.alertUntil = now.Add(alertTime)
	m.planReview(now)
}

func (m *Monitor) planReview(now time.Time) {
	if m.reviewAt.IsZero() {
		m.reviewAt = now.Add(m.o.Limits.reviewPeriod() - period/2) // so that it falls on a tick
	}
}

// checkBacklogs lists the clients if one may have to be disconnected, and returns the longest pause
// before the next check.
func (m *Monitor) checkBacklogs(now time.Time) time.Duration {
	if m.o.Budget != nil {
		m.budget = m.o.Budget()
		m.o.Server.SetBacklogBudget(m.budget)
	}
	traffic := m.o.Server.Traffic()
	if traffic.Received < m.received || traffic.Received-m.received > fitsSocket {
		m.received = traffic.Received
		m.planReview(now)
	}
	if m.census.isOutdated(now, traffic, m.o.Limits, m.budget) {
		m.listClients(now, 0)
	}
	return max(time.Since(now)/4, m.census.pause(traffic, m.o.Limits, m.budget))
}

// listClients updates the clients' rows unless they are at most maxAge old, and disconnects those
// whose backlogs are too large.
func (m *Monitor) listClients(now time.Time, maxAge time.Duration) {
	if now.Sub(m.census.at) <= maxAge {
		return
	}
	listed, s := conns(m.o.HTTP()), m.o.Server
	m.census = census{at: now}
	if s != nil {
		m.census.Traffic = s.Traffic()
		listed = append(listed, s.ListClients()...)
	}
	m.clients = m.clients.update(listed)
	for _, r := range m.clients {
		if r.Socket == nil && !r.InProcess {
			r.Socket = s.ClientSocket(r.ID)
		}
		r.backlog = r.backlog.next(r.Conn, m.o.Limits, now)
		m.census.add(r.Conn)
	}
	slow, excess := toDisconnect(m.clients, m.o.Limits, m.budget, now)
	for _, r := range slow {
		s.DisconnectSlow(r.Conn)
	}
	for _, r := range excess {
		s.DisconnectSlow(r.Conn, "reason", "all backlogs together exceed their share of the memory limit", "limit_bytes", m.budget)
		if r.Socket != nil {
			r.Socket.Close() // or the server would keep the backlog for up to two write deadlines
		}
		m.census.sum -= r.Pending
	}
}

// review gives more time to the NATS clients that deserve it, smallest backlog first. In a cluster,
// it also hurries the clients whose retransmissions are being lost.
func (m *Monitor) review(now time.Time, inCluster bool) {
	m.listClients(now, 0)
	crowded, room := isCrowded(m.clients), m.o.RenewBytes
	m.reviewAt = time.Time{}
	slices.SortFunc(m.clients, byPending)
	for _, r := range m.clients {
		var tcp tcpsock.State
		if r.Pending > 0 || inCluster {
			tcp = m.read(r.Socket)
		}
		var renew bool
		r.progress, renew = r.progress.next(r.Pending, tcp, crowded)
		if room -= r.Pending; renew && (room >= 0 || m.o.Budget != nil) {
			r.renewDeadline(now.Add(m.o.Limits.ClientWrite + m.o.Limits.reviewPeriod()/2)) // so that it expires between two reviews
		}
		r.limitBackoff(inCluster && r.progress.isStraggling())
		if r.Pending > 0 || r.lift != nil || tcp.Waiting && tcp.Backoff == 0 {
			m.planReview(now)
		}
	}
}

// checkPeers keeps the routes open that are merely busy, and adjusts the clients' limits. It returns
// the longest pause before the next check.
func (m *Monitor) checkPeers(now time.Time, cluster *Cluster) time.Duration {
	elapsed, pause := now.Sub(m.sampled), period
	if m.peers.waits() {
		pause = max(period, time.Duration(len(m.clients))*perThrottled)
	}
	if elapsed < pause {
		return pause - elapsed
	}
	listed := conns(cluster.Sockets())
	if m.o.Server != nil {
		listed = append(listed, m.o.Server.ListRoutes()...)
	}
	m.sampled, m.peers = now, m.peers.update(listed)
	peers := m.peers.sample(elapsed, m.read)
	for _, r := range m.peers {
		if r.ForgetPings != nil {
			m.checkRoute(r, now, cluster.IsLeader())
		}
	}
	if m.peers.waits() {
		m.alert(now)
		m.listClients(now, alertTime)
	}
	m.limitClients(now, elapsed, peers)
	if now.After(m.alertUntil) {
		return idlePeriod
	}
	return pause
}

// limitClients applies the throttle's decisions.
func (m *Monitor) limitClients(now time.Time, elapsed time.Duration, peers flows) {
	t, wasInTurn := &m.throttle, m.throttle.inTurn
	if wasInTurn {
		m.throttled.Add(int64(elapsed))
		m.throttledAt.Store(new(now))
	}
	yielding, wasYielding := t.observe(now, elapsed, peers, m.peers.waits()), m.yielding
	if m.yielding = yielding; yielding {
		clients := m.clients.sample(elapsed, m.read)
		if share := t.share(now, peers, clients); t.inTurn {
			for _, r := range clients.stuck {
				m.limitRate(r, max(leastRate(r.tcp), share/float64(len(clients.stuck))))
			}
		}
	}
	if wasInTurn && !t.inTurn || wasYielding && !yielding {
		for _, r := range m.clients {
			r.tcp = tcpsock.State{} // a rate needs two samples in a row
			m.limitRate(r, tcpsock.Unlimited)
		}
	}
}

func (m *Monitor) checkRoute(r *row, now time.Time, leader bool) {
	if r.route.idle.IsZero() {
		tcpsock.ResendSooner(r.Socket)
	}
	var forget, renew bool
	if r.route, forget, renew = r.route.next(now, r.Pings, r.tcp, tcpsock.Unread(r.Socket), tcpsock.Queued(r.Socket), leader); forget {
		r.ForgetPings()
	}
	if renew {
		r.renewDeadline(now.Add(m.o.Limits.RouteWrite))
	}
}
