package kvapi

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
)

// fake is a node and its store in one. Tests embed it, and override what they need.
type fake interface {
	Node
	service.Store
}

// serving is a [Node] whose store is the fake itself, with all its overrides.
type serving struct{ fake }

func (s serving) Store(ctx context.Context, need Consistency) (service.Store, error) {
	_, err := s.fake.Store(ctx, need)
	return clockless{s.fake}, err
}

// clockless is the store of a fake, none of which has a clock.
type clockless struct{ service.Store }

func (clockless) Clock() (protocol.Reading, bool) { return protocol.Reading{}, false }

// changes is a fake that supports only watches.
type changes struct {
	fake
	ring     *fanout.Ring
	registry *fanout.Registry
	revision uint64
	last     atomic.Pointer[fanout.Event] // set by put; the only entry in a snapshot
	alone    atomic.Bool                  // there is no leader
	pause    func(fanout.Filter) bool     // reports whether a snapshot pauses; may be nil
	users    rights.Users
	offers   atomic.Int64 // deliveries to watchers

	stopDispatcher func()
}

func (c *changes) Watch(ctx context.Context, pattern string, o ...fanout.WatchOption) (*fanout.Watcher, error) {
	return c.registry.Watch(ctx, pattern, o...)
}

func (c *changes) Store(context.Context, Consistency) (service.Store, error) { return nil, nil }

func (c *changes) Cluster(context.Context) (string, error)       { return "5f0c2a91-and-more", nil }
func (c *changes) CatchUp(context.Context) error                 { return nil }
func (c *changes) Gone(time.Time) error                          { return nil }
func (c *changes) Stale() bool                                   { return c.alone.Load() }
func (c *changes) Ahead(_ context.Context, revision uint64) bool { return revision > c.revision }
func (c *changes) MaxBody() int                                  { return 64 << 20 }

func (c *changes) put(key, value string) {
	c.revision++
	c.last.Store(&fanout.Event{Op: fanout.Put, Key: key, Value: []byte(value), Revision: c.revision})
	c.ring.Push(c.last.Load())
	c.ring.Flush()
}

func (c *changes) snapshot(filter fanout.Filter) (fanout.Snapshot, error) {
	e := c.last.Load()
	return fanout.Snapshot{Revision: e.Revision, Next: func() (next *fanout.Event) {
		if c.pause != nil && c.pause(filter) {
			return new(fanout.Event)
		}
		next, e = e, nil
		return next
	}}, nil
}

// serve starts a Handler on in-process connections, so that tests can run in a synctest bubble.
func serve(t *testing.T, maxStreams int) (*changes, *Handler, *pipes) {
	t.Helper()
	ring, err := fanout.NewRing(fanout.RingOptions{})
	if err != nil {
		t.Fatal(err)
	}
	store := &changes{ring: ring}
	store.registry, err = fanout.NewRegistry(fanout.RegistryOptions{Snapshot: store.snapshot})
	if err != nil {
		t.Fatal(err)
	}
	dispatcher, err := fanout.NewDispatcher(ring, store.registry, fanout.DispatcherOptions{
		Spin:    -1,
		Observe: func(d fanout.Delivery) { store.offers.Add(int64(d.Offers)) },
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { dispatcher.Run(ctx) })
	t.Cleanup(wg.Wait)
	store.stopDispatcher = cancel
	h, l := store.serve(t.Context(), t, maxStreams)
	return store, h, l
}

// serve starts a further Handler. A request is from the user in its header User.
func (c *changes) serve(closing context.Context, t *testing.T, maxStreams int) (*Handler, *pipes) {
	forward := func(*http.Request) (*http.Response, error) { return nil, ErrElsewhere }
	h := New(serving{c}, service.NewPace(), forward, maxStreams, closing, slog.New(slog.DiscardHandler))
	l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(rights.With(r.Context(), c.users.Find(r.Header.Get("User")))))
	})}
	var wg sync.WaitGroup
	wg.Go(func() { server.Serve(l) })
	t.Cleanup(func() {
		server.Close()
		wg.Wait()
	})
	return h, l
}

// pipes is a listener for in-process connections. They have no buffers: a write blocks until the
// other end reads.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }

// watch starts a watch, with extra header lines. It returns the connection, and a reader at the
// first event.
func (p *pipes) watch(t *testing.T, query string, headers ...string) (net.Conn, *bufio.Reader) {
	t.Helper()
	conn, server := net.Pipe()
	t.Cleanup(func() { conn.Close() })
	p.conns <- server
	if _, err := fmt.Fprintf(conn, "GET /v1/watch?%s HTTP/1.1\r\n%s\r\n\r\n", query, strings.Join(append(headers, "Host: localhost"), "\r\n")); err != nil {
		t.Fatal(err)
	}
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, nil)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("response = %+v, %v; want 200", resp, err)
	}
	return conn, bufio.NewReader(resp.Body)
}
