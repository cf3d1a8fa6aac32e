// Package resolver keeps a DNS outage from making nodes unreachable whose addresses have not
// changed.
//
// Every dial queries DNS. A name's last addresses are used only while DNS is slow, silent or
// returns an error. That applies to its IPv4 and IPv6 addresses separately, because each family has
// its own query:
//
//   - An operator who moves or removes a node changes its record. The new address, or "no such
//     host", always wins. If it arrives late, it applies to the next dial, and a [Tracker] closes a
//     connection to the old address.
//   - If the node moves during the outage, the dial fails as it would have without DNS, or reaches
//     another process. Callers must therefore authenticate the peer by its name, as they do anyway.
//   - The fallback ends with the next answer.
//   - No other node can do better, because all of them usually share their DNS servers.
package resolver

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// fallbackDelay is how long a name's last addresses are held back while DNS has not answered.
	// It is well below the default election timeout, because a candidate may have to dial the other
	// voters.
	fallbackDelay = 100 * time.Millisecond
	// ClientFallbackDelay is the same for a client, whose DNS server may be farther away.
	ClientFallbackDelay = 250 * time.Millisecond
	// retryAfter is when an unanswered lookup is no longer shared. Its query was probably lost, and
	// the system's resolver would resend it only after 5 s.
	retryAfter = time.Second
	// lookupTimeout leaves time for the system's resolver to try three servers for each search
	// domain.
	lookupTimeout = 2 * time.Minute
	// prefetchAfter is the interval at which [Resolver.Prefetch] looks up a name that has no
	// address.
	prefetchAfter = time.Minute
	// refreshAfter is the interval at which [Resolver.Refresh] looks up a name that has resolved.
	refreshAfter = 5 * time.Second
	// stagger is the head start of each address of a name over the next one, as in [net.Dialer].
	stagger = 300 * time.Millisecond
)

// Resolver resolves and dials host names, and remembers their last addresses.
type Resolver struct {
	Query func(ctx context.Context, host string, strict bool) ([]string, error) // tests replace it

	log           *slog.Logger
	fallbackDelay time.Duration

	alive   context.Context // canceled by Close
	cancel  context.CancelFunc
	lookups sync.WaitGroup

	mu    sync.Mutex
	names map[string]*name
}

// name is what is known about a host name.
type name struct {
	ips    []string  // the last answer; nil if there was none, or it was "no such host"
	kept   []string  // earlier addresses of a family that the answer lacks because its query failed
	asOf   time.Time // when the lookup for that answer started
	latest *lookup
}

// lookup is one query, shared by the callers that need it.
type lookup struct {
	started time.Time
	overdue time.Time     // when callers stop waiting if they have an earlier answer
	done    chan struct{} // closed once err is set and the name is updated
	err     error
}

// New returns a Resolver that uses the settings of [net.DefaultResolver]. The caller must close it.
func New(log *slog.Logger) *Resolver {
	r := &Resolver{Query: queryDNS, log: log, fallbackDelay: fallbackDelay, names: make(map[string]*name)}
	r.alive, r.cancel = context.WithCancel(context.Background())
	return r
}

// ForClient returns a Tracker with its own Resolver, which logs nothing. It need not be closed,
// because its goroutines end with their lookup or connection.
func ForClient() *Tracker {
	r := New(slog.New(slog.DiscardHandler))
	r.fallbackDelay = ClientFallbackDelay
	return &Tracker{Resolver: r}
}

// Close cancels the lookups in flight, which releases the callers that wait for them.
func (r *Resolver) Close() {
	r.mu.Lock() // so that no lookup starts during Wait
	r.cancel()
	r.mu.Unlock()
	r.lookups.Wait()
}

