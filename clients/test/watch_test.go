//go:build clients

package clients_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// expectEvents checks the next events of the driver's watch.
func (d *driver) expectEvents(want ...event) {
	d.t.Helper()
	for i, w := range want {
		if got := result[event](d, "event"); got != w {
			d.t.Fatalf("%s: event %d is %.200s; want %.200s", d.language, i, fmt.Sprint(got), fmt.Sprint(w))
		}
	}
}

// write puts a key, and returns the event for that.
func write(t *testing.T, n *node.Node, key, value string) event {
	t.Helper()
	revision, err := n.Put(t.Context(), key, []byte(value))
	if err != nil {
		t.Fatal(err)
	}
	return event{"put", key, value, revision}
}

// watchThroughFailures: a watch receives every change exactly once and in order, while its first
// node is frozen and its second, the leader, is killed. Go's self-healing watch may skip values
// that were overwritten, so it takes no part.
func watchThroughFailures(t *testing.T, c cluster, _ []*driver) {
	writer := c[2:].connect(t, python)
	var watchers []*driver
	for _, l := range httpClients {
		d := cluster{c[1], c[0], c[2]}.connect(t, l)
		d.do("watch", "app.>")
		watchers = append(watchers, d)
	}
	for _, fault := range []func(){
		func() { c[1].signal(syscall.SIGSTOP) },
		func() {
			c[1].signal(syscall.SIGCONT)
			c[0].signal(syscall.SIGKILL)
		},
	} {
		var want []event
		for i := range 30 {
			if i == 10 {
				fault()
			}
			key := fmt.Sprint("app.", i%4)
			want = append(want, event{"put", key, "same", result[uint64](writer, "put", key, "same")})
			if i%5 == 0 {
				want = append(want, event{"delete", key, "", result[uint64](writer, "delete", key)})
			}
		}
		together(t, watchers, func(d *driver) { d.expectEvents(want...) })
	}
}

// startAtFollower: a new mirror includes the writes before it, and a new watch starts right after
// them.
func startAtFollower(t *testing.T, c cluster, drivers []*driver) {
	for _, l := range httpClients {
		d := c[1:2].connect(t, l)
		for i := range 30 {
			drivers[0].do("put", "app.n", fmt.Sprint(i))
			d.do("mirror", "app.>")
			if got := result[mirrored](d, "peek"); got.Values["app.n"] != fmt.Sprint(i) && got.Stale == "" {
				t.Fatalf("%s: a new mirror has %v after the put of %d", l, got.Values, i)
			}
			d.do("close")
		}
		drivers[0].do("put", "app.n", "before")
		d.do("watch", "app.>")
		d.expectEvents(event{"put", "app.n", "after", result[uint64](drivers[0], "put", "app.n", "after")})
	}
}

// TestWatchStart: a watch starts with the current values or after a revision, and its own revision
// never splits a batch.
func TestWatchStart(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		d := startDriver(t, l, nil, n.HTTPURL())
		first, second := write(t, n, "app.a b", "1"), write(t, n, "app.a b", "2")
		d.do("watch", "app.>", options{"initial": true})
		d.expectEvents(second, event{Op: "synced", Revision: second.Revision})

		d.do("watch", "app.>", options{"after": first.Revision})
		batch(t, n, node.OpPut("app.b", nil), node.OpDelete("app.a b"))
		both := n.Revision()
		for _, step := range []struct {
			event
			position uint64
		}{{second, second.Revision}, {event{"put", "app.b", "", both}, second.Revision}, {event{"delete", "app.a b", "", both}, both}} {
			d.expectEvents(step.event)
			if got := result[uint64](d, "revision"); got != step.position {
				t.Errorf("after %v the watch is at %d; want %d", step.event, got, step.position)
			}
		}
		revision := result[uint64](d, "put", "app.c", "", 1)
		d.expectEvents(event{"put", "app.c", "", revision}, event{"expire", "app.c", "", revision + 1})
		d.fails("BadRequest", "watch", "a.>.b")
		d.fails("TypeError", "watch", "a", options{"after": "1"})
		for _, command := range []string{"watch", "entries"} {
			d.fails("TypeError", command, []string{"a", "b"})
		}
	})
}

