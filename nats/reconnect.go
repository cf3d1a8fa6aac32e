package nats

import (
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/url"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/internal/dial"
)

// minLinkRate is the lowest rate at which a link has to carry requests, in bytes per second. The operating
// system accepts a large request immediately, and does not report how much of it has been sent.
const minLinkRate = 32 << 10

// connection returns the number of the current connection.
func (c *Client) connection() uint64 { return c.o.Conn.Stats().Reconnects + 1 }

// reconnect leaves the current NATS server and logs the reason, if the client is connected and due returns true. Calls decide one
// at a time, so that a second one cannot drop the new connection for a fault of the old one.
func (c *Client) reconnect(level slog.Level, reason string, due func() bool) {
	conn := c.o.Conn
	c.reconnecting.Lock()
	if !conn.IsConnected() || !due() {
		c.reconnecting.Unlock()
		return
	}
	server := conn.ConnectedUrlRedacted()
	conn.ForceReconnect() // fails only if the connection is closed
	c.reconnecting.Unlock()
	c.o.Logger.Log(context.Background(), level, reason, "server", server) // may block, and every retry takes the lock
}

// hasOtherServer reports whether a reconnect could lead to another server.
func (c *Client) hasOtherServer() bool { return len(c.o.Conn.Servers()) > 1 }

// probe pings the NATS server and reconnects if it does not reply: nothing closes the connection to a frozen or vanished
// host, and nats.go's own pings take a minute to detect it. The returned channel is closed when the server has received
// everything that was sent before, or when the probe has given up.
//
// A probe takes no context. If it ended with the request that started it, a client whose deadlines are shorter than
// the timeout would never leave a dead server.
func (c *Client) probe(timeout time.Duration) <-chan struct{} {
	began := time.Now()
	deadline := began.Add(timeout)
	if !c.probingUntil(deadline) {
		c.probeDeadline.Store(&deadline)
	}
	upload := time.Duration(c.outstanding.Load()) * time.Second / minLinkRate
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer c.probeDeadline.CompareAndSwap(&deadline, nil)
		conn := c.o.Conn
		connection, before := c.connection(), dial.Progress(conn)
		ctx, cancel := context.WithTimeout(context.Background(), timeout+upload)
		defer cancel()
		err := conn.FlushWithContext(ctx)
		if err == nil {
			c.congestion.Observe(time.Since(began))
		}
		if err == nil || ctx.Err() == nil {
			return
		}
		// Any received byte proves the server alive: on a slow link, the pong is queued behind other messages. If
		// this process is starved, the bytes are still unread. Yielding lets the reader, and all else, run first.
		for range graceTicks {
			time.Sleep(graceTick)
			runtime.Gosched()
			if dial.Progress(conn) != before {
				c.congestion.Observe(time.Since(began))
				return
			}
		}
		c.reconnect(slog.LevelDebug, "the NATS server does not reply; reconnecting", func() bool { return c.connection() == connection })
	}()
	return done
}

// probingUntil reports whether a probe is running that gives up by the deadline.
func (c *Client) probingUntil(deadline time.Time) bool {
	running := c.probeDeadline.Load()
	return running != nil && !running.After(deadline)
}

// awaitProbe starts a probe and waits until it or ctx ends.
func (c *Client) awaitProbe(ctx context.Context) {
	select {
	case <-c.probe(c.congestion.PingTimeout(ctx)):
	case <-ctx.Done():
	}
}

// suspectServer starts a probe, unless a running one reaches its verdict in time.
func (c *Client) suspectServer(timeout time.Duration) {
	if !c.probingUntil(time.Now().Add(timeout)) {
		c.probe(timeout)
	}
}

const (
	rememberInterval = time.Second // minimum time between two copies of the server pool
	forgetAfter      = time.Minute // a server that is not advertised for this long, in a working cluster, has been removed
	maxServers       = 64          // restoring addresses never grows the pool beyond this
)

// knownServers remembers the addresses in the connection's server pool, so that the client can leave a partitioned server.
//
// nats.go drops a discovered address as soon as the current server stops advertising it. A partitioned server advertises
// only its own side, so the addresses disappear just when they are needed. They are restored only then, because nats.go
// never drops a restored address again, and dead addresses slow down every reconnect.
type knownServers struct {
	mu     sync.Mutex
	copied time.Time
	byHost map[string]knownServer
}

type knownServer struct {
	url  *url.URL // may contain credentials
	seen time.Time
}

