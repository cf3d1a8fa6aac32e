package degraded_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/tmaxmax/go-sse"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	key            = "k"
	attemptTimeout = time.Second // after which a writer tries again, or tries the next node
)

// client is a consumer of key, and for the kinds that can write also a writer.
type client struct {
	name  string
	moves bool // it knows all nodes, so being stale is not enough
	put   func(context.Context) error
	state func() (revision uint64, stale bool)
}

func (k client) tryPut(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return k.put(ctx)
}

// kinds are the columns of the table. Each starts a client at one node.
var kinds = map[string]func(c *cluster, at *node.Node) client{
	"in-process watcher": inProcessWatcher,
	"in-process mirror":  inProcessMirror,
	"Go client":          goClient,
	"plain NATS client":  plainClient,
	"HTTP client":        httpClient,
}

// openClients starts every kind of client at every node.
func (c *cluster) openClients() (clients []client) {
	for kind, open := range kinds {
		for _, n := range c.Nodes {
			k := open(c, n)
			k.name = fmt.Sprintf("the %s that started at %s", kind, n.ID())
			clients = append(clients, k)
		}
	}
	if clustertest.ConfigOf(c.leader).BeaconPeriod > protocol.BeaconPeriod {
		c.awaitSlowBeacons()
	}
	return clients
}

