package uplink

import (
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// reader is a connection that acknowledges a megabyte between any two samples.
type reader struct {
	net.Conn
	acknowledged int64
	renewed      bool
}

func (r *reader) SetWriteDeadline(time.Time) error {
	r.renewed = true
	return nil
}

func readMegabyte(conn net.Conn) tcpsock.State {
	r := conn.(*reader)
	r.acknowledged += 1 << 20
	return tcpsock.State{Acknowledged: r.acknowledged, Waiting: true}
}

// listedServer lists fixed connections.
type listedServer struct {
	Server
	clients, routes []Conn
}

func (s listedServer) Traffic() Traffic    { return Traffic{} }
func (s listedServer) ListClients() []Conn { return s.clients }
func (s listedServer) ListRoutes() []Conn  { return s.routes }

func TestSmallestBacklogsGetMoreTime(t *testing.T) {
	small, large := new(reader), new(reader)
	s := listedServer{clients: []Conn{{ID: 1, Socket: large, Pending: 3 << 20}, {ID: 2, Socket: small, Pending: 2 << 20}}}
	m := New(Options{Server: s, Limits: limits, HTTP: only(), RenewBytes: 4 << 20})
	m.read = readMegabyte
	now := time.Now()
	m.review(now, false)
	if m.review(now.Add(time.Second), false); !small.renewed || large.renewed {
		t.Errorf("the small backlog got more time: %v, and the large one: %v; want only the small one", small.renewed, large.renewed)
	}
	m.o.Budget = func() int64 { return 1 << 30 }
	if m.review(now.Add(2*time.Second), false); !large.renewed || m.reviewAt.IsZero() {
		t.Errorf("with a budget, the large backlog got more time: %v, and the next review is at %v", large.renewed, m.reviewAt)
	}
}

func TestBusyRouteGetsMoreTime(t *testing.T) {
	route, forgotten := new(reader), false
	s := listedServer{routes: []Conn{{Socket: route, Pings: 2, ForgetPings: func() { forgotten = true }}}}
	m := New(Options{Server: s, Limits: limits, HTTP: only()})
	m.read = readMegabyte
	for i := range time.Duration(2) {
		m.checkPeers(time.Now().Add(i*period), &Cluster{Sockets: only(), IsLeader: func() bool { return true }})
	}
	if !route.renewed || !forgotten {
		t.Errorf("the route's deadline was renewed: %v, and its pings were forgotten: %v; want both", route.renewed, forgotten)
	}
}

// TestUnlistedClientLosesItsLimits: the NATS server keeps sending to a client that it no longer
// lists, and then closes the socket.
func TestUnlistedClientLosesItsLimits(t *testing.T) {
	lifted := false
	kept, gone := &row{Conn: Conn{ID: 1}, limited: true}, &row{Conn: Conn{ID: 2}, limited: true, lift: func() { lifted = true }}
	rows := table{kept, gone}.update([]Conn{{ID: 1}})
	if !slices.Equal(rows, table{kept}) || !kept.limited || gone.limited || !lifted {
		t.Errorf("the listed client is %+v, and the other one %+v; want only the first kept, with its limit", kept, gone)
	}
}

// TestIdleNodeSamplesRarely: only a large message makes the samples follow each other quickly, and
// only for a while.
func TestIdleNodeSamplesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var samples, listings atomic.Int64
		busy := make(chan struct{}, 1)
		counted := func(calls *atomic.Int64) func() []net.Conn {
			return func() []net.Conn { calls.Add(1); return nil }
		}
		m := New(Options{Limits: limits, HTTP: counted(&listings)})
		m.Join(Cluster{Sockets: counted(&samples), Busy: busy})
		go m.Run(t.Context())
		want := func(when string, pause time.Duration) {
			samples.Store(0)
			time.Sleep(alertTime)
			if got, want := samples.Load(), int64(alertTime/pause); tcpsock.Supported && (got < want-1 || got > want+1) {
				t.Errorf("%s, there were %d samples; want about %d", when, got, want)
			}
		}
		want("while idle", idlePeriod)
		busy <- struct{}{}
		want("after a large message", period)
		time.Sleep(idlePeriod)
		want("later", idlePeriod)
		if n := listings.Load(); tcpsock.Supported && n != 1 {
			t.Errorf("the clients were listed %d times; want once, after the large message", n)
		}
	})
}
