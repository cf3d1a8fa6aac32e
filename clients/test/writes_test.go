//go:build clients

package clients_test

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// replay sends a recorded response.
func replay(w http.ResponseWriter, response *httptest.ResponseRecorder) {
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	w.Write(response.Body.Bytes())
}

// readClock gives the client a reading, so that the first attempt of its next write has a deadline.
func (d *driver) readClock() {
	d.t.Helper()
	wait.Eventually(d.t, "a get has a response", func() bool {
		d.send("get", "missing")
		return d.receive().Error == "NotFound"
	})
}

// delayedValue is the value whose puts a delayer holds back.
const delayedValue = "delayed"

// delayer is a proxy that holds back attempts, as a queue would, even after their client has left.
type delayer struct {
	url string
	// held receives a function for each attempt, which delivers it and returns the node's status.
	held chan func() int
}

func newDelayer(t *testing.T, n *node.Node) delayer {
	held := make(chan func() int, 256)
	return delayer{held: held, url: intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if string(body) != delayedValue {
			node.ServeHTTP(w, r)
			return
		}
		attempt, response, delivered := r.Clone(t.Context()), httptest.NewRecorder(), make(chan struct{})
		held <- func() int {
			defer close(delivered)
			node.ServeHTTP(response, attempt)
			return response.Code
		}
		select {
		case <-delivered:
			replay(w, response)
		case <-r.Context().Done():
		}
	})}
}

func expectValue(t *testing.T, n *node.Node, key, want string) {
	t.Helper()
	if e, err := n.Get(wait.Bounded(t), key); err != nil || string(e.Value) != want {
		t.Errorf("%s = %.100q, %v; want %.100q", key, e.Value, err, want)
	}
}

// restoreOwnBackup makes a node forget all request IDs, and keeps its keys.
func restoreOwnBackup(t *testing.T, n *node.Node) {
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Error(err)
	}
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Error(err)
	}
}

// TestTimedOutWriteOverwritesNothing: after its timeout, a write cannot follow any client's write.
func TestTimedOutWriteOverwritesNothing(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		proxy := newDelayer(t, n)
		d := startDriver(t, l, options{"timeout": 2}, proxy.url)
		d.readClock()
		d.fails("UnknownOutcome", "put", "k", delayedValue)
		put(t, n, "k", "later")
		if status := wait.Receive(t, "the attempt", proxy.held)(); status != http.StatusPreconditionRequired {
			t.Errorf("the late attempt got %d, want %d", status, http.StatusPreconditionRequired)
		}
		expectValue(t, n, "k", "later")
	})
}

// interrupt cancels a put while the proxy holds it back, and returns the function that delivers it.
func (p delayer) interrupt(d *driver, key string) (deliver func() int) {
	d.t.Helper()
	d.readClock()
	d.send("interrupt", key, delayedValue)
	deliver = wait.Receive(d.t, "the attempt", p.held)
	d.awaitIdle()
	d.signal(syscall.SIGUSR2)
	d.succeeded()
	return deliver
}

// TestCanceledWriteOverwritesNothing: without a response, the client's next write to the key waits
// for the deadline of the canceled one, and then has its own timeout.
func TestCanceledWriteOverwritesNothing(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		proxy := newDelayer(t, n)
		d := startDriver(t, l, options{"timeout": 10}, proxy.url)
		deliver := proxy.interrupt(d, "k")
		d.do("batch", values{"other": "", "k": "later"})
		deliver()
		expectValue(t, n, "k", "later")
	})
}

// TestCanceledWriteDelaysNoMoreThanNeeded: other keys do not wait, and a response ends the wait.
func TestCanceledWriteDelaysNoMoreThanNeeded(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		const maxSilence = 2 * time.Second // for which a client awaits the response
		wait.Retry(t, func() error {
			n := nodetest.Start(t)
			proxy := newDelayer(t, n)
			d := startDriver(t, l, options{"timeout": 240}, proxy.url) // longer than a driver may run
			began := time.Now()
			deliver := proxy.interrupt(d, "k")
			d.do("put", "other", "")
			d.send("put", "k", "later")
			if status := deliver(); status != http.StatusOK {
				t.Fatalf("the canceled put got %d", status)
			}
			if took := time.Since(began); took > maxSilence/2 {
				return fmt.Errorf("the response took %v", took)
			}
			d.succeeded()
			expectValue(t, n, "k", "later")
			return nil
		})
	})
}

