package connection

import (
	"cmp"
	"crypto/tls"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/redact"
	"github.com/watchcast/watchcast/nats/internal/dial"
)

const (
	rememberInterval = time.Second // minimum time between two copies of the server pool
	forgetAfter      = time.Minute // a server that is not advertised for this long, in a working cluster, has been removed
	maxServers       = 64          // restoring addresses never grows the pool beyond this
)

// knownServers remembers the addresses in the connection's server pool, so that the client can
// leave a partitioned server.
//
// nats.go drops a discovered address as soon as the current server stops advertising it. A
// partitioned server advertises only its own side, so the addresses disappear just when they are
// needed. They are restored only then, because setting the pool pins every address in it: nats.go
// never drops it again, and no longer shows whether it is advertised.
//
// Dead addresses slow down every reconnect, so each new address replaces an old one, as it does
// when a pod is recreated. If that was pinned, it stays in the pool until the next partition,
// because removing it would pin the new addresses and hide that partition. Meanwhile the dialer
// tries it only in the second round, in case it is still in use, as after scaling up. An address
// that the application has passed is never replaced.
type knownServers struct {
	mu     sync.Mutex
	copied time.Time
	byHost map[string]knownServer
	pinned map[string]bool // discovered hosts that the client has pinned; false once they are replaced

	suspected atomic.Pointer[suspectedPartition] // until the cluster works on a later connection
}

// suspectedPartition describes the connection that was left because it seemed [partitioned].
type suspectedPartition struct {
	connection uint64
	server     string     // without credentials
	missing    []*url.URL // the other side
}

type knownServer struct {
	url  *url.URL  // may contain credentials
	seen time.Time // when it was last known to be advertised
}

// remember copies the server pool, and reports whether a pinned address has just been replaced.
// Call it only while the cluster works, because it also forgets removed servers.
func (k *knownServers) remember(now time.Time, pool func() []nats.Server) (replaced bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now.Sub(k.copied) < rememberInterval {
		return false
	}
	servers := pool()
	if k.byHost == nil {
		k.byHost = make(map[string]knownServer)
	}
	// The pool may have shrunk a moment ago, so an address ages only up to the previous copy.
	maps.DeleteFunc(k.byHost, func(host string, s knownServer) bool { return !k.pinned[host] && k.copied.Sub(s.seen) > forgetAfter })
	added := 0
	trust := make(map[string]int) // least for a missing address, and then for a pinned one whose dials have failed
	for _, s := range servers {
		_, pinned := k.pinned[s.URL.Host]
		if k.isNew(s) {
			added++
		} else if pinned {
			trust[s.URL.Host] = math.MaxInt - s.Reconnects
			continue
		}
		k.byHost[s.URL.Host] = knownServer{s.URL, now}
	}
	doubtful := slices.DeleteFunc(slices.Collect(maps.Keys(k.byHost)), func(host string) bool { return k.byHost[host].seen.Equal(now) })
	slices.SortFunc(doubtful, func(a, b string) int {
		return cmp.Or(cmp.Compare(trust[a], trust[b]), k.byHost[a].seen.Compare(k.byHost[b].seen))
	})
	for _, host := range doubtful[:min(added, len(doubtful))] {
		delete(k.byHost, host)
		if k.pinned[host] {
			k.pinned[host], replaced = false, true
		}
	}
	k.copied = now
	return replaced
}

// isNew reports whether s has joined the pool since the last copy. The caller must hold k.mu, as
// for isReplaced.
func (k *knownServers) isNew(s nats.Server) bool {
	_, known := k.byHost[s.URL.Host]
	return !known && !k.isReplaced(s)
}

func (k *knownServers) isReplaced(s nats.Server) bool {
	wanted, pinned := k.pinned[s.URL.Host]
	return pinned && !wanted
}

// tellDialer passes the replaced addresses to the connection's dialer, unless that is the
// application's.
func (k *knownServers) tellDialer(conn *nats.Conn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if dialer := dial.DialerOf(&conn.Opts); dialer != nil {
		dialer.SetReplaced(slices.DeleteFunc(slices.Collect(maps.Keys(k.pinned)), func(host string) bool { return k.pinned[host] }))
	}
}

