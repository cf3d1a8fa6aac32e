package transport

import (
	"context"
	"crypto/rand"
	"net"
	"net/http"
	"strconv"
	"sync"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// A follower relays its clients' requests to the leader, and each needs a connection while it is in
// flight. The leader divides its connections among the followers, and further requests wait at the
// follower; see ADR 22.
const (
	relayHeader     = "Watchcast-Relay"       // of a request: identifies the sender's pool of connections
	allowanceHeader = "Watchcast-Connections" // of a response: how many connections that pool may have
	reserveHeader   = "Watchcast-Reserved"    // of a health check's response: how many it may have even without an allowance
)

const (
	// MaxRelayed is the upper limit of [Budget.Relayed].
	MaxRelayed = 4 << 10

	maxDials = 32 // concurrent dials of a relay to one node, beyond its reserve
)

// relay is a follower's pool of connections for relayed requests. It is separate, so that health
// checks never need a new one.
type relay struct {
	id     string
	client *http.Client
	budget Budget // this node's, which stands in for the leader's until that responds

	mu    sync.Mutex
	gates map[string]*dialGate // by address
}

// waitingKey holds a context that ends when a request no longer needs its dial, which net/http
// would continue.
type waitingKey struct{}

func newRelay(base *http.Transport, c *Client, budget Budget) *relay {
	pool := base.Clone()
	r := &relay{id: rand.Text(), budget: budget, gates: make(map[string]*dialGate)}
	r.client = &http.Client{Transport: proofTransport{pool, c}}
	pool.MaxIdleConnsPerHost = MaxRelayed // a commit completes many writes together, whose clients send the next immediately
	pool.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		gate := r.gate(address)
		if waiting, ok := ctx.Value(waitingKey{}).(context.Context); !ok {
			gate.tryEnter(true)
		} else if err := gate.enter(waiting, c.running.Done()); err != nil {
			return nil, err
		}
		defer gate.update(func() { gate.dialing-- })
		conn, err := base.DialContext(ctx, network, address)
		if err != nil {
			gate.leave()
			return nil, err
		}
		return &gatedConn{conn, sync.OnceFunc(gate.leave)}, nil
	}
	return r
}

func (r *relay) gate(address string) *dialGate {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.gates[address] == nil {
		initial := r.budget.initial()
		r.gates[address] = &dialGate{initial: initial, allowance: initial, turn: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	}
	return r.gates[address]
}

// Relay sends a request about keys to the leader at this Raft address. Beyond the leader's
// allowance, it waits for a connection to become idle. An urgent request dials instead, so there
// must be only one at a time.
func (c *Client) Relay(r *http.Request, address string, urgent bool) (*http.Response, error) {
	if !urgent {
		waiting, done := context.WithCancel(r.Context())
		defer done()
		r = r.WithContext(context.WithValue(r.Context(), waitingKey{}, waiting))
	}
	r.Header.Set(relayHeader, c.relay.id)
	gate := c.relay.gate(address)
	resp, err := c.relay.client.Do(setAddress(r, address))
	if err != nil {
		return nil, err
	}
	if allowance, _ := strconv.Atoi(resp.Header.Get(allowanceHeader)); allowance > 0 {
		gate.update(func() { gate.allowance = allowance })
	}
	return resp, nil
}

// NoteReserve records what the node at this Raft address has announced in a response; see
// [Relayed.Announce].
func (c *Client) NoteReserve(address string, response http.Header) {
	reserve, _ := strconv.Atoi(response.Get(reserveHeader))
	gate := c.relay.gate(address)
	gate.update(func() { gate.reserve = reserve })
}

// dialGate limits a relay's dials and connections to one node.
type dialGate struct {
	initial int           // the allowance before the first response
	turn    chan struct{} // held by the first dial in the queue
	changed chan struct{} // wakes that dial

	mu                 sync.Mutex
	reserve, allowance int
	open, dialing      int // open includes dialing
}

// enter waits until a dial may start, and counts it.
func (g *dialGate) enter(ctx context.Context, closed <-chan struct{}) error {
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for ctx.Err() != nil || !g.tryEnter(false) {
		select {
		case <-g.changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-closed:
			return net.ErrClosed
		}
	}
	return nil
}

func (g *dialGate) tryEnter(urgent bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !urgent && g.open >= g.reserve && (g.open >= g.allowance || g.dialing >= maxDials) {
		return false
	}
	g.open++
	g.dialing++
	return true
}

// leave counts a closed connection. The allowance shrinks with the pool, because the leader gives
// the room to other followers.
func (g *dialGate) leave() {
	g.update(func() {
		g.open--
		g.allowance = min(g.allowance, g.open+g.initial)
	})
}

func (g *dialGate) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
	timing.Wake(g.changed)
}

// gatedConn is a connection that a [dialGate] counts.
type gatedConn struct {
	net.Conn
	leave func()
}

func (c *gatedConn) Close() error {
	defer c.leave()
	return c.Conn.Close()
}
