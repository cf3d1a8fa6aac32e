//go:build clients

package clients_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRejectedClientsSlowDown: whatever a client is doing, its requests per second fall while it is
// being rejected. The test waits for a long pause, which a busy host can only make longer.
func TestRejectedClientsSlowDown(t *testing.T) {
	const (
		longPause = 1500 * time.Millisecond
		most      = 40 // requests before such a pause; a lease retries quickly until its TTL has passed
	)
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "rejected", code) }
	}
	hangUp := func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "id: 1-5f0c2a91\n\n") }
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var outcomes []chan error
		for name, c := range map[string]struct {
			before, during []any
			reject         http.HandlerFunc
		}{
			"busy write":       {nil, []any{"put", "a", ""}, status(429)},
			"unavailable read": {nil, []any{"entries", ">"}, status(503)},
			"watch":            {[]any{"watch", "quiet"}, []any{"event"}, status(429)},
			"dropped mirror":   {nil, []any{"mirror", "quiet"}, hangUp},
			"busy hold":        {[]any{"hold", "busy", "", 2}, nil, status(429)},
			"forbidden hold":   {[]any{"hold", "forbidden", "", 2}, nil, status(403)},
			"waiting lock":     {nil, []any{"lock", "job", 2}, status(503)},
		} {
			var rejecting atomic.Bool
			var requests, last atomic.Int64
			outcome := make(chan error, 1)
			rejecting.Store(c.before == nil)
			server := interceptServer(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if !rejecting.Load() {
					node.ServeHTTP(w, r)
					return
				}
				now := time.Now().UnixNano()
				count, previous := requests.Add(1), last.Swap(now)
				var err error
				if count > most {
					err = fmt.Errorf("%s: no pause of %v in %d requests", name, longPause, most)
				}
				if err != nil || count > 2 && time.Duration(now-previous) > longPause {
					select {
					case outcome <- err:
					default:
					}
				}
				c.reject(w, r)
			})
			d := startDriver(t, l, options{"timeout": 240}, server.URL)
			if c.before != nil {
				d.do(c.before...)
				rejecting.Store(true)
				server.CloseClientConnections()
			}
			if c.during != nil {
				d.send(c.during...)
			}
			outcomes = append(outcomes, outcome)
		}
		for _, outcome := range outcomes {
			if err := wait.Within(t, "the client pauses", func() error { return <-outcome }); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestBusyNodeIsNotLeft: a single 429 does not move a client to another node.
func TestBusyNodeIsNotLeft(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var requests atomic.Int64
		busy := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if requests.Add(1) == 1 {
				http.Error(w, "busy", http.StatusTooManyRequests)
				return
			}
			node.ServeHTTP(w, r)
		})
		startDriver(t, l, nil, busy, n.HTTPURL()).do("put", "a", "")
		if requests.Load() < 2 {
			t.Error("the client left the node")
		}
	})
}

// TestHoldThroughAFullStore: a hold puts its key back once there is room, and logs each change of
// state once.
func TestHoldThroughAFullStore(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t, func(c *node.Config) { c.MaxDataBytes = 1_000_000 })
		var puts atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			node.ServeHTTP(w, r)
			if r.Method == http.MethodPut {
				puts.Add(1)
			}
		}))
		d.do("hold", "svc", strings.Repeat("x", 100_000), 8)
		for i, err := 0, error(nil); err == nil; i++ {
			_, err = n.Put(t.Context(), fmt.Sprint("junk.", i), make([]byte, 10_000))
		}
		batch(t, n, node.OpDelete("svc"), node.OpPut("filler", make([]byte, 90_000))) // takes the key's room in one step
		d.awaitLog(": 507 ")
		rejected := puts.Load()
		wait.Eventually(t, "the hold has tried again", func() bool { return puts.Load() > rejected+1 })
		batch(t, n, node.OpDelete("filler"), node.OpDelete("junk.0"), node.OpDelete("junk.1"))
		d.awaitLog("the held key svc is in the store again")
		d.awaitKeys("svc", 1)
		if count := strings.Count(d.stderr.String(), ": 507 "); count != 1 {
			t.Errorf("the rejection was logged %d times", count)
		}
	})
}