// TestRejectedRetryOverwritesNothing: an unknown outcome before the timeout also delays the next
// write to the key.
func TestRejectedRetryOverwritesNothing(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		proxy := newDelayer(t, n)
		var rejected atomic.Bool
		next := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPut && !rejected.Swap(true) {
				node = respond(401, `{"code":"unauthorized","error":"the token is wrong"}`)
			}
			node.ServeHTTP(w, r)
		})
		d := startDriver(t, l, options{"timeout": 10}, proxy.url, next)
		d.readClock()
		d.fails("UnknownOutcome", "put", "k", delayedValue)
		d.do("put", "k", "later")
		wait.Receive(t, "the attempt", proxy.held)()
		expectValue(t, n, "k", "later")
	})
}

// TestFullStoreDecidesOneAttempt: the store does not remember that it was full, so an earlier
// attempt can still take effect once there is room.
func TestFullStoreDecidesOneAttempt(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t, func(c *node.Config) { c.MaxDataBytes = 1_000_000 })
		put(t, n, "filler", strings.Repeat("x", 500_000))
		for i, size := 0, 1<<18; size > 0; i++ {
			if _, err := n.Put(t.Context(), fmt.Sprint(i), make([]byte, size-1)); err != nil {
				size /= 2
			}
		}
		proxy := newDelayer(t, n)
		d := startDriver(t, l, options{"timeout": 10}, proxy.url, n.HTTPURL())
		d.readClock()
		d.fails("UnknownOutcome", "put", "delayed.key", delayedValue)
		d.fails("QuotaExceeded", "put", "another.key", "without a doubt")
		batch(t, n, node.OpDelete("filler"))
		d.do("put", "delayed.key", "later")
		wait.Receive(t, "the attempt", proxy.held)()
		expectValue(t, n, "delayed.key", "later")
	})
}

// TestRememberedRejectionEndsTheDoubt: it holds for all attempts.
func TestRememberedRejectionEndsTheDoubt(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		var lose atomic.Bool
		d := startDriver(t, l, nil, intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if lose.Swap(false) {
				node = respond(504, "from the proxy")
			}
			node.ServeHTTP(w, r)
		}))
		d.do("put", "k", "")
		for _, c := range []struct {
			want    string
			command []any
		}{
			{"NotFound", []any{"delete", "missing"}},
			{"Conflict", []any{"cas", "k", 0, ""}},
			{"Conflict", []any{"unchanged", ">", 1, "other", ""}},
		} {
			lose.Store(true)
			d.fails(c.want, c.command...)
		}
	})
}

// TestHoldKeepsItsRequestIDInAFullStore: an earlier put may have taken effect, and one with a new ID
// would conflict with it.
func TestHoldKeepsItsRequestIDInAFullStore(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n, ids := nodetest.Start(t), make(chan string, 256)
		var full atomic.Bool
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if full.Load() && r.Method == http.MethodPut {
				ids <- r.Header.Get("Idempotency-Key")
				node = storeIsFull
			}
			node.ServeHTTP(w, r)
		}))
		d.do("hold", "svc", "up", 8)
		full.Store(true)
		batch(t, n, node.OpDelete("svc"))
		if first, next := wait.Receive(t, "a put", ids), wait.Receive(t, "the next put", ids); first != next {
			t.Errorf("the request ID changed from %s to %s", first, next)
		}
	})
}