// TestWatchReportsResets: a watch reports a gap that it cannot fill and a restore, and then
// continues.
func TestWatchReportsResets(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t, func(c *node.Config) { c.Ring = fanout.RingOptions{Slots: 16} })
		g := newGate(t, n)
		plain, initial := startDriver(t, l, nil, g.URL), startDriver(t, l, nil, g.URL)
		plain.do("watch", "app.>")
		initial.do("watch", "app.>", options{"initial": true})
		initial.expectEvents(event{Op: "synced", Revision: n.Revision()})
		g.cut()
		var last event
		for i := range 100 {
			last = write(t, n, "app.a", fmt.Sprint(i))
		}
		var backup bytes.Buffer
		if _, err := n.Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		g.open(t, n)
		reset := event{Op: "reset"}
		plain.expectEvents(reset)
		initial.expectEvents(reset, last, event{Op: "synced", Revision: last.Revision})

		if _, err := n.Restore(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
		plain.expectEvents(reset)
		for _, op := range []string{"reset", "put", "synced"} {
			if e := result[event](initial, "event"); e.Op != op {
				t.Fatalf("after a restore the watch yields %v; want %s", e, op)
			}
		}
		last = write(t, n, "app.a", "new")
		plain.expectEvents(last)
		initial.expectEvents(last)
	})
}

// TestWatchPosition: a saved position resumes without a gap in its own cluster, and with a reset in
// another one, even if that has passed its revision.
func TestWatchPosition(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		lost, rebuilt := nodetest.Start(t), nodetest.Start(t)
		before, after := startDriver(t, l, nil, lost.HTTPURL()), startDriver(t, l, nil, rebuilt.HTTPURL())
		expectPosition := func(d *driver, want string) {
			t.Helper()
			if got := result[string](d, "position"); got != want {
				t.Fatalf("position = %q, want %q", got, want)
			}
		}
		before.do("watch", "app.>")
		before.expectEvents(write(t, lost, "app.a", "1"))
		saved := positionOf(t, lost)
		expectPosition(before, saved)
		missed := write(t, lost, "app.a", "2")
		before.do("watch", "app.>", options{"after": saved})
		before.expectEvents(missed)

		before.do("watch", "app.>", options{"initial": true})
		before.expectEvents(missed)
		before.do("watch", "app.>", options{"after": result[string](before, "position")}) // saved before synced
		before.expectEvents(event{Op: "reset"})

		for rebuilt.Revision() <= missed.Revision {
			put(t, rebuilt, "app.b", "")
		}
		after.do("watch", "app.>", options{"after": saved})
		expectPosition(after, saved)
		after.expectEvents(event{Op: "reset"})
		expectPosition(after, positionOf(t, rebuilt))
		after.expectEvents(write(t, rebuilt, "app.c", ""))
	})
}

// TestPositionBeforeSyncedCausesReset: a consumer that has discarded its keys gets all of them
// again, even at a node that could still resume from its earlier position.
func TestPositionBeforeSyncedCausesReset(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		want := []event{{Op: "reset"}, write(t, n, "app.a", "1"), write(t, n, "app.b", "1")}
		forgetful := intercept(t, n, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			r.Header.Set("Last-Event-ID", "0")
			next.ServeHTTP(w, r)
		})
		stopped, resumed := startDriver(t, l, nil, forgetful), startDriver(t, l, nil, n.HTTPURL())
		stopped.do("watch", "app.>", options{"initial": true, "after": positionOf(t, n)})
		write(t, n, "app.c", "1") // what a watch without a reset would yield first
		for _, e := range want {
			stopped.expectEvents(e)
			resumed.do("watch", "app.>", options{"initial": true, "after": result[string](stopped, "position")})
			resumed.expectEvents(want...)
		}
	})
}

// TestStaleEvents: a watch that asks for it is told of an outage, and is fresh only after the
// changes that it has missed. Other watches receive only the changes.
func TestStaleEvents(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "0") // a cluster without any change has no position to resume from
		g := newGate(t, n)
		told, plain := startDriver(t, l, nil, g.URL), startDriver(t, l, nil, g.URL)
		told.do("watch", "app.>", options{"staleEvents": true})
		plain.do("watch", "app.>")
		for range 2 {
			g.cut()
			if e := result[event](told, "event"); e.Op != "stale" || !strings.Contains(e.Value, g.URL) {
				t.Fatalf("event = %v, want stale with the reason", e)
			}
			first, second := write(t, n, "app.a", "1"), write(t, n, "app.a", "2")
			g.open(t, n)
			told.expectEvents(first, second, event{Op: "fresh", Revision: second.Revision})
			plain.expectEvents(first, second)
		}
	})
}