// TestHoldThroughRemovedRights: a hold puts its key back once its user has the rights again.
func TestHoldThroughRemovedRights(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		users := filepath.Join(t.TempDir(), "users.conf")
		permit := func(user, prefix string) {
			text := fmt.Sprintf(`authorization { users = [{ user: %s, password: secret, keys: { write: [%q] } }] }`, user, prefix)
			if err := atomicfile.WriteFile(users, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		permit("app", "svc")
		n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
		d := startDriver(t, l, options{"user": "app", "password": "secret"}, n.HTTPURL())
		d.do("hold", "svc.a", "up", 2)
		permit("app", "other")
		d.awaitLog(": 403 ")
		permit("other", "svc")
		d.awaitLog(": 401 ")
		exists := func() bool {
			_, err := n.Get(t.Context(), "svc.a")
			return err == nil
		}
		wait.Eventually(t, "the key has expired", func() bool { return !exists() })
		permit("app", "svc")
		wait.Eventually(t, "the key is back", exists)
		d.awaitLog("the held key svc.a is in the store again")
	})
}

// TestTryLock: the error tells a holder from an outage, and a contender logs an outage that it
// waits through.
func TestTryLock(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		g := newGate(t, n)
		d := startDriver(t, l, nil, g.URL)
		d.do("lock", "job", longTTL, 0)
		d.fails("LockHeld", "lock", "job", longTTL, 0)
		d.awaitKeys("job.>", 1)
		g.cut()
		d.fails("Unavailable", "lock", "free", longTTL, 0)
		d.send("lock", "other", 4)
		d.awaitLog("no node responds for the lock other")
		g.open(t, n)
		d.succeeded()
		d.awaitLog("a node responds again for the lock other")
	})
}

// TestClosedIdleConnections: a connection that the node has closed does not count against the node,
// even if the close crosses the next request.
func TestClosedIdleConnections(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	var moved, closing atomic.Bool
	first := interceptServer(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if closing.Swap(false) {
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	second := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		moved.Store(true)
		node.ServeHTTP(w, r)
	})
	const maxSilence = 2 * time.Second // after which the client leaves a node
	wait.InTime(t, "the put and the gets", maxSilence, func() (time.Duration, error) {
		moved.Store(false)
		closing.Store(false)
		d := startDriver(t, python, nil, first.URL, second)
		began := time.Now()
		d.do("put", "a", "")
		first.CloseClientConnections()
		d.do("get", "a")
		closing.Store(true)
		d.do("get", "a")
		took := time.Since(began)
		if moved.Load() {
			return took, errors.New("the client left the node")
		}
		return took, nil
	})
}

// TestClosedConnectionOfDeadNode: a proxy closes the connection and accepts a new one, but its node
// is silent. The client must still reach the next node within a timeout that is shorter than the
// silence that it tolerates.
func TestClosedConnectionOfDeadNode(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	const timeout = 1900 * time.Millisecond
	wait.Unpaused(t, timeout, func() error {
		var requests atomic.Int64
		first := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			switch requests.Add(1) {
			case 1:
				node.ServeHTTP(w, r)
			case 2:
				panic(http.ErrAbortHandler)
			default:
				<-r.Context().Done()
			}
		})
		d := startDriver(t, python, options{"timeout": timeout.Seconds()}, first, n.HTTPURL())
		for _, command := range [][]any{{"put", "a", ""}, {"get", "a"}} {
			d.send(command...)
			if r := d.receive(); r.Error != "" {
				return fmt.Errorf("%v failed with %s: %s", command, r.Error, r.Message)
			}
		}
		return nil
	})
}

// TestValueFarTooLarge: the client reads the rejection, although the node stops reading the
// request.
func TestValueFarTooLarge(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		cert, key := certificate(t)
		files := node.HTTPTLS{Cert: filepath.Join(t.TempDir(), "cert.pem"), Key: filepath.Join(t.TempDir(), "key.pem")}
		if err := errors.Join(os.WriteFile(files.Cert, cert, 0o600), os.WriteFile(files.Key, key, 0o600)); err != nil {
			t.Fatal(err)
		}
		for _, tls := range []node.HTTPTLS{{}, files} {
			n := nodetest.Start(t, func(c *node.Config) { c.HTTPTLS = tls })
			d := &driver{start(t, []string{"SSL_CERT_FILE=" + files.Cert, "NODE_EXTRA_CA_CERTS=" + files.Cert}, l.driver()), l}
			d.do("connect", []string{n.HTTPURL()}, options{})
			d.do("put", "a", strings.Repeat("x", 1_000_000))
			d.fails("TooLarge", "put", "a", strings.Repeat("x", 10<<20))
		}
	})
}
