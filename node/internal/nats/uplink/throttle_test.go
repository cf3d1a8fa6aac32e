package uplink

import (
	"cmp"
	"math"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

const linkRate, clientCount, window = 10e6, 50, 3000

// flow is a connection of a [link].
type flow struct {
	net.Conn
	backlog, sent float64
	own, paced    float64 // the limits of its own path and of the throttle, or 0
	frozen        bool
}

func (f *flow) limit() float64 { return min(cmp.Or(f.own, math.Inf(1)), cmp.Or(f.paced, math.Inf(1))) }

// link shares its rate evenly among the flows that have a backlog.
type link struct {
	peer    *flow
	clients []*flow
	monitor *Monitor
	now     time.Time
}

func only(conns ...net.Conn) func() []net.Conn {
	return func() []net.Conn { return slices.Clone(conns) }
}

func newLink(peer flow, client flow) *link {
	l := &link{peer: &peer, now: time.Now()}
	for range clientCount {
		l.clients = append(l.clients, new(client))
	}
	clients := func() (all []net.Conn) {
		for _, c := range l.clients {
			all = append(all, c)
		}
		return all
	}
	read := func(conn net.Conn) tcpsock.State {
		f := conn.(*flow)
		return tcpsock.State{Acknowledged: int64(f.sent), Window: window, Waiting: f.backlog > 0 && !f.frozen}
	}
	l.monitor = New(Options{HTTP: clients})
	l.monitor.read = read
	l.monitor.limitRate = func(r *row, rate float64) { r.Socket.(*flow).paced = rate }
	return l
}

// run returns the bytes that a client has received.
func (l *link) run(d time.Duration) float64 {
	for range d / period {
		flows := slices.DeleteFunc(append([]*flow{l.peer}, l.clients...), func(f *flow) bool { return f.backlog == 0 || f.frozen })
		slices.SortFunc(flows, func(a, b *flow) int { return cmp.Compare(a.limit(), b.limit()) })
		left := linkRate * period.Seconds()
		for i, f := range flows {
			n := min(f.backlog, f.limit()*period.Seconds(), left/float64(len(flows)-i))
			f.backlog, f.sent, left = f.backlog-n, f.sent+n, left-n
		}
		l.now = l.now.Add(period)
		l.monitor.checkPeers(l.now, &Cluster{Sockets: only(l.peer)})
	}
	return l.clients[0].sent
}

func TestClientsYieldUntilThePeerHasDrained(t *testing.T) {
	l := newLink(flow{backlog: 1e6}, flow{backlog: 1e6})
	if l.run(400 * time.Millisecond); l.peer.backlog > 0 || l.clients[0].paced != tcpsock.Unlimited {
		t.Errorf("%.0f bytes wait for the peer, and a client's limit is %.0f; want neither", l.peer.backlog, l.clients[0].paced)
	}
}

func TestBusyPeerLeavesClientsAShare(t *testing.T) {
	l := newLink(flow{backlog: 1e9}, flow{backlog: 1e9})
	const total = 60 * linkRate
	if share := l.run(time.Minute) * clientCount / total; share < leastShare || l.peer.sent < total*2/3 {
		t.Errorf("the clients got %.2f of the link, and the peer %.2f", share, l.peer.sent/total)
	}
}

func TestWrongGuessesCostLittle(t *testing.T) {
	for name, c := range map[string]struct {
		peer, client flow
		cost         float64
	}{
		"frozen peer":          {flow{backlog: 1e9, frozen: true}, flow{backlog: 1e9}, 0},
		"clients take little":  {flow{backlog: 1e9}, flow{backlog: 1e9, own: 50e3}, 0},
		"peer on narrow link":  {flow{backlog: 1e9, own: 100e3}, flow{backlog: 1e9}, 0.045},
		"all on narrow links":  {flow{backlog: 1e9, own: 1e6}, flow{backlog: 1e9, own: 100e3}, 0.13},
		"peer that is cut off": {flow{backlog: 1e9, own: 1e-9}, flow{backlog: 1e9}, 0.045},
	} {
		without := newLink(c.peer, c.client)
		without.monitor.limitRate = func(*row, float64) {}
		if cost := 1 - newLink(c.peer, c.client).run(time.Minute)/without.run(time.Minute); cost > c.cost {
			t.Errorf("%s: the clients lost %.2f of their rate; want at most %.2f", name, cost, c.cost)
		}
	}
}

// TestRestEndsIfThePeerSlowsDown: the peer has all that it needs until the clients start, so it is
// no faster during the turn. In an overload, it needs only a small share of the link.
func TestRestEndsIfThePeerSlowsDown(t *testing.T) {
	for _, share := range []float64{0.45, 0.15} {
		l := newLink(flow{backlog: 1e9, own: share * linkRate}, flow{backlog: 1e9, own: (1 - share) * linkRate / clientCount})
		l.run(3 * period)
		for _, c := range l.clients {
			c.own = 0
		}
		l.run(turn + period)
		if !l.now.Before(l.monitor.throttle.restUntil) {
			t.Fatal("the turn was not followed by a rest")
		}
		before := l.peer.sent
		l.run(rest)
		if got := (l.peer.sent - before) / linkRate / rest.Seconds(); got < share*2/3 {
			t.Errorf("the peer needs %.2f of the link, and got %.2f after the turn", share, got)
		}
	}
}

// TestPausesDoNotLowerTheNextLimit: the clients' sockets are still pausing when the peer's next
// backlog starts another turn.
func TestPausesDoNotLowerTheNextLimit(t *testing.T) {
	l := newLink(flow{backlog: 1e9, own: 10e3}, flow{backlog: 1e9})
	l.run(turn / 2)
	before := l.clients[0].paced
	l.peer.backlog = 0
	l.run(period)
	for _, c := range l.clients {
		c.own = linkRate / clientCount / 10
	}
	l.peer.backlog = 1e9
	if l.run(2 * period); l.clients[0].paced < before/2 {
		t.Errorf("a client's limit fell from %.0f to %.0f", before, l.clients[0].paced)
	}
}

// TestLowEstimateIsCorrected: the clients stall during the measurement that starts a turn, and
// their acknowledgements arrive just after it.
func TestLowEstimateIsCorrected(t *testing.T) {
	const share = linkRate / clientCount
	l := newLink(flow{backlog: 1e9, own: 10e3}, flow{backlog: 1e9, own: share / 10})
	l.run(2 * period)
	for _, c := range l.clients {
		c.own, c.sent = 0, c.sent+share*period.Seconds()
	}
	if l.run(2 * period); l.clients[0].paced < share/2 {
		t.Errorf("a client's limit is %.0f; want at least half of its share, %.0f", l.clients[0].paced, share)
	}
}

// TestLargeCrowdYields: each client's share of the link is already below safeRate.
func TestLargeCrowdYields(t *testing.T) {
	l := newLink(flow{backlog: 2e6}, flow{backlog: 1e6})
	for float64(len(l.clients)) < 2*linkRate/safeRate {
		l.clients = append(l.clients, &flow{backlog: 1e6})
	}
	if l.run(600 * time.Millisecond); l.peer.backlog > 0 {
		t.Errorf("%.0f bytes still wait for the peer", l.peer.backlog)
	}
	l.peer.backlog = 1e9
	if l.run(turn / 2); l.clients[0].paced != window/maxPause.Seconds() {
		t.Errorf("a client's limit is %.0f; want its window of %d bytes per %v", l.clients[0].paced, window, maxPause)
	}
}

func TestThrottledTimeIsCounted(t *testing.T) {
	free, full := newLink(flow{}, flow{backlog: 1e6}), newLink(flow{backlog: 1e6}, flow{backlog: 1e6})
	free.run(time.Second)
	full.run(time.Second)
	if a, b := free.monitor.Throttled(), full.monitor.Throttled(); a != 0 || b == 0 || b > time.Second/2 {
		t.Errorf("clients were throttled for %v beside an idle peer, and for %v beside a busy one; want 0, and a part of the second", a, b)
	}
}

func TestWhenTheLinkIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, route := newLink(flow{backlog: 1e6}, flow{}), new(flow)
		l.monitor.o.Server = listedServer{routes: []Conn{{Socket: route}}}
		want := func(when string, full bool) {
			if got := l.monitor.LinkIsFull(); got != full {
				t.Errorf("%s, the link counts as full: %v, want %v", when, got, full)
			}
		}
		want("while only Raft has a backlog", false)
		*route = flow{backlog: 1e6, frozen: true}
		want("beside a frozen follower", false)
		route.frozen = false
		want("while a route has a backlog", true)

		l = newLink(flow{backlog: 1e6}, flow{backlog: 1e6})
		l.run(time.Second)
		time.Sleep(time.Second)
		want("soon after a turn", true)
		time.Sleep(fullTime)
		want("later", false)
	})
}

// TestFastClientIsNotHeldToTheOthersRate: the peer and all other clients are behind narrow links,
// so a turn is under way when it starts.
func TestFastClientIsNotHeldToTheOthersRate(t *testing.T) {
	l := newLink(flow{backlog: 1e9, own: 100e3}, flow{backlog: 1e9, own: 10e3})
	l.run(turn / 2)
	fast := &flow{backlog: 5e6}
	l.clients = append(l.clients, fast)
	l.monitor.census = census{} // list the clients again
	if l.run(turn / 2); fast.backlog > 0 {
		t.Errorf("the fast client still lacks %.0f bytes, with a limit of %.0f per second", fast.backlog, fast.paced)
	}
}