// remember copies the server pool. Call it only while the cluster works, because it also forgets removed servers.
func (k *knownServers) remember(now time.Time, pool func() []nats.Server) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now.Sub(k.copied) < rememberInterval {
		return
	}
	servers := pool()
	if k.byHost == nil {
		k.byHost = make(map[string]knownServer)
	}
	// The pool may have shrunk a moment ago, so an address ages only up to the previous copy.
	maps.DeleteFunc(k.byHost, func(_ string, s knownServer) bool { return k.copied.Sub(s.seen) > forgetAfter })
	for _, s := range servers {
		k.byHost[s.URL.Host] = knownServer{s.URL, now}
	}
	k.copied = now
}

// beyondPartition returns the remembered servers that are missing from pool, provided that they could form a quorum: there
// are at least two, and more than the discovered servers that remain. Losing fewer is an ordinary failure, during which a
// reconnect would only add load.
func (k *knownServers) beyondPartition(pool []nats.Server, discovered int) (missing []*url.URL) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for host, known := range k.byHost {
		if !slices.ContainsFunc(pool, func(s nats.Server) bool { return s.URL.Host == host }) {
			missing = append(missing, known.url)
		}
	}
	if len(missing) < 2 || len(missing) <= discovered || len(missing)+len(pool) > maxServers {
		return nil
	}
	return missing
}

// rememberServers notes the servers that the connection knows now.
func (c *Client) rememberServers() { c.servers.remember(time.Now(), c.o.Conn.ServerPool) }

// leavePartition reconnects to the other side if the current server seems to be in a minority partition. Call it when the
// leader cannot be reached. If the other servers are down, nats.go returns to the current one.
func (c *Client) leavePartition() {
	c.reconnect(slog.LevelWarn, "leaving a NATS server that has lost contact with most of its cluster", c.restoreOtherSide)
}

// restoreOtherSide puts the servers beyond a partition first in the pool, and reports whether it has.
func (c *Client) restoreOtherSide() bool {
	conn := c.o.Conn
	pool := conn.ServerPool()
	missing := c.servers.beyondPartition(pool, len(conn.DiscoveredServers()))
	if missing == nil {
		return false
	}
	if state, err := conn.TLSConnectionState(); err == nil && losesTLSName(state, conn.Opts.TLSConfig, missing) {
		return false
	}
	var urls []string
	for _, u := range missing { // nats.go tries the pool in order
		urls = append(urls, u.String())
	}
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	for _, s := range pool {
		urls = append(urls, s.URL.String())
	}
	return conn.SetServerPool(urls) == nil // fails only if the connection is closed
}

// losesTLSName reports whether restoring these servers could break their certificate check permanently. nats.go verifies a
// discovered IP address against the host name through which it was discovered, but a restored one against the address.
func losesTLSName(state tls.ConnectionState, config *tls.Config, servers []*url.URL) bool {
	return state.ServerName != "" && (config == nil || config.ServerName == "") &&
		slices.ContainsFunc(servers, func(u *url.URL) bool { return net.ParseIP(u.Hostname()) != nil })
}

const (
	firstStay = 5 * time.Second  // how long a client stays on a node that lacks many of its keys; doubles each time
	maxStay   = 30 * time.Second // capped, because the client misses the right cluster's changes in the meantime
)

// wrongCluster finds a node of the right cluster. Perhaps only the node to which the client is connected was started with
// the wrong data directory, and the others have the keys.
type wrongCluster struct {
	next time.Time // when to try another server; zero while no watch keeps keys that the cluster lacks
	stay time.Duration
}

// due reports whether to try another server now.
func (c *wrongCluster) due(now time.Time, kept bool) bool {
	switch {
	case !kept:
		*c = wrongCluster{}
		return false
	case c.next.IsZero():
		c.stay = firstStay
	case now.Before(c.next):
		return false
	default:
		c.stay = min(2*c.stay, maxStay)
	}
	tries := !c.next.IsZero()
	c.next = now.Add(c.stay)
	return tries
}

// leave reconnects to another server when that is due.
func (c *wrongCluster) leave(client *Client) {
	kept := false
	client.eachWatch(func(w *Watch) {
		w.mu.Lock()
		defer w.mu.Unlock()
		kept = kept || w.origin.keepsKeys
	})
	if c.due(time.Now(), kept) {
		client.reconnect(slog.LevelWarn, "disconnecting to look for the cluster that has the keys on another server", client.hasOtherServer)
	}
}
