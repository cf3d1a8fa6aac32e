//go:build clients

package clients_test

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
)

func (d *driver) awaitFresh() {
	d.t.Helper()
	wait.Eventually(d.t, "the mirror is current", func() bool { return result[mirrored](d, "peek").Stale == "" })
}

// notices follows what a watch says about itself.
type notices struct {
	*driver
	stale bool
}

// until reads the watch's events through the first with an operation and, for a put, a value.
func (n *notices) until(op, value string) {
	n.t.Helper()
	for {
		e := result[event](n.driver, "event")
		n.stale = e.Op == "stale" || n.stale && e.Op != "fresh"
		if e.Op == op && (op != "put" || e.Value == value) {
			return
		}
	}
}

// TestBacklogInAProxy: a proxy reads all that a node sends, but passes on only a trickle. Neither
// end sees a slow or silent connection, yet mirrors and watches are stale until the backlog is gone.
func TestBacklogInAProxy(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var congested atomic.Bool
		url := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			request, _ := http.NewRequestWithContext(r.Context(), r.Method, n.HTTPURL()+r.RequestURI, nil)
			request.Header = r.Header
			response, err := http.DefaultClient.Do(request)
			if err != nil {
				panic(http.ErrAbortHandler)
			}
			maps.Copy(w.Header(), response.Header)
			backlog := make(chan string, 10_000)
			go func() {
				defer close(backlog)
				defer response.Body.Close()
				for lines := bufio.NewScanner(response.Body); lines.Scan(); {
					backlog <- lines.Text() + "\n"
				}
			}()
			for line := range backlog {
				io.WriteString(w, line)
				_ = http.NewResponseController(w).Flush()
				if line == "\n" && congested.Load() {
					timing.Sleep(r.Context(), 500*time.Millisecond)
				}
			}
		})
		d := startDriver(t, l, nil, url)
		d.do("mirror", "app.>")
		d.do("watch", "app.>", options{"staleEvents": true})
		congested.Store(true)
		for i := range 200 {
			put(t, n, "app.n", fmt.Sprint(i))
		}
		put(t, n, "app.n", "last")
		written, watch := time.Now(), notices{driver: d}
		watch.until("stale", "")
		wait.Eventually(t, "Watch-Silence has passed", func() bool { return time.Since(written) > 12*time.Second })
		if got := result[mirrored](d, "peek"); !strings.Contains(got.Stale, "too far behind") {
			t.Errorf("the mirror is %+v, want it stale because it is behind", got)
		}
		congested.Store(false)
		if watch.until("put", "last"); !watch.stale {
			t.Error("the watch is fresh before the end of the backlog")
		}
		watch.until("fresh", "")
		d.awaitState(values{"app.n": "last"})
		d.awaitFresh()
	})
}

// timedNode serves watches with a Watch-Silence of 1 s. Each receives the value of app.n whenever
// that has changed, and many keepalives.
type timedNode struct {
	url     string
	value   atomic.Value
	jump    atomic.Int64 // of the node's clock
	noTimes atomic.Bool  // as if a proxy dropped comments
	watches atomic.Int64
}

func newTimedNode(t *testing.T) *timedNode {
	n := &timedNode{}
	n.value.Store("first")
	var revision atomic.Int64
	n.url = intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/watch" {
			node.ServeHTTP(w, r)
			return
		}
		began, jumped, hasTimes := time.Now(), n.jump.Load(), !n.noTimes.Load()
		n.watches.Add(1)
		w.Header().Set("Watch-Silence", "1")
		if hasTimes {
			fmt.Fprintln(w, ":caught-up: no")
		}
		for sent := any(nil); r.Context().Err() == nil; timing.Sleep(r.Context(), 20*time.Millisecond) {
			if value := n.value.Load(); value != sent {
				fmt.Fprintf(w, `data: {"op":"put","key":"app.n","value":%q,"revision":%d}`+"\n", value, revision.Add(1))
				sent = value
			}
			fmt.Fprintf(w, "id: %d-5f0c2a91\n", revision.Load())
			if hasTimes {
				fmt.Fprintf(w, ":caught-up: %.3f\n", (time.Since(began) + time.Duration(n.jump.Load()-jumped)).Seconds())
			}
			fmt.Fprintln(w)
			_ = http.NewResponseController(w).Flush()
		}
	})
	return n
}

// TestClockOfTheNode: a clock that has run ahead hides no later delay. One that has stood still
// costs a reconnect, also to a node that sends no times.
func TestClockOfTheNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := newTimedNode(t)
		d := startDriver(t, l, nil, n.url)
		d.do("mirror", "app.>")
		for i, noTimes := range []bool{false, true} {
			n.jump.Add(int64(time.Hour))
			n.value.Store(fmt.Sprint(i))
			d.awaitState(values{"app.n": fmt.Sprint(i)})
			n.value.Store("later") // so that a time from after the jump has arrived
			d.awaitState(values{"app.n": "later"})
			n.noTimes.Store(noTimes)
			before := n.watches.Load()
			n.jump.Add(-int64(time.Minute))
			wait.Eventually(t, "the mirror reconnects", func() bool { return n.watches.Load() > before })
			d.awaitFresh()
		}
	})
}

// TestSlowLoopIsStale: a change that has waited for the loop follows a stale event, even if a thread
// has read it in time.
func TestSlowLoopIsStale(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := newTimedNode(t)
		d := startDriver(t, l, nil, n.url)
		d.do("watch", "app.>", options{"staleEvents": true})
		watch := notices{driver: d}
		watch.until("put", "first")
		n.value.Store("second")
		watch.until("put", "second") // asyncio now reads ahead
		n.value.Store("third")
		wait.Eventually(t, "the watch is stale", func() bool { return result[string](d, "stale") != "" })
		time.Sleep(time.Second) // the slow loop itself
		if watch.until("put", "third"); !watch.stale {
			t.Error("the slow loop receives a late change, but no stale event")
		}
		watch.until("fresh", "")
	})
}

// TestSlowApplyIsStale: the application runs with an old state while its callback hangs.
func TestSlowApplyIsStale(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		for _, o := range []options{{}, {"cache": filepath.Join(t.TempDir(), "cache.json")}} {
			n := newTimedNode(t)
			d := startDriver(t, l, nil, n.url)
			d.do("report", "app.>", "status", "web", o)
			d.awaitFresh()
			n.value.Store("hang")
			d.awaitStale("apply is taking too long")
		}
	})
}

// TestIdleWatchIsCurrent: the keepalives that a thread has read while the loop is busy are no backlog.
func TestIdleWatchIsCurrent(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		d := startDriver(t, l, nil, n.HTTPURL())
		d.do("watch", "app.>", options{"staleEvents": true})
		put(t, n, "app.n", "only")
		(&notices{driver: d}).until("put", "only") // asyncio now reads ahead
		read := time.Now()
		wait.Eventually(t, "Watch-Silence has passed", func() bool { return time.Since(read) > 12*time.Second })
		if got := result[string](d, "stale"); got != "" {
			t.Errorf("stale = %q, although no change is waiting", got)
		}
	}, asyncio)
}
