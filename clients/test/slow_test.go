//go:build clients

package clients_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// fiveNodes returns five URLs of a node, which is enough that a lease's or report's request ends
// within its first round. The response to a write is sent once delay has returned true.
func fiveNodes(t *testing.T, n *node.Node, delay func(*http.Request) bool) (urls []string) {
	for range 5 {
		urls = append(urls, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodGet {
				node.ServeHTTP(w, r)
				return
			}
			response := httptest.NewRecorder()
			node.ServeHTTP(response, r)
			if delay(r) {
				replay(w, response)
			}
		}))
	}
	return urls
}

// TestHoldInSlowCluster: a hold recreates its key although responses take over half of its TTL.
// Once they are fast again, it leaves silent nodes as quickly as before.
func TestHoldInSlowCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const fast, slow, flaky = 0, 1, 2
		var phase, renewals atomic.Int64
		var attempts sync.Map // by request ID, for every other renewal
		var reachedThird atomic.Bool
		n := nodetest.Start(t)
		d := startDriver(t, l, nil, fiveNodes(t, n, func(r *http.Request) bool {
			if phase.Load() == slow {
				return timing.Sleep(r.Context(), 1200*time.Millisecond)
			}
			id := r.Header.Get("Idempotency-Key")
			switch earlier, _ := attempts.Load(id); {
			case earlier == 2:
				reachedThird.Store(true)
				return true
			case earlier == 1:
				attempts.Store(id, 2)
			case phase.Load() == flaky && r.Method == http.MethodPost && renewals.Add(1)%2 == 0:
				attempts.Store(id, 1)
			default:
				return true
			}
			<-r.Context().Done()
			return false
		})...)
		d.do("hold", "svc", "up", 2)
		phase.Store(slow)
		n.Delete(t.Context(), "svc") // on a busy host, it may have expired
		d.awaitLog("the held key svc is in the store again")
		d.awaitKeys("svc", 1)
		phase.Store(flaky)
		wait.Eventually(t, "a renewal gets past two silent nodes", reachedThird.Load)
	})
}

// TestLockInSlowCluster: a lock is acquired although responses take over an eighth of its TTL.
func TestLockInSlowCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		urls := fiveNodes(t, nodetest.Start(t), func(r *http.Request) bool { return timing.Sleep(r.Context(), time.Second) })
		d := startDriver(t, l, nil, urls...)
		d.do("lock", "job", 6, wait.Timeout.Seconds())
	})
}

// TestLockInVerySlowCluster: a lock is acquired as long as two responses fit into its lease, also
// while other URLs fail. The limit on patience in an outage must not apply here.
func TestLockInVerySlowCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		slow := fiveNodes(t, nodetest.Start(t), func(r *http.Request) bool { return timing.Sleep(r.Context(), 2700*time.Millisecond) })
		down, gone := "http://"+freeport.Address(t), "http://"+freeport.Address(t)
		var drivers []*driver
		for i, urls := range [][]string{slow[:3], {down, slow[0], slow[1]}, {slow[0], down, slow[1]}, {slow[0], slow[1], down}, {slow[0], down, gone}} {
			d := startDriver(t, l, nil, urls...)
			d.send("lock", fmt.Sprint("job", i), 10, 3*wait.Timeout.Seconds())
			drivers = append(drivers, d)
		}
		for _, d := range drivers {
			d.succeeded()
		}
	})
}

// TestOutageDoesNotTeachAHoldToWaitForADeadHost: otherwise that host would use up a whole TTL once
// the other nodes are back, and the key would expire.
func TestOutageDoesNotTeachAHoldToWaitForADeadHost(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const ttl = 4 * time.Second
		n := nodetest.Start(t)
		var outage atomic.Bool
		var renewals sync.Map                  // that have reached the dead host, by request ID
		waited := make(chan time.Duration, 64) // there, by the first attempt of each
		dead := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if !outage.Load() {
				node.ServeHTTP(w, r)
				return
			}
			began := time.Now()
			io.Copy(io.Discard, r.Body) // so that the server notices when the client leaves
			<-r.Context().Done()
			if _, seen := renewals.LoadOrStore(r.Header.Get("Idempotency-Key"), true); !seen {
				waited <- time.Since(began)
			}
		})
		down := func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if outage.Load() {
				panic(http.ErrAbortHandler)
			}
			node.ServeHTTP(w, r)
		}
		startDriver(t, l, nil, dead, intercept(t, n, down), intercept(t, n, down)).do("hold", "svc", "up", ttl.Seconds())
		outage.Store(true)
		next := func() time.Duration { return wait.Within(t, "a renewal", func() time.Duration { return <-waited }) }
		next() // each of these two would double the patience
		next()
		wait.Faster(t, "leaving the dead host", ttl*3/4, next)
	})
}

// TestReportInSlowCluster: a report is confirmed although responses take longer than a node may
// usually be silent.
func TestReportInSlowCluster(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		urls := fiveNodes(t, nodetest.Start(t), func(r *http.Request) bool { return timing.Sleep(r.Context(), 2500*time.Millisecond) })
		d := startDriver(t, l, nil, urls...)
		d.do("report", "app.>", "status", "web")
		d.awaitLog("is being written again")
	})
}

// TestLeaseLeavesADegradingNode: a node that gets slower with each response does not teach a lease
// to wait for it.
func TestLeaseLeavesADegradingNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var renewals atomic.Int64
		var left atomic.Bool
		// The first delay is within an eighth of the TTL, and the second is less than twice the
		// first.
		delays := []time.Duration{400 * time.Millisecond, 700 * time.Millisecond}
		degrading := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method != http.MethodPost || timing.Sleep(r.Context(), delays[min(renewals.Add(1)-1, 1)]) {
				node.ServeHTTP(w, r)
			}
		})
		healthy := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			left.Store(true)
			node.ServeHTTP(w, r)
		})
		startDriver(t, l, nil, degrading, healthy).do("hold", "svc", "up", 4)
		wait.Eventually(t, "a renewal reaches the healthy node", left.Load)
	})
}
