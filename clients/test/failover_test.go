//go:build clients

package clients_test

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

const staleEvent = "event: stale\ndata: {\"error\":\"the disk does not respond\"}\n"

// respond returns a handler with a fixed response.
func respond(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("ETag", `"65812345-20"`) // as nginx sends for a file
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

var storeIsFull = respond(507, `{"code":"quota_exceeded","error":"the store is full"}`)

// hang never responds.
func hang(t *testing.T) http.HandlerFunc {
	return func(http.ResponseWriter, *http.Request) { <-t.Context().Done() }
}

// TestResponseNotFromNode: every call is retried after a response that a proxy has made up,
// whatever that claims.
func TestResponseNotFromNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var next atomic.Pointer[http.HandlerFunc]
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if handler := next.Swap(nil); handler != nil {
				(*handler)(w, r)
				return
			}
			node.ServeHTTP(w, r)
		}))
		for name, handler := range map[string]http.HandlerFunc{
			"no route":         respond(404, "404 page not found"),
			"gateway's JSON":   respond(404, `{"status":404,"error":"Not Found"}`),
			"prefix left on":   httputil.NewSingleHostReverseProxy(mustParse(t, n.HTTPURL()+"/prefix")).ServeHTTP,
			"internal error":   respond(500, "<html>\n<h1>Internal Server Error</h1>\n</html>"),
			"conflict":         respond(409, ""),
			"login is down":    respond(403, "denied"),
			"maintenance page": respond(200, "<html>Back soon</html>"),
			"empty page":       respond(200, ""),
		} {
			want := values{"app.a": name}
			for _, step := range []struct {
				command []any
				want    string
			}{
				{[]any{"put", "app.a", name}, ""},
				{[]any{"get", "app.a"}, name},
				{[]any{"entries", "app.>"}, name},
				{[]any{"history", "app.a"}, name},
				{[]any{"mirror", "app.>"}, ""},
			} {
				next.Store(&handler)
				if got := string(d.do(step.command...)); !strings.Contains(got, step.want) {
					t.Errorf("%s: %v = %s, want it to contain %q", name, step.command, got, step.want)
				}
			}
			if got := result[mirrored](d, "peek").Values; !maps.Equal(got, want) {
				t.Errorf("%s: mirror = %v, want %v", name, got, want)
			}
			d.do("close")
		}
	})
}

// TestLastingResponseNotFromNode: the error says whether the proxy rejects the client, and whether
// a write is in doubt.
func TestLastingResponseNotFromNode(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		for status, want := range map[int]string{401: "Unauthorized", 413: "TooLarge", 500: "UnknownOutcome"} {
			server := httptest.NewServer(respond(status, "from the proxy"))
			t.Cleanup(server.Close)
			timeout := map[bool]int{true: 1, false: 240}[status == 500]
			startDriver(t, l, options{"timeout": timeout}, server.URL).fails(want, "put", "a", "")
		}
	})
}

// TestRedirectedWrite: a write never follows a redirect, which fetch may turn into a GET. It moves
// to the next URL, or fails with the remedy.
func TestRedirectedWrite(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		for _, status := range []int{http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther} {
			t.Run(fmt.Sprint(status), func(t *testing.T) {
				n := nodetest.Start(t)
				put(t, n, "a", `{"revision":1}`) // a GET of it looks like the response to a write
				redirecting := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
					http.Redirect(w, r, n.HTTPURL()+r.RequestURI, status)
				})
				d := startDriver(t, l, options{"timeout": 2}, redirecting)
				d.send("hold", "held", "", longTTL)
				r := d.receive() // the timeout may also interrupt an attempt
				if !strings.Contains(r.Message, "pass the URL that it leads to") && r.Error != "UnknownOutcome" && r.Error != "Unavailable" {
					t.Errorf("hold = %s %s, want an error with the remedy", r.Error, r.Message)
				}
				for _, write := range [][]any{{"put", "a", "2"}, {"batch", values{"a": "3"}}} {
					d.do("connect", []string{redirecting, n.HTTPURL()}, options{})
					if revision := result[uint64](d, write...); revision == 1 || revision != n.Revision() {
						t.Errorf("%v = revision %d, but it has written nothing", write, revision)
					}
				}
			})
		}
	})
}

