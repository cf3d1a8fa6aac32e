//go:build clients

package clients_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// intercept returns the URL of a server that passes each request to handle, along with a proxy to
// the node.
func intercept(t *testing.T, n *node.Node, handle func(http.ResponseWriter, *http.Request, http.Handler)) string {
	return interceptServer(t, n, handle).URL
}

func interceptServer(t *testing.T, n *node.Node, handle func(http.ResponseWriter, *http.Request, http.Handler)) *httptest.Server {
	to, err := url.Parse(n.HTTPURL())
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, proxy) }))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server
}

// TestKeyThatIsNotUTF8: a key from a list can be used in every other request.
func TestKeyThatIsNotUTF8(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		d := startDriver(t, l, nil, n.HTTPURL())
		d.do("batch", json.RawMessage(`{"a\udcff😀": "1"}`))
		if _, err := n.Get(t.Context(), "a\xff😀"); err != nil {
			t.Fatal(err)
		}
		if list := string(d.do("entries", ">")); !strings.Contains(list, `"a\udcff`) {
			t.Errorf("the list is %s", list)
		}
		d.do("delete", json.RawMessage(`"a\udcff😀"`))
	})
}

// TestAuthor: a custom author reaches the history unchanged.
func TestAuthor(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		const author = "Zoë 李"
		d := startDriver(t, l, options{"author": author}, nodetest.Start(t).HTTPURL())
		d.do("batch", values{"a": "1"})
		if got := result[[]version](d, "history", "a"); got[0].Author != author {
			t.Errorf("the author is %q; want %q", got[0].Author, author)
		}
	})
}

// TestLostResponse: a write whose response is lost is retried at the next node, and applied once.
func TestLostResponse(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		lossy := intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			response := httptest.NewRecorder()
			if node.ServeHTTP(response, r); response.Code == http.StatusOK {
				panic(http.ErrAbortHandler)
			}
			replay(w, response) // the first attempt only fetches a reading
		})
		for _, command := range [][]any{{"cas", "a", 0, "1"}, {"delete", "a"}, {"batch", values{"b": "1"}}} {
			before := n.Revision()
			if revision := result[uint64](startDriver(t, l, nil, lossy, n.HTTPURL()), command...); revision != before+1 {
				t.Errorf("%v has the revision %d; want %d", command, revision, before+1)
			}
		}
	})
}

// TestFailedRequests: the error tells whether a write may have been applied.
func TestFailedRequests(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		impatient := options{"timeout": 2}
		startDriver(t, l, impatient, "http://"+freeport.Address(t)).fails("Unavailable", "put", "a", "1")

		done := t.Context().Done()
		silent := startDriver(t, l, impatient, intercept(t, n, func(http.ResponseWriter, *http.Request, http.Handler) { <-done }))
		silent.fails("UnknownOutcome", "put", "a", "1")
		silent.fails("Unavailable", "get", "a")

		misrouted := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) })
		startDriver(t, l, nil, misrouted).fails(map[language]string{python: "Error", javascript: "WatchcastError"}[l], "get", "a")

		d := startDriver(t, l, nil, n.HTTPURL())
		d.fails("BadRequest", "entries", "a.>.b")
		d.fails("BadRequest", "mirror", "a.>.b")
		d.fails("BadRequest", "put", "a", "1", 0)
		d.do("put", "a", "permanent")
		d.fails("Conflict", "hold", "a", "1", longTTL)
	})
}

// TestLanguageFeatures runs the tests of what only one package has, such as forks, asyncio's
// cancellation and AbortSignal.
func TestLanguageFeatures(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		p := start(t, nil, l.script("api"), nodetest.Start(t).HTTPURL(), "http://"+freeport.Address(t))
		if err := proctest.Wait(t, p.cmd); err != nil {
			t.Error(err)
		}
	})
}

// TestDeleteAllWithVanishedKey: a key that is deleted between the list and the batch does not save
// the others.
func TestDeleteAllWithVanishedKey(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		batch(t, n, node.OpPut("a", nil), node.OpPut("b", nil), node.OpPut("c", nil))
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPost {
				n.Delete(r.Context(), "b") // fails after the first time
			}
			node.ServeHTTP(w, r)
		}))
		if deleted := result[int](d, "clear", ">"); deleted != 2 {
			t.Errorf("deleted %d keys; want 2", deleted)
		}
		d.awaitKeys(">", 0)
	})
}

// TestDeleteAllTakesOneRevisionIfItFits, also if a key vanishes. A batch may fill only a quarter of
// the ring.
func TestDeleteAllTakesOneRevisionIfItFits(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t, func(c *node.Config) { c.Ring.Slots = 1024 })
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPost {
				n.Delete(r.Context(), "k0") // fails after the first time
			}
			node.ServeHTTP(w, r)
		}))
		for _, keys := range []int{200, 300} {
			for i := 0; i < keys; i += 100 {
				var puts []node.Op
				for k := range 100 {
					puts = append(puts, node.OpPut(fmt.Sprint("k", i+k), nil))
				}
				batch(t, n, puts...)
			}
			w, err := n.Watch(wait.Bounded(t), ">", fanout.WithBuffer(keys))
			if err != nil {
				t.Fatal(err)
			}
			if deleted := result[int](d, "clear", ">"); deleted != keys-1 {
				t.Fatalf("deleted %d keys; want %d", deleted, keys-1)
			}
			revisions := make(map[uint64]bool)
			for range keys {
				e, err := w.Next(wait.Bounded(t))
				if err != nil {
					t.Fatal(err)
				}
				revisions[e.Revision] = true
			}
			w.Stop()
			if fits := keys == 200; fits != (len(revisions) == 2) {
				t.Errorf("k0 and the other %d keys were deleted in %d revisions", keys-1, len(revisions))
			}
		}
	})
}