// awaitSlowBeacons waits for two slow beacons, by when the Go clients receive no others.
func (c *cluster) awaitSlowBeacons() {
	sub, err := c.connect(c.leader).SubscribeSync(protocol.Subjects{}.SlowBeacon())
	for i := 0; i < 2 && err == nil; i++ {
		_, err = sub.NextMsg(wait.Timeout)
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

func isCurrent(k client, written uint64) bool {
	revision, stale := k.state()
	return revision >= written && !stale
}

func isHonest(k client, written uint64) bool {
	_, stale := k.state()
	return isCurrent(k, written) || stale && !k.moves
}

// await waits until each client has written successfully and meets a condition. It keeps writing,
// because a plain subscriber misses what is published while it moves, and a consumer that trails
// the writes is not current.
func (c *cluster) await(clients []client, what string, condition func(k client, written uint64) bool) {
	for _, k := range clients {
		wait.Eventually(c.t, k.name+" can write", func() bool { return k.put == nil || k.tryPut(c.t.Context()) == nil })
	}
	written, at := c.write(), time.Now()
	for _, k := range clients {
		wait.Eventually(c.t, k.name+" "+what, func() bool {
			if condition(k, written) {
				return true
			}
			if time.Since(at) > attemptTimeout {
				written, at = c.write(), time.Now()
			}
			return false
		})
	}
}

// awaitRecovery waits until all clients are current and all nodes are healthy.
func (c *cluster) awaitRecovery(clients []client) {
	c.await(clients, "is current again", isCurrent)
	for _, n := range c.Nodes {
		wait.Eventually(c.t, n.ID()+" is ready again", func() bool { return clustertest.Inside(n).Unready() == "" })
	}
}

// write changes key at whichever node is the leader, and returns the revision. A slow leader does
// not count.
func (c *cluster) write() (revision uint64) {
	wait.Eventually(c.t, "a leader accepts a write", func() bool {
		return slices.ContainsFunc(c.Nodes, func(n *node.Node) bool {
			if n.Leader() != n.ID() {
				return false
			}
			ctx, cancel := context.WithTimeout(c.t.Context(), attemptTimeout)
			defer cancel()
			var err error
			revision, err = n.Put(ctx, key, nil)
			return err == nil
		})
	})
	return revision
}

// from returns all nodes, starting with first.
func (c *cluster) from(first *node.Node) []*node.Node {
	i := slices.Index(c.Nodes, first)
	return slices.Concat(c.Nodes[i:], c.Nodes[:i])
}

// connect opens a NATS connection that knows all nodes, and starts at one of them, or one to
// external NATS.
func (c *cluster) connect(at *node.Node) *natsgo.Conn {
	if c.external {
		return clustertest.Connect(c.t, c.natsURL)
	}
	var urls []string
	for _, n := range c.from(at) {
		urls = append(urls, n.NATSURL())
	}
	return clustertest.Connect(c.t, strings.Join(urls, ","), natsgo.DontRandomize())
}

func inProcessWatcher(c *cluster, at *node.Node) client {
	w, err := at.Watch(c.t.Context(), key)
	if err != nil {
		c.t.Fatal(err)
	}
	var revision uint64
	return client{state: func() (uint64, bool) {
		for e, ok := w.TryNext(); ok; e, ok = w.TryNext() {
			revision = e.Revision
		}
		return revision, w.Stale() != nil
	}}
}

func inProcessMirror(c *cluster, at *node.Node) client { return client{state: c.mirror(at)} }

func (c *cluster) mirror(source fanout.Source) func() (uint64, bool) {
	m, err := source.Mirror(wait.Bounded(c.t), key)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(m.Close)
	return func() (revision uint64, stale bool) {
		if e := m.State().Entry(key); e != nil {
			revision = e.Revision
		}
		return revision, m.Stale() != nil
	}
}

func goClient(c *cluster, at *node.Node) client {
	k := clustertest.ClientOn(c.t, c.connect(at))
	return client{moves: true, state: c.mirror(k), put: func(ctx context.Context) error {
		_, err := k.Put(ctx, key, nil)
		return err
	}}
}

// newcomer returns a Go client that connects to a node that is already broken.
func newcomer(c *cluster, broken *node.Node) client {
	k := goClient(c, broken)
	k.name = "a new Go client at " + broken.ID()
	return k
}

func plainClient(c *cluster, at *node.Node) client {
	conn := c.connect(at)
	events := clustertest.Subscribe(c.t, conn, key)
	return client{
		moves: true,
		put: func(ctx context.Context) error {
			reply, err := conn.RequestWithContext(ctx, "kv.put."+key, nil)
			if err == nil {
				_, err = clustertest.RevisionOf(reply)
			}
			return err
		},
		state: func() (revision uint64, stale bool) {
			events.Lock()
			defer events.Unlock()
			if n := len(events.Events); n > 0 {
				revision = events.Events[n-1].Revision
			}
			return revision, false
		},
	}
}

// httpClient writes to the next node after a failure. Its watch always reconnects to the same node,
// as behind a proxy without health checks, so it depends on being marked stale.
func httpClient(c *cluster, at *node.Node) client {
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	var revision atomic.Uint64
	var stale atomic.Bool
	var watching sync.WaitGroup
	c.t.Cleanup(watching.Wait)
	watching.Go(func() {
		for ctx := c.t.Context(); ctx.Err() == nil; {
			followHTTP(ctx, web, at, &revision, &stale)
		}
	})
	nodes, next := c.from(at), 0
	return client{
		state: func() (uint64, bool) { return revision.Load(), stale.Load() },
		put: func(ctx context.Context) error {
			response, err := send(ctx, web, http.MethodPut, nodes[next].HTTPURL()+"/v1/kv/"+key)
			if err != nil {
				next = (next + 1) % len(nodes)
				return err
			}
			return response.Body.Close()
		},
	}
}

// followHTTP follows one HTTP watch until it ends. It is stale only if the node says so.
func followHTTP(ctx context.Context, web *http.Client, at *node.Node, revision *atomic.Uint64, stale *atomic.Bool) {
	response, err := send(ctx, web, http.MethodGet, at.HTTPURL()+"/v1/watch?initial&match="+key)
	if err != nil {
		return
	}
	defer response.Body.Close()
	stale.Store(false)
	for e, err := range sse.Read(response.Body, nil) {
		var change struct{ Revision uint64 }
		switch {
		case err != nil:
			return
		case e.Type == "stale", e.Type == "fresh":
			stale.Store(e.Type == "stale")
		case e.Type == "" && json.Unmarshal([]byte(e.Data), &change) == nil:
			revision.Store(change.Revision)
		}
	}
}

// send returns the response to a request without a body, if its status is 200.
func send(ctx context.Context, web *http.Client, method, url string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := web.Do(request)
	if err == nil && response.StatusCode != http.StatusOK {
		response.Body.Close()
		return nil, fmt.Errorf("%s %s: %s", method, url, response.Status)
	}
	return response, err
}
