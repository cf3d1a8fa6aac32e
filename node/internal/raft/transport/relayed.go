package transport

import (
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// Budget holds the connection limits of a Raft port.
type Budget struct {
	Strangers int // HTTP connections, and those that have not authenticated as a node
	Reserved  int // further strangers, which the followers may open without an allowance; see [Relayed.Announce]
	Relayed   int // further connections for relayed requests that use TLS or prove the secret
}

// MaxStrangers returns the limit of [Port.Strangers].
func (b Budget) MaxStrangers() int { return b.Strangers + b.Reserved }

// shared returns how many of Strangers may carry relayed requests. The rest are for members that
// connect.
func (b Budget) shared() int { return b.Strangers * 3 / 4 }

// initial returns how many connections a follower may open at a node that has told it nothing. Four
// followers can do so simultaneously.
func (b Budget) initial() int { return max(1, min(b.shared()/4, (b.MaxStrangers()+b.Relayed)/24)) }

// Relayed divides a leader's connections among the followers that call [Client.Relay], so that
// their clients never fill the port.
type Relayed struct {
	port    *Port
	secrets *Secrets
	budget  Budget
	members func() int // including this node

	mu     sync.Mutex
	conns  map[net.Conn]*relayedConn
	pools  map[string]*relayPool // by relayHeader
	exempt int                   // connections that count toward Budget.Relayed
	swept  time.Time
}

type relayPool struct {
	conns   int
	granted int // how many it may have before its next request arrives
}

type relayedConn struct {
	pool   string // "" once it is about to be closed
	exempt bool
	idle   time.Time // since when; zero during a request
}

// NewRelayed returns a Relayed for the requests that arrive at port. members returns the size of
// the cluster.
func NewRelayed(port *Port, secrets *Secrets, budget Budget, members func() int) *Relayed {
	return &Relayed{
		port: port, secrets: secrets, budget: budget, members: members,
		conns: make(map[net.Conn]*relayedConn), pools: make(map[string]*relayPool),
	}
}

// Announce adds a follower's reserve to the response to a health check, for [Client.NoteReserve].
// An allowance would come too late for a burst, and would not come at all while the follower's
// first requests wait for a disk.
func (l *Relayed) Announce(response http.Header) {
	response.Set(reserveHeader, strconv.Itoa(l.reserve()))
}

// reserve returns how many connections each follower may open at any time.
func (l *Relayed) reserve() int {
	if followers := l.members() - 1; followers > 0 {
		return l.budget.Reserved / followers
	}
	return 0 // a node that has not joined yet does not know how many will ask
}

// unclaimed returns how much of their reserves the other followers have left, including those
// without a pool.
func (l *Relayed) unclaimed(own *relayPool) int {
	reserve := l.reserve()
	left := l.budget.Reserved - reserve
	for _, p := range l.pools {
		if p != own {
			left -= min(p.conns, reserve)
		}
	}
	return max(0, left)
}

// Handler adds the sender's allowance to each response, and closes its connections beyond a fair
// share. It must be behind [Secrets.Guard], in a server with [WithConn] and [Relayed.ConnState].
func (l *Relayed) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if pool := r.Header.Get(relayHeader); pool != "" {
			for _, conn := range l.unused(pool) {
				conn.Close()
			}
			proven := l.port.tls != nil || l.secrets.required()
			allowance, keep := l.admit(r.Context().Value(connKey{}).(*peekedConn), pool, proven)
			w.Header().Set(allowanceHeader, strconv.Itoa(allowance))
			if !keep {
				w.Header().Set("Connection", "close")
			}
		}
		next.ServeHTTP(w, r)
	})
}

// unusedAfter is longer than a round trip, for which even a busy connection looks idle to the
// leader.
const unusedAfter = 400 * time.Millisecond

// unused returns the idle connections of other pools, if the port is crowded. A follower that was
// about to use one retries.
func (l *Relayed) unused(pool string) (conns []net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.port.Strangers.Count() <= l.budget.MaxStrangers()/2 || time.Since(l.swept) < unusedAfter/4 {
		return nil
	}
	l.swept = time.Now()
	for conn, c := range l.conns {
		if c.pool != pool && !c.idle.IsZero() && l.swept.Sub(c.idle) > unusedAfter {
			l.leavePool(c)
			conns = append(conns, conn)
		}
	}
	return conns
}

func (l *Relayed) admit(conn *peekedConn, pool string, proven bool) (allowance int, keep bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.conns[conn]
	if c == nil {
		c = &relayedConn{pool: pool}
		l.conns[conn] = c
		if l.pools[pool] == nil {
			l.pools[pool] = new(relayPool)
		}
		l.pools[pool].conns++
	}
	own := l.pools[c.pool]
	reserved := l.budget.Reserved - l.unclaimed(own) // the part that is in use, or that this pool may use
	capacity := l.budget.shared() + reserved
	if proven {
		capacity += l.budget.Relayed
		if !c.exempt && l.exempt < l.budget.Relayed {
			c.exempt = true
			l.exempt++
			conn.leaveLimit()
		}
	}
	fair := l.fairShare(own, capacity)
	if own == nil || own.conns > fair {
		l.leavePool(c)
		return fair, false
	}
	own.granted = min(fair, own.conns+l.growth(own, reserved))
	return min(fair, max(own.granted, l.budget.initial())), true
}

// fairShare divides capacity equally, except that a pool may also use what smaller ones leave.
func (l *Relayed) fairShare(own *relayPool, capacity int) int {
	left, large := capacity, 1
	for _, p := range l.pools {
		switch {
		case p == own:
		case p.conns < capacity/len(l.pools):
			left -= p.conns
		default:
			large++
		}
	}
	return max(1, left/large)
}

// growth returns how many connections a pool may add. They are strangers at first, so it gets half
// of the room that no other pool was granted. That room is a little larger than [Budget.shared], so
// that one pool can grow before another has shrunk.
func (l *Relayed) growth(own *relayPool, reserved int) int {
	room := l.budget.Strangers*13/16 + reserved - l.port.Strangers.Count()
	for _, p := range l.pools {
		if p != own {
			room -= max(0, p.granted-p.conns)
		}
	}
	return max(0, min(3*own.conns, (room+1)/2))
}

func (l *Relayed) leavePool(c *relayedConn) {
	if p := l.pools[c.pool]; p != nil {
		p.granted--
		p.conns--
		if p.conns == 0 {
			delete(l.pools, c.pool)
		}
	}
	c.pool = ""
}

// ConnState is the ConnState of the HTTP server.
func (l *Relayed) ConnState(conn net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch c := l.conns[conn]; {
	case c == nil:
	case state == http.StateActive:
		c.idle = time.Time{}
	case state == http.StateIdle:
		c.idle = time.Now()
	default:
		delete(l.conns, conn)
		l.leavePool(c)
		if c.exempt {
			l.exempt--
		}
	}
}