// Refresh looks up the host of an address in the background, unless its last answer is recent. Call
// it regularly for addresses that may have to be dialed during an outage.
func (r *Resolver) Refresh(hostPort string) {
	host, _, ok := SplitName(hostPort)
	if !ok {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := r.names[host]; n == nil || n.ips == nil || time.Since(n.latest.started) >= refreshAfter {
		r.start(host)
	}
}

// Prefetch is like [Resolver.Refresh], but skips a name that has an address, so that idle clients
// cause no queries.
func (r *Resolver) Prefetch(hostPort string) {
	host, _, ok := SplitName(hostPort)
	if !ok {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := r.names[host]; n == nil || n.ips == nil && time.Since(n.latest.started) >= prefetchAfter {
		r.start(host)
	}
}

// SplitName splits host:port, and reports whether the host is a name.
func SplitName(hostPort string) (host, port string, ok bool) {
	host, port, _ = net.SplitHostPort(hostPort)
	_, err := netip.ParseAddr(host)
	return host, port, host != "" && err != nil
}

// The embedded NATS server gets its Resolver by reflection, and only if it has this method.
var _ interface {
	LookupHost(context.Context, string) ([]string, error)
} = (*Resolver)(nil)

// LookupHost is like [net.Resolver.LookupHost], but falls back to the host's last addresses.
func (r *Resolver) LookupHost(ctx context.Context, host string) ([]string, error) {
	found, err := r.resolve(ctx, host)
	return found.IPs, err
}

// Result holds the addresses of a name.
type Result struct {
	IPs []string

	host       string
	unanswered *lookup // set if IPs include remembered addresses
}

func (r *Resolver) resolve(ctx context.Context, host string) (Result, error) {
	r.mu.Lock()
	n := r.start(host)
	l := n.latest
	var overdue <-chan time.Time
	if n.ips != nil {
		overdue = time.After(time.Until(l.overdue))
	}
	r.mu.Unlock()
	var err error
	select {
	case <-l.done:
		err = l.err
	case <-overdue:
	case <-ctx.Done():
		err = &net.DNSError{Name: host, Err: "no response from DNS", UnwrapErr: ctx.Err(), IsTimeout: true}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if n.ips == nil { // if err is nil, another lookup has just found that the name is gone
		return Result{}, cmp.Or[error](err, &net.DNSError{Name: host, Err: "no such host", IsNotFound: true})
	}
	found := Result{IPs: slices.Concat(n.ips, n.kept), host: host}
	if err != nil || n.asOf.Before(l.started) || len(n.kept) > 0 {
		found.unanswered = l
	}
	return found, nil
}

// awaitAddresses waits for the answer that found lacks, and retries until DNS returns an address of
// the family of ip, or ctx ends.
func (r *Resolver) awaitAddresses(ctx context.Context, found Result, ip string) []string {
	var backoff timing.Backoff
	l := found.unanswered
	for {
		select {
		case <-l.done:
		case <-ctx.Done():
		}
		r.mu.Lock()
		n := *r.names[found.host]
		r.mu.Unlock()
		if hasFamily(n.ips, ip) && !n.asOf.Before(found.unanswered.started) {
			return n.ips
		}
		pause := backoff.Next(retryAfter, refreshAfter)
		if !timing.Sleep(ctx, timing.Between(pause/2, pause)) {
			return nil
		}
		r.mu.Lock()
		l = r.start(found.host).latest
		r.mu.Unlock()
	}
}

// hasFamily reports whether ips includes an address of the same family as ip.
func hasFamily(ips []string, ip string) bool {
	return slices.ContainsFunc(ips, func(other string) bool { return strings.Contains(other, ":") == strings.Contains(ip, ":") })
}

// background runs f in a goroutine that Close cancels and waits for.
func (r *Resolver) background(ctx context.Context, f func(context.Context)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.alive.Err() == nil {
		r.lookups.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(r.alive, cancel)()
			f(ctx)
		})
	}
}

// start starts a lookup unless a recent one is in flight. r.mu must be held.
func (r *Resolver) start(host string) *name {
	n := r.names[host]
	if n == nil {
		n = &name{}
		r.names[host] = n
	}
	now := time.Now()
	l := &lookup{started: now, overdue: now.Add(r.fallbackDelay), done: make(chan struct{})}
	if n.latest != nil {
		select {
		case <-n.latest.done:
		default:
			if now.Sub(n.latest.started) < retryAfter {
				return n
			}
			l.overdue = now // DNS is already late
		}
	}
	n.latest = l
	if r.alive.Err() != nil {
		l.err = net.ErrClosed
		close(l.done)
		return n
	}
	last := slices.Concat(n.ips, n.kept)
	r.lookups.Go(func() {
		defer close(l.done)
		ctx, cancel := context.WithTimeout(r.alive, lookupTimeout)
		defer cancel()
		var ips []string
		ips, l.err = r.Query(ctx, host, false)
		kept := slices.DeleteFunc(last, func(ip string) bool { return hasFamily(ips, ip) })
		if len(kept) > 0 && (l.err == nil || isNotFound(l.err)) {
			// If one query fails, Go reports what the others found: half an answer, or "no such
			// host" from another search domain or address family. Strict lookups do not, but fail
			// wherever AAAA queries are dropped.
			if all, err := r.Query(ctx, host, true); err == nil || l.err != nil {
				ips, kept, l.err = all, nil, err
			}
		}
		if r.record(n, l, ips, kept) && r.alive.Err() == nil {
			r.log.Warn("cannot resolve a name; using its last addresses until DNS responds", "name", host, "error", l.err)
		}
	})
	return n
}

// record stores the result of a lookup unless a later one was faster. It reports whether an earlier
// answer stays in use because this lookup failed.
func (r *Resolver) record(n *name, l *lookup, ips, kept []string) (fallback bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l.started.Before(n.asOf) {
		return false
	}
	if l.err != nil && !isNotFound(l.err) {
		return n.ips != nil
	}
	n.ips, n.kept, n.asOf = ips, kept, l.started
	return false
}

func queryDNS(ctx context.Context, host string, strict bool) (ips []string, err error) {
	// A shared net.Resolver would merge this lookup with an earlier one whose query was lost.
	dns := &net.Resolver{PreferGo: net.DefaultResolver.PreferGo, Dial: net.DefaultResolver.Dial, StrictErrors: strict}
	found, err := dns.LookupIPAddr(ctx, host)
	for _, ip := range found {
		ips = append(ips, ip.String())
	}
	return ips, err
}

func isNotFound(err error) bool {
	failed, ok := errors.AsType[*net.DNSError](err)
	return ok && failed.IsNotFound
}

// Dial opens a TCP connection to one of the addresses that [Resolver.LookupHost] returns. If all of
// them fail, it returns the error of the first. A nil Resolver dials like [net.Dialer].
func (r *Resolver) Dial(ctx context.Context, hostPort string) (net.Conn, error) {
	host, port, ok := SplitName(hostPort)
	if r == nil || !ok {
		return new(net.Dialer).DialContext(ctx, "tcp", hostPort)
	}
	ips, err := r.LookupHost(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return DialAny(ctx, ips, port, new(net.Dialer).DialContext)
}

// DialFunc is the type of [net.Dialer.DialContext].
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// DialAny dials the first address, and the others as soon as that fails or its head start is over.
func DialAny(ctx context.Context, ips []string, port string, dial DialFunc) (net.Conn, error) {
	if len(ips) == 1 {
		return dial(ctx, "tcp", net.JoinHostPort(ips[0], port))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		first  net.Conn
		err    error
		failed = make(chan struct{})
		wg     sync.WaitGroup
	)
	wg.Go(func() {
		if first, err = DialAny(ctx, ips[:1], port, dial); err == nil {
			cancel()
		} else {
			close(failed)
		}
	})
	select {
	case <-failed:
	case <-time.After(stagger):
	case <-ctx.Done():
	}
	other, otherErr := DialAny(ctx, ips[1:], port, dial) // fails immediately if the first has succeeded
	if otherErr != nil {
		wg.Wait()
		return first, err
	}
	cancel()
	wg.Wait()
	if err == nil {
		first.Close()
	}
	return other, nil
}