// TestRetryCountsBackFromTheLatestReading: after a failover, the time of the first attempt follows
// from the new leader's clock and the write's age, wherever the old leader's clock was.
func TestRetryCountsBackFromTheLatestReading(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		type attempt struct {
			window  protocol.Window
			arrived time.Time
		}
		for _, clock := range []time.Duration{0, time.Hour, 3 * time.Hour} {
			attempts := make(chan attempt, 256)
			var lost atomic.Bool
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet {
					w.Header().Set(protocol.HeaderClock, protocol.Reading{Era: "old", Time: 2 * time.Hour}.String())
					respond(404, `{"code":"not_found","error":"no such key"}`)(w, r)
					return
				}
				window, err := protocol.ParseWindow(r.Header.Values(protocol.HeaderWindow))
				if err != nil {
					t.Error(err)
				}
				attempts <- attempt{window, time.Now()}
				switch {
				case !lost.Swap(true):
					io.Copy(io.Discard, r.Body)
					<-r.Context().Done()
				case window.Until.Era == "old":
					w.Header().Set(protocol.HeaderClock, protocol.Reading{Era: "new", Time: clock}.String())
					respond(428, `{"code":"late","error":"the era is over"}`)(w, r)
				default:
					fmt.Fprint(w, `{"revision":1}`)
				}
			}))
			t.Cleanup(server.Close)
			d := startDriver(t, l, nil, server.URL)
			d.readClock()
			began := time.Now()
			d.do("put", "k", "")
			maxAge := time.Since(began)*5/4 + 3*time.Millisecond
			first := <-attempts
			rejected, last := first, first
			for last.window.Until.Era == "old" {
				rejected, last = last, <-attempts
			}
			least, most := max(0, clock-maxAge), max(0, clock-rejected.arrived.Sub(first.arrived))
			if got := last.window.First; got.Era != "old" || got.Time < least || got.Time > most {
				t.Errorf("the retry dates the first attempt to %s %v, want old and %v to %v", got.Era, got.Time, least, most)
			}
		}
	})
}

// TestForgottenWriteIsNotAppliedTwice: a retry whose ID the store has forgotten ends in an unknown
// outcome. A write that has no attempt in doubt starts over.
func TestForgottenWriteIsNotAppliedTwice(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var lose sync.Once
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPut {
				lose.Do(func() {
					node.ServeHTTP(httptest.NewRecorder(), r.WithContext(t.Context()))
					restoreOwnBackup(t, n)
					if _, err := n.Put(t.Context(), "k", []byte("later")); err != nil {
						t.Error(err)
					}
					panic(http.ErrAbortHandler)
				})
			}
			node.ServeHTTP(w, r)
		}))
		d.readClock()
		d.fails("UnknownOutcome", "put", "k", "first")
		expectValue(t, n, "k", "later")

		d = startDriver(t, l, nil, n.HTTPURL())
		d.readClock()
		restoreOwnBackup(t, n)
		d.do("put", "k", "last")
	})
}

// TestEveryWriteHasAWindow: that includes the writes of locks, held keys and reports, and only a
// client's first write asks for a reading.
func TestEveryWriteHasAWindow(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		d := startDriver(t, l, nil, intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			window, err := protocol.ParseWindow(r.Header.Values(protocol.HeaderWindow))
			if err != nil || window.IsZero() != (r.Method == http.MethodGet) {
				t.Errorf("%s %s has the window %+v, %v", r.Method, r.URL, window, err)
			}
			if window.Ask && r.URL.Path != "/v1/kv/first" {
				t.Errorf("%s %s asks for a reading again", r.Method, r.URL)
			}
			node.ServeHTTP(w, r)
		}))
		d.do("put", "first", "")
		d.do("lock", "job", longTTL) // which also renews its key
		d.do("release", "job")
		d.do("hold", "svc", "up", longTTL)
		d.do("release", "svc")
		d.do("report", "app.>", "status", "web")
		d.awaitKeys("status.>", 1)
		d.do("close")
	})
}

// TestLargeValueIsUploadedOnce: a client fetches its first reading without the value, and manages
// without one if the node has no clock.
func TestLargeValueIsUploadedOnce(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, value := nodetest.Start(t), strings.Repeat("é", 40_000)
		var mu sync.Mutex
		var windows []string
		record := func(r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			if r.Method == http.MethodPut {
				windows = append(windows, r.Header.Get(protocol.HeaderWindow))
			}
		}
		startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			record(r)
			node.ServeHTTP(w, r)
		})).do("put", "new", value)
		mu.Lock()
		defer mu.Unlock()
		if slices.Contains(windows, "ask") {
			t.Errorf("the windows of the uploads are %q, want each to have a reading", windows)
		}

		startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/clock" {
				w.Header().Set("Connection", "close")
				node = respond(404, `{"code":"not_found","error":"there is nothing at /v1/clock"}`)
			}
			r.Header.Del(protocol.HeaderWindow)
			node.ServeHTTP(w, r)
		})).do("put", "old", value)
		expectValue(t, n, "old", value)
	})
}