// TestRejectedRetry: a write whose response was lost stays in doubt if its retry gets a rejection
// that the store does not remember.
func TestRejectedRetry(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		for _, rejection := range []http.HandlerFunc{
			respond(403, "from the proxy"),
			respond(401, `{"code":"unauthorized","error":"the token is wrong"}`),
			respond(413, "from the proxy"),
			respond(400, `{"code":"bad_request","error":"keep_ttl is unknown"}`),
			respond(500, `{"code":"internal","error":"corrupt data"}`),
			respond(501, `{"code":"not_implemented","error":"the log format is too old"}`),
			storeIsFull,
		} {
			var applied atomic.Bool
			d := startDriver(t, l, nil, intercept(t, nodetest.Start(t), func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.Method == http.MethodGet {
					node.ServeHTTP(w, r)
					return
				}
				if applied.Swap(true) {
					rejection(w, r)
					return
				}
				node.ServeHTTP(httptest.NewRecorder(), r)
				w.WriteHeader(http.StatusBadGateway)
			}))
			d.readClock()
			d.fails("UnknownOutcome", "put", "a", "")
		}
	})
}

// TestRejectedRenewalsPause: a lock that knows several addresses does not flood a proxy that
// rejects its renewals.
func TestRejectedRenewalsPause(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		var rejecting atomic.Bool
		var rejected atomic.Int64
		proxy := func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if rejecting.Load() && r.Method == http.MethodPost {
				rejected.Add(1)
				respond(403, "from the proxy")(w, r)
				return
			}
			node.ServeHTTP(w, r)
		}
		d := startDriver(t, l, nil, intercept(t, n, proxy), intercept(t, n, proxy))
		d.do("lock", "job", 4)
		rejecting.Store(true)
		d.fails("LockLost", "lost", "job")
		if got := rejected.Load(); got > 30 {
			t.Errorf("rejected renewals = %d, want at most 30", got)
		}
	})
}

// TestLockThroughProxyErrors: a proxy's responses to renewals do not end a lock.
func TestLockThroughProxyErrors(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		statuses := []int{404, 500, 409, 403, 403}
		var renewals atomic.Int64
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			if r.Method == http.MethodPost {
				if i := int(renewals.Add(1)) - 2; i >= 0 && i < len(statuses) { // the first starts the lease
					respond(statuses[i], "from the proxy")(w, r)
					return
				}
			}
			node.ServeHTTP(w, r)
		}))
		d.do("lock", "job", 24)
		wait.Eventually(t, "a renewal has reached the node", func() bool {
			if !result[bool](d, "held", "job") {
				t.Fatal("the lock is lost")
			}
			return int(renewals.Load()) > len(statuses)+1
		})
	})
}

// TestWatchIsNotCompressed: a client asks proxies not to compress its watch, which would hold
// events back. A browser cannot, so the node asks too.
func TestWatchIsNotCompressed(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		proxy := httputil.NewSingleHostReverseProxy(mustParse(t, n.HTTPURL()))
		proxy.ModifyResponse = func(r *http.Response) error {
			got := [3]string{r.Request.Header.Get("Accept-Encoding"), r.Header.Get("Content-Encoding"), r.Header.Get("Cache-Control")}
			if want := [3]string{"identity", "identity", "no-store, no-transform"}; got != want {
				t.Errorf("Accept-Encoding, Content-Encoding and Cache-Control = %q, want %q", got, want)
			}
			return nil
		}
		startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			proxy.ServeHTTP(w, r)
		})).do("mirror", "app.>")
	})
}

