//go:build clients

package clients_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// unevenCluster is three nodes, of which only the last still holds the changes after a position.
type unevenCluster struct {
	nodes    []*node.Node
	position string
	changes  []event
}

func startUnevenCluster(t *testing.T) (c unevenCluster) {
	c.nodes = nodetest.Cluster(t, 3, func(config *node.Config) {
		if config.ID != "n3" {
			config.Ring = fanout.RingOptions{Slots: 16}
		}
	})
	writer := startDriver(t, python, nil, c.nodes[0].HTTPURL())
	apply := func(value string) event {
		revision := result[uint64](writer, "put", "app.a", value, 3600) // with a TTL, the history cannot replay it
		for _, n := range c.nodes {
			wait.Eventually(t, "the node has applied the put", func() bool { return n.Revision() >= revision })
		}
		return event{"put", "app.a", value, revision}
	}
	apply("first")
	c.position = positionOf(t, c.nodes[0])
	for i := range 40 {
		c.changes = append(c.changes, apply(fmt.Sprint(i)))
	}
	return c
}

// proxy forwards requests to a node, whatever their host name.
func (c unevenCluster) proxy(t *testing.T, i int) http.Handler {
	to := mustParse(t, c.nodes[i].HTTPURL())
	return &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(to) }}
}

// TestWatchTriesOtherNodesBeforeReset: a watch reports a reset only if no node that it can reach
// holds its changes, however it finds the nodes.
func TestWatchTriesOtherNodesBeforeReset(t *testing.T) {
	t.Parallel()
	c := startUnevenCluster(t)
	first, second, complete := c.nodes[0].HTTPURL(), c.nodes[1].HTTPURL(), c.nodes[2].HTTPURL()
	down := intercept(t, c.nodes[0], func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		http.Error(w, "the node is down", http.StatusBadGateway)
	})
	// A follower that installs a snapshot sends a reset in the middle of a stream.
	installing := intercept(t, c.nodes[0], func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		fmt.Fprintf(w, "id: %s\n\nevent: reset\ndata: {}\n\n", c.position)
	})
	frozen := intercept(t, c.nodes[0], func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() })
	var turn atomic.Int64
	proxies := []http.Handler{c.proxy(t, 0), c.proxy(t, 1), c.proxy(t, 2)}
	balancer := intercept(t, c.nodes[0], func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		proxies[(turn.Add(1)-1)%3].ServeHTTP(w, r)
	})
	reset := []event{{Op: "reset"}}
	for name, test := range map[string]struct {
		urls    []string
		initial bool
		want    []event
	}{
		"the last node holds them":    {[]string{first, second, complete}, false, c.changes},
		"with the current values":     {[]string{first, second, complete}, true, c.changes},
		"a node in between is down":   {[]string{first, down, second, complete}, false, c.changes},
		"a node in between is frozen": {[]string{first, frozen, complete}, false, c.changes},
		"a reset after the start":     {[]string{installing, complete}, false, c.changes},
		"behind a load balancer":      {[]string{balancer}, false, c.changes},
		"no node holds them":          {[]string{first, second}, false, reset},
		"the other node is down":      {[]string{first, down}, false, reset},
	} {
		for _, l := range httpClients {
			t.Run(name+"/"+string(l), func(t *testing.T) {
				turn.Store(0)
				d := startDriver(t, l, nil, test.urls...)
				d.do("watch", "app.>", options{"after": c.position, "initial": test.initial})
				d.expectEvents(test.want...)
			})
		}
	}
	t.Run("one name for all nodes", func(t *testing.T) {
		_, port, _ := net.SplitHostPort(freeport.Address(t))
		for i, proxy := range proxies {
			listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.%d:%s", i+1, port))
			if err != nil {
				t.Fatal(err)
			}
			server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: proxy}}
			server.Start()
			t.Cleanup(func() { server.Config.Close() })
		}
		for _, l := range []language{python, javascript} {
			if got := start(t, nil, l.script("resume"), "http://nodes.test:"+port, c.position).line(); got != "put" {
				t.Errorf("%s: the first event is %s, want put", l, got)
			}
		}
	})
}

// TestPurgedChangeCausesReset: every node accepts the position, and fails at the same change. The
// search for another node still ends.
func TestPurgedChangeCausesReset(t *testing.T) {
	eachClient(t, func(t *testing.T, l language) {
		n := nodetest.Start(t)
		put(t, n, "app.a", "1")
		position := positionOf(t, n)
		put(t, n, "app.secret", "1")
		d := startDriver(t, l, nil, n.HTTPURL())
		d.do("purge", "app.secret")
		d.do("watch", "app.>", options{"after": position})
		d.expectEvents(event{Op: "reset"})
		d.expectEvents(write(t, n, "app.a", "2"))
	})
}