// TestProxyRemovesTheClock: the error names the cause, and the client does not flood the node.
func TestProxyRemovesTheClock(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		var attempts atomic.Int64
		url := intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			attempts.Add(1)
			response := httptest.NewRecorder()
			node.ServeHTTP(response, r)
			response.Header().Del(protocol.HeaderClock)
			replay(w, response)
		})
		wait.Retry(t, func() error {
			attempts.Store(0)
			d := startDriver(t, l, options{"timeout": 2}, url)
			d.send("put", "k", "")
			r := d.receive()
			if r.Error == "UnknownOutcome" { // the timeout has cut off an attempt
				return fmt.Errorf("%s: %s", r.Error, r.Message)
			}
			if r.Error != "Unavailable" || !strings.Contains(r.Message, "lacks the header Watch-Clock") || attempts.Load() > 20 {
				t.Errorf("after %d attempts, the put returned %s: %s", attempts.Load(), r.Error, r.Message)
			}
			return nil
		})
	})
}

// TestHoldLeavesAPermanentKey: whatever happens between its first put and the next, a hold replaces
// only a version of the key that it has seen with a TTL.
func TestHoldLeavesAPermanentKey(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		makePermanent := func(key string) {
			if _, err := n.Put(t.Context(), key, []byte("permanent")); err != nil {
				t.Error(err)
			}
		}
		var reads sync.Map
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			key := strings.TrimPrefix(r.URL.Path, "/v1/kv/")
			if r.Method != http.MethodGet {
				node.ServeHTTP(w, r)
				return
			}
			if key == "unreadable" {
				makePermanent(key)
				respond(500, `{"code":"internal","error":"corrupt data"}`)(w, r)
				return
			}
			_, again := reads.Swap(key, true)
			if key == "deleted" && !again {
				n.Delete(t.Context(), key)
			}
			response := httptest.NewRecorder()
			node.ServeHTTP(response, r)
			makePermanent(key)
			replay(w, response)
		}))
		internal := map[language]string{python: "Error", asyncio: "Error", javascript: "WatchcastError"}[l]
		for key, want := range (values{"unreadable": internal, "deleted": "Conflict", "replaced": "Conflict"}) {
			d.do("put", key, "from an earlier run", longTTL)
			d.fails(want, "hold", key, "held", longTTL)
			expectValue(t, n, key, "permanent")
		}
	})
}

// keepTTL: a put can keep the deadline of its key, and leaves a permanent key so, but creates none.
func keepTTL(t *testing.T, _ cluster, drivers []*driver) {
	for _, d := range drivers[1:] { // package nats tests the Go client
		for _, how := range []string{"put", "batch"} {
			session, permanent := d.key("session."+how), d.key("permanent."+how)
			d.do("put", session, "old", longTTL)
			d.fails("NotFound", "keep", permanent, "new", how)
			d.do("put", permanent, "old")
			for _, key := range []string{session, permanent} {
				d.do("keep", key, "new", how)
				if e := result[entry](d, "get", key); e.Value != "new" || (e.TTL > 0) != (key == session) || e.TTL > longTTL+1 {
					t.Errorf("%s: after a %s that keeps the TTL, the key is %+v", d.language, how, e)
				}
			}
		}
		d.fails(map[bool]string{true: "TypeError", false: "ValueError"}[d.language == javascript], "keep", "k", "", "with a TTL")
	}
}

// unchangedPrefix: a batch can depend on all keys under a prefix that have no TTL.
func unchangedPrefix(_ *testing.T, _ cluster, drivers []*driver) {
	for _, d := range drivers[1:] { // package nats tests the Go client
		prefix := d.key("app")
		since := result[uint64](d, "put", prefix+".a", "1")
		d.do("put", prefix+".session", "", longTTL)
		d.do("unchanged", prefix+".>", since, "outside", "")
		d.fails("Conflict", "unchanged", ">", since, "rejected", "")
		d.do("put", prefix+".b", "1")
		d.fails("Conflict", "unchanged", prefix+".>", since, "rejected", "")
		d.fails("BadRequest", "unchanged", prefix+".*", since, "rejected", "")
		d.fails("NotFound", "get", "rejected")
	}
}