// TestStaleEventsFromNode: a watch passes on that its only node is stale.
func TestStaleEventsFromNode(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		g := newGate(t, n)
		g.before = staleEvent + "\n"
		d := startDriver(t, l, nil, g.URL)
		d.do("watch", "app.>", options{"staleEvents": true})
		d.expectEvents(event{Op: "stale", Value: g.URL + ": the disk does not respond"})
	})
}

// TestOutageIsLoggedBriefly: warnings name their pattern, and many streams log little more than
// one.
func TestOutageIsLoggedBriefly(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const mirrors = 20
		n := nodetest.Start(t)
		g := newGate(t, n)
		g.cut()
		d := startDriver(t, l, nil, g.URL)
		for i := range mirrors {
			d.do("mirror", fmt.Sprint("app.", i), options{"wait": false})
		}
		d.awaitLog("further watches with this problem are not logged")
		g.open(t, n)
		wait.Eventually(t, "the outage is over", func() bool {
			return g.watches.Load() >= mirrors && strings.Count(d.stderr.String(), " is current again") >= 3
		})
		lines := strings.Split(strings.TrimSpace(d.stderr.String()), "\n")
		if len(lines) > mirrors/2 || slices.ContainsFunc(lines, func(line string) bool { return !strings.HasPrefix(line, "app.") }) {
			t.Errorf("log = %q, want a few lines that each start with a pattern", lines)
		}
	})
}

// TestSlowWatch: a loop that falls behind by more than the node's backlog for a watch still
// receives every change.
func TestSlowWatch(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		g := newGate(t, n)
		d := startDriver(t, l, nil, g.URL)
		d.do("watch", "app.>")
		g.flow.Lock()
		var want []event
		for range 4 { // fills the buffers of the connection
			want = append(want, write(t, n, "app.large", strings.Repeat("x", 1<<20-8<<10)))
		}
		for i := range 1500 {
			want = append(want, write(t, n, "app.n", fmt.Sprint(i)))
		}
		g.flow.Unlock()
		d.expectEvents(want...)
		d.awaitLog("too slow")
	})
}

// TestBacklogDoesNotStarveEventLoop: other tasks run while a loop that never pauses works through
// pending events.
func TestBacklogDoesNotStarveEventLoop(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var puts []node.Op
		for i := range 100 {
			puts = append(puts, node.OpPut(fmt.Sprint("app.", i), []byte("x")))
		}
		batch(t, n, puts...)
		if got := start(t, nil, l.script("backlog"), n.HTTPURL()).line(); got != "1" {
			t.Errorf("the loop handled %s slow events in one turn of the event loop, want 1", got)
		}
	})
}

// TestBusyEventLoopIsShared: watches with a backlog together get about as much time as the other
// tasks.
func TestBusyEventLoopIsShared(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var puts []node.Op
		for i := range 100 {
			puts = append(puts, node.OpPut(fmt.Sprint("app.", i), []byte("x")))
		}
		batch(t, n, puts...)
		wait.Retry(t, func() error { // the counts measure time slices
			var turns, most int
			if _, err := fmt.Sscan(start(t, nil, l.script("share"), n.HTTPURL()).line(), &turns, &most); err != nil {
				t.Fatal(err)
			}
			if turns > 80 || most > 100 {
				return fmt.Errorf("300 events took %d turns with up to %d each, want about 15 with 25", turns, most)
			}
			return nil
		})
	})
}

// TestMirrorWithoutWaiting: a mirror can be opened during an outage, and filled later.
func TestMirrorWithoutWaiting(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		g := newGate(t, n)
		g.cut()
		d := startDriver(t, l, nil, g.URL)
		d.do("mirror", "app.>", options{"wait": false})
		if got := result[mirrored](d, "peek"); got.Stale == "" || len(got.Values) > 0 {
			t.Errorf("the new mirror is %+v; want it empty and stale", got)
		}
		d.fails("Unavailable", "wait", 0, 0.1)
		d.send("next")
		g.open(t, n)
		if got := string(d.succeeded()); !strings.Contains(got, "app.a") {
			t.Errorf("the first state is %s", got)
		}
		wait.Eventually(t, "the mirror is current", func() bool { return result[mirrored](d, "peek").Stale == "" })
	})
}