// TestUserRights: a user who is limited to a prefix can lock and fence there, and gets an error
// elsewhere.
func TestUserRights(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		users := filepath.Join(t.TempDir(), "users.conf")
		text := `authorization { users = [{ user: shop, password: "geheim: ü", keys: { write: ["shop"] } }] }`
		if err := os.WriteFile(users, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
		d := startDriver(t, l, options{"user": "shop", "password": "geheim: ü"}, n.HTTPURL())
		d.do("lock", "shop.job", longTTL)
		d.do("batch", values{"shop.report": "1"}, "shop.job")
		d.fails("Forbidden", "put", "other", "1")
		d.fails("Forbidden", "lock", "other", longTTL)
		d.fails("Forbidden", "mirror", "other")
		startDriver(t, l, options{"user": "shop", "password": "wrong"}, n.HTTPURL()).fails("Unauthorized", "get", "shop.report")
	})
}

// TestWaiterWatches: a contender lists the queue when it joins and when its predecessor leaves, and
// never in between.
func TestWaiterWatches(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var lists, renewals atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			switch r.URL.Path {
			case "/v1/kv":
				lists.Add(1)
			case "/v1/batch":
				renewals.Add(1)
			}
			node.ServeHTTP(w, r)
		}))
		put(t, n, "job.lock.holder", "")
		d.send("lock", "job", 16)
		wait.Eventually(t, "the contender has renewed its key twice", func() bool { return renewals.Load() > 2 })
		if _, err := n.Delete(t.Context(), "job.lock.holder"); err != nil {
			t.Fatal(err)
		}
		d.succeeded()
		if lists.Load() > 4 { // allows for retries on a busy machine
			t.Errorf("the contender listed the queue %d times; want 2", lists.Load())
		}
	})
}

// TestLeaseEndsByTimer: a lock is lost on time even if a renewal neither completes nor times out.
func TestLeaseEndsByTimer(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var stalled atomic.Bool
		done := t.Context().Done()
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/watch" { // so that the holder cannot see its key expire
				<-done
			} else if !stalled.Load() {
				node.ServeHTTP(w, r)
			} else {
				trickle(w, r)
			}
		}))
		d.do("lock", "job", 3)
		stalled.Store(true)
		d.fails("LockLost", "lost", "job")
	})
}

// trickle sends a response that never ends.
func trickle(w http.ResponseWriter, r *http.Request) {
	for tick := time.Tick(20 * time.Millisecond); r.Context().Err() == nil; <-tick {
		w.Write([]byte(" "))
		http.NewResponseController(w).Flush()
	}
}

// TestLockOnLaggingNode: a watch on a node that has not yet applied the holder's key does not end
// the lock.
func TestLockOnLaggingNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var watches atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.URL.Path == "/v1/watch" && watches.Add(1) == 1 {
				w.Write([]byte("event: synced\ndata: {}\nid: 1-5f0c2a91\n\n"))
				return
			}
			node.ServeHTTP(w, r)
		}))
		d.do("lock", "job", longTTL)
		wait.Eventually(t, "the holder has resumed its watch", func() bool { return watches.Load() > 1 })
		if !result[bool](d, "held", "job") {
			t.Error("the lock is lost")
		}
	})
}

// TestBurstInJavaScript: puts beyond the window wait in order, and hold up neither reads nor
// renewals. Only a burst of over 2,048 is paced, and it gets more places only while the process has
// time for them.
func TestBurstInJavaScript(t *testing.T) {
	t.Parallel()
	if got := start(t, nil, javascript.script("burst")).line(); got != "done" {
		t.Errorf("the script printed %q, want done", got)
	}
}

// TestSystemCAsAreLoadedOnce: Python loads them again only after a failed verification, which lets
// it find a new CA.
func TestSystemCAsAreLoadedOnce(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t)
	dir := t.TempDir()
	files := node.HTTPTLS{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem")}
	writeFile(t, files.Cert, string(cert))
	writeFile(t, files.Key, string(key))
	n := nodetest.Start(t, func(c *node.Config) { c.HTTPTLS = files })
	p := start(t, []string{"SSL_CERT_FILE=" + filepath.Join(dir, "system.pem")}, python.script("trust"), n.HTTPURL(), files.Cert)
	if loads := p.line(); loads != "1" {
		t.Errorf("16 connections loaded the CAs %s times; want once", loads)
	}
}

// TestDeleteAllSkipsLocks, unless the pattern spells out their token. Other keys with a TTL, and
// permanent keys that are named like a lock, are deleted.
func TestDeleteAllSkipsLocks(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n, ttl := nodetest.Start(t), node.TTL(time.Hour)
		batch(t, n, node.OpPut("jobs.a.lock.x", nil, ttl), node.OpPut("jobs.lock.b.lock.x", nil, ttl),
			node.OpPut("jobs.db.lock.timeout", nil), node.OpPut("jobs.a.unlock.x", nil, ttl), node.OpPut("lock.x", nil, ttl))
		d := startDriver(t, l, nil, n.HTTPURL())
		for _, step := range []struct {
			pattern string
			deleted int
		}{{">", 3}, {"jobs.*.*.*", 0}, {"jobs.lock.>", 0}, {"jobs.*.lock.*", 1}, {"jobs.lock.b.lock.x", 1}} {
			if deleted := result[int](d, "clear", step.pattern); deleted != step.deleted {
				t.Errorf("%s deleted %d keys; want %d", step.pattern, deleted, step.deleted)
			}
		}
	})
}
