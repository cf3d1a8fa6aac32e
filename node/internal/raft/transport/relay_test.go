package transport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// relayLeader serves relayed requests on a real port. Those for /held wait while hold is locked.
type relayLeader struct {
	*Relayed
	t    *testing.T
	hold sync.RWMutex
	held atomic.Int64
}

var testBudget = Budget{Strangers: 32, Relayed: 8}

func secretsOf(t *testing.T, all ...string) *Secrets {
	s, _ := NewSecrets(func() ([]string, error) { return all, nil }, wait.Logger(t))
	return s
}

func startRelayLeader(t *testing.T, secure *TLS, secrets *Secrets) *relayLeader {
	return startRelayLeaderWith(t, secure, secrets, testBudget)
}

// startRelayLeaderWith starts the leader of three members.
func startRelayLeaderWith(t *testing.T, secure *TLS, secrets *Secrets, budget Budget) *relayLeader {
	port, err := Listen("127.0.0.1:0", secure, nil, NewConnLimit("Raft", budget.MaxStrangers(), wait.Logger(t)))
	if err != nil {
		t.Fatal(err)
	}
	l := &relayLeader{Relayed: NewRelayed(port, secrets, budget, func() int { return 3 }), t: t}
	server := &http.Server{
		Handler: secrets.Guard(l.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/held" {
				l.held.Add(1)
				l.hold.RLock()
				defer l.hold.RUnlock()
				l.held.Add(-1)
			}
		}))),
		ConnContext: WithConn,
		ConnState:   l.ConnState,
	}
	go server.Serve(port.HTTP)
	t.Cleanup(func() { server.Close(); port.Close() })
	return l
}

func relayTo(ctx context.Context, c *Client, address, path string, urgent bool) error {
	resp, err := c.Relay(httptest.NewRequestWithContext(ctx, "GET", path, nil), address, urgent)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// load keeps n requests in flight.
func (l *relayLeader) load(c *Client, n int) (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			for ctx.Err() == nil {
				relayTo(ctx, c, l.port.Addr().String(), "/held", false) // a dial can time out on a busy host
			}
		})
	}
	stop = sync.OnceFunc(func() { cancel(); wg.Wait(); c.Close() })
	l.t.Cleanup(stop)
	return stop
}

func (l *relayLeader) await(what string, condition func() bool) {
	l.t.Helper()
	wait.Eventually(l.t, what, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return condition()
	})
}

func (l *relayLeader) connsOf(c *Client) int {
	return cmp.Or(l.pools[c.relay.id], new(relayPool)).conns
}

// TestFollowersShareTheLeader: one follower may use all connections, and yields half to a second.
// Only a proof of the secret earns more than the port's limit, and closed connections free their
// slots.
func TestFollowersShareTheLeader(t *testing.T) {
	secret := secretsOf(t, ourSecret)
	for name, c := range map[string]struct {
		tls              *TLS
		leader, follower *Secrets
		exempt           int
	}{
		"secret":             {nil, secret, secret, testBudget.Relayed},
		"TLS":                {secretTLS(t, io.Discard, ourSecret), nil, nil, testBudget.Relayed},
		"no secret to check": {nil, secretsOf(t), secret, 0},
	} {
		t.Run(name, func(t *testing.T) {
			l, capacity := startRelayLeader(t, c.tls, c.leader), testBudget.shared()+c.exempt
			a, b := NewClient(c.tls, c.follower, nil, nil, testBudget), NewClient(c.tls, c.follower, nil, nil, testBudget)
			stopA := l.load(a, 64)
			l.await("one follower has all connections", func() bool { return l.connsOf(a) == capacity && l.exempt == c.exempt })
			stopB := l.load(b, 64)
			l.await("each has half", func() bool { return l.connsOf(a) == capacity/2 && l.connsOf(b) == capacity/2 })
			stopA()
			stopB()
			l.await("all are released", func() bool { return len(l.conns)+len(l.pools)+l.exempt+l.port.Strangers.Count() == 0 })
		})
	}
}

// TestStuckRequestsKeepNoMemberOut: while all connections are busy, the follower's own query and
// another member reach the leader.
func TestStuckRequestsKeepNoMemberOut(t *testing.T) {
	l := startRelayLeader(t, nil, nil)
	busy, other := NewClient(nil, nil, nil, nil, testBudget), NewClient(nil, nil, nil, nil, testBudget)
	defer other.Close()
	l.load(busy, 64)
	l.await("the pool is full", func() bool { return len(l.conns) == testBudget.shared() })
	l.hold.Lock()
	defer l.hold.Unlock()
	l.await("all connections are busy", func() bool { return int(l.held.Load()) == testBudget.shared() })
	ctx, address := wait.Bounded(t), l.port.Addr().String()
	if err := errors.Join(relayTo(ctx, busy, address, "/", true), relayTo(ctx, other, address, "/", false), busy.Get(ctx, address, "/", nil)); err != nil {
		t.Error(err)
	}
}