// beyondPartition returns the remembered servers that are missing from pool, provided that they
// could form a quorum: apart from one for each new address, there are at least two, and more than
// the discovered servers that remain. Losing fewer is an ordinary failure, during which a reconnect
// would only add load.
func (k *knownServers) beyondPartition(pool []nats.Server, discovered int) (missing []*url.URL) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for host, known := range k.byHost {
		if !slices.ContainsFunc(pool, func(s nats.Server) bool { return s.URL.Host == host }) {
			missing = append(missing, known.url)
		}
	}
	lost := len(missing)
	for _, s := range pool {
		if k.isNew(s) {
			lost--
		}
	}
	if lost < 2 || lost <= discovered || len(missing)+len(pool) > maxServers {
		return nil
	}
	return missing
}

// setPool puts restored first in the connection's pool, and removes the replaced addresses other
// than the current one. It reports whether it has changed the pool.
func (k *knownServers) setPool(conn *nats.Conn, restored []*url.URL) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	pool, discovered, current := conn.ServerPool(), conn.DiscoveredServers(), conn.ConnectedUrl()
	urls, pins := slices.Clone(restored), slices.Clone(restored) // nats.go tries the pool in order
	var dropped []string
	for _, s := range pool {
		if k.isReplaced(s) && s.URL.String() != current {
			dropped = append(dropped, s.URL.Host)
			continue
		}
		urls = append(urls, s.URL)
		if slices.Contains(discovered, s.URL.Scheme+"://"+s.URL.Host) {
			pins = append(pins, s.URL)
		}
	}
	state, err := conn.TLSConnectionState()
	if current == "" || err == nil && losesTLSName(state, conn.Opts.TLSConfig, pins) {
		return false
	}
	var texts []string
	for _, u := range urls {
		texts = append(texts, u.String())
	}
	if conn.SetServerPool(texts) != nil { // fails only if the connection is closed
		return false
	}
	if k.pinned == nil {
		k.pinned = make(map[string]bool)
	}
	for _, u := range pins {
		k.pinned[u.Host] = true
	}
	for _, host := range dropped {
		delete(k.pinned, host)
	}
	return true
}

// losesTLSName reports whether pinning these servers could break their certificate check
// permanently. nats.go verifies a discovered IP address against the host name through which it was
// discovered, but a pinned one against the address.
func losesTLSName(state tls.ConnectionState, config *tls.Config, servers []*url.URL) bool {
	return state.ServerName != "" && (config == nil || config.ServerName == "") &&
		slices.ContainsFunc(servers, func(u *url.URL) bool { return net.ParseIP(u.Hostname()) != nil })
}

// rememberServers notes the servers that the connection knows now.
func (c *Conn) rememberServers(now time.Time) {
	c.confirmPartition()
	if c.servers.remember(now, c.prefetchPool) {
		c.servers.tellDialer(c.nc)
	}
}

// prefetchPool returns the server pool, and has the dialer look up the names that it has not needed
// yet.
func (c *Conn) prefetchPool() []nats.Server {
	pool := c.nc.ServerPool()
	if dialer := dial.DialerOf(&c.nc.Opts); dialer != nil && c.nc.Opts.SkipHostLookup && c.nc.Opts.InProcessServer == nil {
		for _, s := range pool {
			dialer.Names.Prefetch(s.URL.Host)
		}
	}
	return pool
}

// restoreServers puts the servers beyond a partition first in the pool, and reports whether it
// could. If they are down, nats.go returns to the current one.
func (c *Conn) restoreServers(missing []*url.URL) bool {
	rand.Shuffle(len(missing), func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })
	if !c.servers.setPool(c.nc, missing) {
		return false
	}
	c.servers.tellDialer(c.nc)
	c.servers.suspected.Store(&suspectedPartition{c.Number(), redact.URL(c.nc.ConnectedUrl()), missing})
	return true
}

// confirmPartition logs a warning if the cluster works at one of the missing servers. Until then, a
// partitioned server looks just like the last one to stop when all nodes are replaced.
func (c *Conn) confirmPartition() {
	p := c.servers.suspected.Load()
	if p == nil || c.Number() == p.connection || !c.servers.suspected.CompareAndSwap(p, nil) {
		return
	}
	current := c.nc.ConnectedUrl()
	if slices.ContainsFunc(p.missing, func(u *url.URL) bool { return u.String() == current }) {
		c.o.Logger.Warn("leaving a NATS server that has lost contact with most of its cluster", "server", p.server)
	}
}