// TestMirrorWait: wait returns once the mirror includes a revision, even if that did not change any
// of its keys.
func TestMirrorWait(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		g := newGate(t, n)
		d := startDriver(t, l, nil, g.URL)
		d.do("mirror", "app.>")
		g.flow.Lock()
		revision := write(t, n, "app.a", "1").Revision
		d.fails("Unavailable", "wait", revision, 0.1)
		g.flow.Unlock()
		d.do("wait", revision)
		if got := result[mirrored](d, "peek"); got.Values["app.a"] != "1" {
			t.Errorf("after the wait the mirror is %+v", got)
		}
		d.do("wait", write(t, n, "other", "1").Revision)
	})
}

// TestMirrorWaitAtFrozenNode: wait reconnects to learn the node's revision. The host of a frozen
// node still accepts connections, and they must not count as signs of life.
func TestMirrorWaitAtFrozenNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		var frozen atomic.Bool
		d := startDriver(t, l, nil, intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			if !frozen.Load() {
				w.Header().Set("Watch-Silence", "2")
				fmt.Fprint(w, "event: synced\ndata: {}\nid: 1-5f0c2a91\n\n")
				_ = http.NewResponseController(w).Flush()
			}
			<-r.Context().Done()
		}))
		d.do("mirror", "app.>")
		frozen.Store(true)
		wait.Eventually(t, "the mirror is stale", func() bool {
			d.fails("Unavailable", "wait", 2, 0.5)
			return result[mirrored](d, "peek").Stale != ""
		})
	})
}

// TestMirrorPrefersNodeWithLeader: a new mirror does not settle for the old state of a partitioned
// node.
func TestMirrorPrefersNodeWithLeader(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		partitioned := intercept(t, n, func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			fmt.Fprint(w, "event: stale\ndata: {\"error\":\"no leader\"}\n\nevent: synced\ndata: {}\nid: 1-5f0c2a91\n\n")
		})
		d := startDriver(t, l, nil, partitioned, n.HTTPURL())
		d.do("mirror", "app.>")
		if got := result[mirrored](d, "peek"); !maps.Equal(got.Values, values{"app.a": "1"}) || got.Stale != "" {
			t.Errorf("the new mirror is %+v", got)
		}
	})
}

// TestFrozenWatch: what has waited in the socket of a frozen process does not make its watch
// current. A consumer that was merely busy for as long keeps its connection.
func TestFrozenWatch(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const pause = 1500 * time.Millisecond
		n := nodetest.Start(t)
		wait.InTime(t, "the work between the sleeps", pause/5, func() (time.Duration, error) {
			g := newGate(t, n)
			g.silence = "1"
			d := startDriver(t, l, nil, g.URL)
			d.do("put", "warm", "up") // a process needs longer for its first request
			began := time.Now()
			d.do("watch", "app.>", options{"staleEvents": true})
			want := write(t, n, "app.a", "1")
			time.Sleep(pause)
			if got := result[event](d, "event"); got != want {
				return time.Since(began) - pause, fmt.Errorf("a busy consumer receives %v, want %v", got, want)
			}
			d.send("event")
			time.Sleep(pause / 5)
			d.awaitIdle()
			d.signal(syscall.SIGSTOP)
			took := time.Since(began) - pause - pause/5
			time.Sleep(pause / 5)
			want = write(t, n, "app.a", "2")
			time.Sleep(pause)
			d.signal(syscall.SIGCONT)
			if got := d.succeeded(); !strings.Contains(string(got), "frozen") {
				return took, fmt.Errorf("after the thaw, the watch yields %s, want stale", got)
			}
			if got := result[event](d, "event"); got != want {
				return took, fmt.Errorf("the watch resumes with %v, want %v", got, want)
			}
			return took, nil
		})
	})
}

