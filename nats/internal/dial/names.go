package dial

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// lookupPatience is how long a client that has been connected waits for DNS.
	lookupPatience = 250 * time.Millisecond
	// prefetchInterval separates the background lookups of a name that has no address.
	prefetchInterval = time.Minute
)

// Names resolves the host names of one client's servers, and remembers their addresses for a DNS outage.
//
// nats.go's own lookup has no timeout, and holds the connection's lock. With a silent resolver, each name in the pool would
// delay a reconnect by 10 s or more.
//
// The last addresses are used only while DNS is late or fails. If an operator has changed or deleted the record, that answer
// wins, a late one for the next dial. The server's certificate is still verified against the name.
type Names struct {
	LookupHost func(ctx context.Context, host string) ([]string, error) // for tests; nil selects the default resolver

	mu     sync.Mutex
	byHost map[string]*name
}

// name is the state of one host name. Names.mu guards its fields.
type name struct {
	ips     []string      // of the last answer
	err     error         // of the last lookup that has ended
	began   time.Time     // of the last lookup
	pending chan struct{} // closed when that ends; nil afterward
}

// Prefetch looks up host in the background unless its addresses are known, so that the client can move there without DNS.
func (n *Names) Prefetch(host string) {
	if isLiteral(host) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if known := n.byHost[host]; known == nil || len(known.ips) == 0 && time.Since(known.began) > prefetchInterval {
		n.lookUp(host)
	}
}

// resolve returns the IP addresses of host. Unless it is patient, it does not wait long for DNS.
func (n *Names) resolve(host string, patient bool) ([]string, error) {
	if isLiteral(host) {
		return []string{host}, nil
	}
	n.mu.Lock()
	known := n.lookUp(host)
	done, late := known.pending, time.After(lookupPatience-time.Since(known.began))
	n.mu.Unlock()
	if patient {
		late = nil
	}
	select {
	case <-done:
	case <-late:
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case len(known.ips) > 0:
		return slices.Clone(known.ips), nil
	case known.err != nil:
		return nil, known.err
	}
	return nil, &net.DNSError{Err: "no response yet", Name: host, IsTimeout: true}
}

// lookUp starts a lookup unless one is pending, which the resolver's own timeout ends. The caller must hold n.mu.
func (n *Names) lookUp(host string) *name {
	known := n.byHost[host]
	if known == nil {
		if n.byHost == nil {
			n.byHost = make(map[string]*name)
		}
		known = new(name)
		n.byHost[host] = known
	}
	if known.pending != nil {
		return known
	}
	known.began, known.pending = time.Now(), make(chan struct{})
	lookupHost := n.LookupHost
	if lookupHost == nil {
		lookupHost = net.DefaultResolver.LookupHost
	}
	go func() {
		ips, err := lookupHost(context.Background(), host)
		n.mu.Lock()
		defer n.mu.Unlock()
		if failed, ok := errors.AsType[*net.DNSError](err); err == nil || ok && failed.IsNotFound {
			known.ips = ips
		}
		close(known.pending)
		known.err, known.pending = err, nil
	}()
	return known
}

// isLiteral reports whether host needs no lookup. An empty one is the local host.
func isLiteral(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || host == ""
}

// shuffle spreads clients over the addresses of a name, as nats.go does. IPv4 comes first, because IPv6 is filtered more often.
func shuffle(ips []string) {
	rand.Shuffle(len(ips), func(i, j int) { ips[i], ips[j] = ips[j], ips[i] })
	slices.SortStableFunc(ips, func(a, b string) int { return min(strings.Count(a, ":"), 1) - min(strings.Count(b, ":"), 1) })
}