// TestReserveIsAlwaysFree: a follower can open its reserve before any response, even if another has
// all that it can get. A member still reaches the leader then.
func TestReserveIsAlwaysFree(t *testing.T) {
	budget := Budget{Strangers: 32, Reserved: 80}
	l := startRelayLeaderWith(t, nil, nil, budget)
	address, announced := l.port.Addr().String(), make(http.Header)
	l.Announce(announced)
	busy, cold := NewClient(nil, nil, nil, nil, budget), NewClient(nil, nil, nil, nil, budget)
	busy.NoteReserve(address, announced)
	cold.NoteReserve(address, announced)
	l.load(busy, 200)
	l.await("one follower has all but the other's reserve", func() bool { return l.connsOf(busy) == budget.shared()+40 })
	l.hold.Lock()
	defer l.hold.Unlock()
	l.await("its connections are busy", func() bool { return int(l.held.Load()) == budget.shared()+40 })
	l.load(cold, 200)
	l.await("the other has its reserve", func() bool { return int(l.held.Load()) == budget.shared()+80 })
	if err := cold.Get(wait.Bounded(t), address, "/", nil); err != nil {
		t.Error(err)
	}
}

// fakeRelay returns a client whose relay calls dial.
func fakeRelay(dial func() (net.Conn, error)) *Client {
	c := NewClient(nil, nil, nil, nil, Budget{})
	c.relay = newRelay(&http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return dial() }}, c, Budget{Strangers: 256, Relayed: MaxRelayed})
	return c
}

// TestCloseEndsQueuedDials: only maxDials dials run at a time, and Close ends the requests that
// wait for one.
func TestCloseEndsQueuedDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials, failed atomic.Int64
		c := fakeRelay(func() (net.Conn, error) {
			dials.Add(1)
			<-t.Context().Done()
			return nil, net.ErrClosed
		})
		for range 100 {
			go func() {
				if errors.Is(relayTo(t.Context(), c, "leader:1", "/", false), net.ErrClosed) {
					failed.Add(1)
				}
			}()
		}
		synctest.Wait()
		c.Close()
		synctest.Wait()
		if dials.Load() != maxDials || failed.Load() != 100-maxDials {
			t.Errorf("%d dials started, and Close ended %d requests; want %d and the rest", dials.Load(), failed.Load(), maxDials)
		}
	})
}

// TestReserveIsDialedTogether: a burst within the reserve needs one round trip for its dials. A
// response without the header ends the reserve.
func TestReserveIsDialedTogether(t *testing.T) {
	for reserve, want := range map[string]int64{"256": 256, "": maxDials} {
		synctest.Test(t, func(t *testing.T) {
			var dials atomic.Int64
			c := fakeRelay(func() (net.Conn, error) {
				dials.Add(1)
				<-t.Context().Done()
				return nil, net.ErrClosed
			})
			defer c.Close()
			c.NoteReserve("leader:1", http.Header{reserveHeader: {"100"}})
			c.NoteReserve("leader:1", http.Header{reserveHeader: {reserve}})
			for range 300 {
				go relayTo(t.Context(), c, "leader:1", "/", false)
			}
			if synctest.Wait(); dials.Load() != want {
				t.Errorf("with a reserve of %q, %d dials started; want %d", reserve, dials.Load(), want)
			}
		})
	}
}

// TestRelayReusesConnections: bursts share their connections.
func TestRelayReusesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		half := newHalf(new(net.TCPAddr))
		half.Open()
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(allowanceHeader, "200")
			time.Sleep(time.Millisecond)
		})}
		go server.Serve(half)
		defer server.Close()
		var dials atomic.Int64
		c := fakeRelay(func() (net.Conn, error) {
			dials.Add(1)
			near, far := net.Pipe()
			half.conns <- far
			return near, nil
		})
		defer c.Close()
		for range 3 {
			var wg sync.WaitGroup
			for range 500 {
				wg.Go(func() {
					if err := relayTo(t.Context(), c, "leader:1", "/", false); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			synctest.Wait()
		}
		if dials := dials.Load(); dials != 200 {
			t.Errorf("three bursts took %d dials, want 200", dials)
		}
	})
}

// TestIdlePoolYields: a follower whose clients have left does not keep the leader's connections
// from a busy one.
func TestIdlePoolYields(t *testing.T) {
	l := startRelayLeader(t, nil, nil)
	for range testBudget.shared() {
		conn, err := net.Dial("tcp", l.port.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		io.WriteString(conn, "GET / HTTP/1.1\r\nHost: leader\r\n"+relayHeader+": idle\r\n\r\n")
	}
	l.await("the idle follower has all connections", func() bool { return len(l.conns) == testBudget.shared() })
	busy := NewClient(nil, nil, nil, nil, testBudget)
	l.load(busy, 64)
	l.await("the busy follower has them", func() bool { return l.connsOf(busy) == testBudget.shared() })
}