// TestFreezeCostsNoChange: a watch and a mirror receive the changes that have waited for them,
// although they cannot reconnect. They are stale until they can.
func TestFreezeCostsNoChange(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		const silence = 2 * time.Second // after which the client ends a connection
		wait.InTime(t, "the time before the freeze", silence, func() (time.Duration, error) {
			n := nodetest.Start(t)
			g := newGate(t, n)
			g.silence = fmt.Sprint(silence.Seconds())
			d := startDriver(t, l, nil, g.URL)
			began := time.Now()
			d.do("mirror", "app.n")
			d.do("watch", "app.>", options{"staleEvents": true})
			d.send("event")
			time.Sleep(300 * time.Millisecond) // nothing shows when the watch has started to read
			d.awaitIdle()
			d.signal(syscall.SIGSTOP)
			took := time.Since(began)
			g.to.Store(nil)
			time.Sleep(300 * time.Millisecond)
			var want []event
			for i := range 100 {
				want = append(want, write(t, n, "app.n", fmt.Sprintf("%2000d", i)))
			}
			time.Sleep(silence) // the freeze itself
			d.signal(syscall.SIGCONT)
			if got := d.succeeded(); !strings.Contains(string(got), "frozen") {
				return took, fmt.Errorf("after the thaw, the watch yields %.100s, want stale", got)
			}
			reopen := time.AfterFunc(wait.Timeout/2, func() { g.open(t, n) })
			defer reopen.Stop()
			for _, e := range want {
				if got := result[event](d, "event"); got != e {
					return took, fmt.Errorf("the watch yields %s at revision %d, want the put at %d", got.Op, got.Revision, e.Revision)
				}
			}
			var got mirrored
			wait.Eventually(t, "the mirror has the last change", func() bool {
				got = result[mirrored](d, "peek")
				return got.Values["app.n"] == want[len(want)-1].Value
			})
			if !reopen.Stop() {
				return took, errors.New("the changes arrived only after a reconnect")
			}
			if got.Stale == "" {
				t.Error("changes that have waited made the mirror current")
			}
			g.open(t, n)
			wait.Eventually(t, "the mirror is current", func() bool { return result[mirrored](d, "peek").Stale == "" })
			return took, nil
		})
	})
}

// TestThrottledProcessKeepsArrivedChanges: after a freeze, a process with little CPU still reads
// the changes that have waited for it. That ends after a second, because it might otherwise never
// reconnect.
func TestThrottledProcessKeepsArrivedChanges(t *testing.T) {
	eachOf(t, func(t *testing.T, l language) {
		const sent = 30
		n := nodetest.Start(t)
		for millisPerKB, wantAll := range map[string]bool{"20": true, "200": false} {
			frozen, arrived := make(chan struct{}), new(atomic.Bool)
			url := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
				fmt.Fprint(w, "id: 1-5f0c2a91\n\n")
				_ = http.NewResponseController(w).Flush()
				select {
				case <-frozen:
				case <-r.Context().Done():
					return
				}
				for i := range sent {
					fmt.Fprintf(w, `data: {"op":"put","key":"app.n","value":"%900[1]d","revision":%[1]d}`+"\nid: %[1]d-5f0c2a91\n\n", i+2)
				}
				_ = http.NewResponseController(w).Flush()
				arrived.Store(true)
				<-r.Context().Done()
			})
			p := start(t, nil, l.script("throttled"), url, millisPerKB)
			p.line()
			close(frozen)
			wait.Eventually(t, "the changes have been sent", arrived.Load)
			fmt.Fprintln(p.stdin)
			if got := p.line(); (got == fmt.Sprint(sent)) != wantAll {
				t.Errorf("at %s ms per kB, the watch reconnected after %s of %d changes; want all: %v", millisPerKB, got, sent, wantAll)
			}
		}
	}, javascript)
}

// TestThawedMirrorRecoversUnderLoad: a connection that is never idle does not keep a mirror stale
// after a freeze.
func TestThawedMirrorRecoversUnderLoad(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		g := newGate(t, n)
		g.silence = "1"
		d := startDriver(t, l, nil, g.URL)
		d.do("mirror", "app.>")
		d.signal(syscall.SIGSTOP)
		time.Sleep(1500 * time.Millisecond) // the freeze itself
		put(t, n, "app.n", "x")
		d.signal(syscall.SIGCONT)
		for ctx := wait.Bounded(t); result[mirrored](d, "peek").Stale != ""; put(t, n, "app.n", "x") {
			if ctx.Err() != nil {
				t.Fatal("the mirror stays stale")
			}
		}
	})
}