// TestNameWithSeveralAddresses: a client leaves an address that accepts connections but is silent,
// and still sends and verifies the name.
func TestNameWithSeveralAddresses(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		cert, _ := certificate(t) // also for example.com
		ca := filepath.Join(t.TempDir(), "ca.pem")
		if err := os.WriteFile(ca, cert, 0o600); err != nil {
			t.Fatal(err)
		}
		_, port, _ := net.SplitHostPort(freeport.Address(t))
		name := "example.com:" + port
		proxy := httputil.NewSingleHostReverseProxy(mustParse(t, n.HTTPURL()))
		for ip, handler := range map[string]http.HandlerFunc{ // 127.0.0.2 refuses connections
			"127.0.0.1": hang(t),
			"127.0.0.3": func(w http.ResponseWriter, r *http.Request) {
				if r.Host != name || r.TLS.ServerName != "example.com" {
					t.Errorf("Host = %q and the TLS name = %q, want %q", r.Host, r.TLS.ServerName, name)
				}
				r.Host = "localhost"
				proxy.ServeHTTP(w, r)
			},
		} {
			listener, err := net.Listen("tcp", net.JoinHostPort(ip, port))
			if err != nil {
				t.Fatal(err)
			}
			server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: handler}}
			server.StartTLS()
			t.Cleanup(server.Close)
		}
		p := start(t, []string{"SSL_CERT_FILE=" + ca, "NODE_EXTRA_CA_CERTS=" + ca}, l.script("addresses"), "https://"+name)
		if got := p.line(); got != "1 2" {
			t.Errorf("the program printed %q, want %q", got, "1 2")
		}
	})
}

// TestUnhealthyNodeIsLeft: writes, watches and mirrors move away from a node that is still running
// but says that it is stale, whether it rejects writes or never responds to them.
func TestUnhealthyNodeIsLeft(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		for _, writes := range []http.HandlerFunc{hang(t), respond(503, `{"code":"unavailable","error":"the disk does not respond"}`)} {
			n := nodetest.Start(t)
			fault := make(chan struct{})
			unhealthy := intercept(t, n, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
				if r.Method == http.MethodGet {
					turnStale(t, n, w, fault)
				} else {
					writes(w, r)
				}
			})
			reader, writer := startDriver(t, l, nil, unhealthy, n.HTTPURL()), startDriver(t, l, nil, unhealthy, n.HTTPURL())
			reader.do("watch", "app.>")
			reader.do("mirror", "app.>")
			close(fault)
			reader.expectEvents(event{"put", "app.a", "1", result[uint64](writer, "put", "app.a", "1")})
			reader.awaitState(values{"app.a": "1"})
		}
	})
}

// TestStaleNodeBehindBalancer: a client that has only one address reconnects, so that the balancer
// can choose again.
func TestStaleNodeBehindBalancer(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		fault := make(chan struct{})
		var first sync.Once
		d := startDriver(t, l, nil, intercept(t, n, func(w http.ResponseWriter, r *http.Request, node http.Handler) {
			first.Do(func() {
				node = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { turnStale(t, n, w, fault) })
			})
			node.ServeHTTP(w, r)
		}))
		d.do("mirror", "app.>")
		close(fault)
		put(t, n, "app.a", "1")
		d.awaitState(values{"app.a": "1"})
	})
}

// turnStale serves a watch without keys. After the fault it reports that it is stale, and sends
// only keepalives.
func turnStale(t *testing.T, n *node.Node, w http.ResponseWriter, fault <-chan struct{}) {
	send := func(text string) bool {
		fmt.Fprint(w, text)
		return http.NewResponseController(w).Flush() == nil && t.Context().Err() == nil
	}
	id := "id: " + positionOf(t, n) + "\n\n"
	send(id)
	select {
	case <-fault:
	case <-t.Context().Done():
	}
	for ok, tick := send(staleEvent+id), time.Tick(100*time.Millisecond); ok; ok = send(": nothing new\n\n") {
		<-tick
	}
}

// positionOf returns the node's revision with its cluster, as in the ID of an event.
func positionOf(t *testing.T, n *node.Node) string {
	var status struct{ Cluster string }
	if !(member{http: strings.TrimPrefix(n.HTTPURL(), "http://")}).get("/v1/status", &status) {
		t.Error("the node does not serve its status")
	}
	return fmt.Sprintf("%d-%.8s", n.Revision(), status.Cluster)
}

func mustParse(t *testing.T, address string) *url.URL {
	t.Helper()
	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	return u
}
