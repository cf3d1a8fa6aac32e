// Package grpcresolver lets gRPC clients find backends that are registered in Watchcast.
//
// A backend holds a key under its service's name, with host:port as the value. It calls [Register],
// or runs under watchcast hold:
//
//	watchcast hold shop.a 10.0.0.5:50051 -- ./server
//
// A client dials the service's name:
//
//	conn, err := grpc.NewClient("watchcast:///shop",
//		grpc.WithResolvers(grpcresolver.NewBuilder(client, grpcresolver.Options{})),
//		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
//		grpc.WithTransportCredentials(credentials))
//
// A channel keeps its addresses while the store is unreachable or lists no backend, and for up to
// ten minutes if most keys expire within a minute. A value that is not host:port is logged and
// ignored, and its key keeps the address that it had before.
//
// A channel without addresses fails its calls with the code Unavailable and the reason: immediately
// for a bad target, an unknown service or a missing permission, and after 3 s if no node responds.
// Except for a bad target, it recovers automatically.
package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const (
	scheme = "watchcast"

	cachedStart = 250 * time.Millisecond // a mirror loads its cache file after half of this, which leaves the rest for checking it
	silentStart = 3 * time.Second        // after this, calls fail with a reason instead of waiting for their deadline
	retryPause  = 2 * time.Second        // after the store has rejected a mirror
	redialPause = time.Minute            // between two connections that puts over a live key replace
)

// Options configures [NewBuilder]. Every field is optional.
type Options struct {
	// CacheDir is an existing directory for one cache file per service; see
	// [nats.MirrorOptions.Cache]. A channel that starts, or wakes from idle mode, uses the file if
	// the store lists no backend or does not respond within 250 ms. Also pass [nats.AllowOffline]
	// to [nats.Dial]. If no backend in the file accepts a connection, calls wait 3 s for the store.
	CacheDir string
	// AllowEmpty drops each address with its key, so calls fail once the service has no keys. By
	// default the last addresses stay in use, as do expired ones if most keys have expired, because
	// the backends are usually still running.
	AllowEmpty bool
	// Logger receives warnings about outages, ignored values and cache files. Default:
	// [slog.Default].
	Logger *slog.Logger
}

// NewBuilder returns a builder for targets such as "watchcast:///shop", whose backends are the
// values of all keys under "shop.", except those that [Register] writes for another service, such
// as "shop.admin". It needs only the right to read those keys. Close the channels before source.
func NewBuilder(source fanout.Source, o Options) resolver.Builder {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if dir, err := filepath.Abs(o.CacheDir); o.CacheDir != "" && err == nil { // the application may change its directory
		o.CacheDir = dir
	}
	return &builder{source, o}
}

type builder struct {
	source fanout.Source
	Options
}

func (*builder) Scheme() string { return scheme }

// Build must not wait for the store, because gRPC calls it from the first call, whose deadline does
// not apply to it.
func (b *builder) Build(target resolver.Target, cc resolver.ClientConn, o resolver.BuildOptions) (resolver.Resolver, error) {
	if u := target.URL; u.Host != "" || u.RawQuery != "" || u.Fragment != "" {
		// Do not quote the target, whose user or parameters can hold a token.
		return nil, errors.New("watchcast: the target contains a host or parameters; write watchcast:///SERVICE, with three slashes")
	}
	if err := checkService(target.Endpoint()); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &service{builder: b, name: target.Endpoint(), cc: cc, dial: o, cancel: cancel, done: make(chan struct{})}
	s.redialed = make(map[string]time.Time)
	if b.CacheDir != "" { // unlike PathEscape, QueryEscape also escapes the colon, which has a meaning on Windows
		s.cache = filepath.Join(b.CacheDir, url.QueryEscape(s.name)+".keys")
	}
	go s.run(ctx)
	return s, nil
}

// service is the resolver of one channel. gRPC closes it when the channel becomes idle, and builds
// another for the next call.
type service struct {
	*builder
	name     string
	cache    string // the path of the cache file, or ""
	cc       resolver.ClientConn
	dial     resolver.BuildOptions
	cancel   context.CancelFunc
	done     chan struct{} // closed when run has returned
	failures atomic.Uint64 // connections that the channel has lost or failed to open

	wantCache bool // reject a first state without backends, so that the mirror offers its file; set only while no mirror is open

	mu        sync.Mutex         // held across updates of the channel and the cache file, to order them
	expiries  *expiries          // of the open mirror; nil while there is none
	backends  map[string]backend // by key
	lapse     lapse
	addresses map[string]uint64    // what the channel should use, each with its backend's epoch; replaced, never modified
	published map[string]uint64    // what it does use
	redialed  map[string]time.Time // by address, for redialPause; see [service.epochAfterPut]
}

// backend is what a service remembers about a key.
type backend struct {
	address  string    // the last valid value, or ""
	revision uint64    // so that each bad value is logged once
	epoch    uint64    // the channel's failures at a put, times 2^32, plus redials after expiry; see [service.epochAfterPut]
	added    time.Time // when the key became live; zero for the channel's first backends, which count as old
	expired  time.Time // set only in a [lapse]
}

// ResolveNow is how gRPC reports a failed connection. There is nothing to look up, because changes
// are pushed.
func (s *service) ResolveNow(resolver.ResolveNowOptions) { s.failures.Add(1) }

func (s *service) Close() {
	s.cancel()
	<-s.done
}

func (s *service) run(ctx context.Context) {
	defer close(s.done)
	for live := s.follow(ctx, s.cache != ""); live != nil; live = s.follow(ctx, false) {
		s.Logger.Warn("the backends are now registered in another cluster; switching to it", "service", s.name)
		if err := os.Remove(s.cache); s.cache != "" && err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.Logger.Warn("cannot delete the other cluster's cache file; continuing without one", "reason", err)
			s.cache = ""
		}
		s.expiries, s.lapse = nil, lapse{}
		s.apply(live)
		s.publish()
	}
}

// follow serves the channel from one mirror until ctx ends, or returns the keys of another cluster
// that the mirror refuses.
//
// The store's keys reach the channel as they arrive. Those of the file wait until one of their
// backends accepts a connection, because a distant store looks like a frozen one at first, and gRPC
// fails calls as soon as it has only dead addresses.
func (s *service) follow(ctx context.Context, checkCache bool) *fanout.State {
	began := time.Now()
	m := s.open(ctx)
	if m == nil {
		return nil
	}
	expiries, stop := followExpiries(m.Mirror) // apply needs the changes before it has accepted them
	defer stop()
	defer m.Close()
	s.mu.Lock()
	s.expiries = expiries
	initial := s.channelState()
	s.mu.Unlock()

	cached := checkCache && m.Stale() != nil
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		if cached {
			s.awaitConnection(ctx, initial, min(time.Since(began), cachedStart/2)) // an offline client's mirror may not have waited at all
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if ctx.Err() == nil {
			s.publish()
		}
	})
	// Only its text marks this reason, because the module must also build with the last release.
	for why := range m.Mirror.Staleness(ctx) {
		if why != nil && strings.Contains(why.Error(), "another cluster") {
			if other := s.otherCluster(ctx, m.Mirror); other != nil {
				return other
			}
		}
	}
	<-ctx.Done()
	return nil
}

// awaitConnection returns once a backend has accepted a connection like the channel's and grace has
// passed, or after silentStart.
//
// A handshake that has failed by then does not count, because another server may have the port. One
// that is still in progress does, because the channel has to repeat it, and calls would wait twice
// as long for a distant backend.
func (s *service) awaitConnection(ctx context.Context, state resolver.State, grace time.Duration) {
	earliest := time.After(grace)
	ctx, cancel := context.WithTimeout(ctx, silentStart)
	defer cancel()
	accepted, accept := context.WithCancel(ctx)
	defer accept()
	dial := s.dial.Dialer
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			// gRPC does not tell a resolver whether the channel uses the proxy.
			if proxy, _ := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: address}}); proxy != nil {
				accept()
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	fixed := manual.NewBuilderWithScheme(scheme)
	fixed.InitialState(state)
	conn, err := grpc.NewClient(scheme+":///"+s.name, grpc.WithResolvers(fixed), grpc.WithAuthority(s.dial.Authority),
		grpc.WithTransportCredentials(s.dial.DialCreds), grpc.WithCredentialsBundle(s.dial.CredsBundle),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			c, err := dial(ctx, address)
			if err == nil {
				accept()
			}
			return c, err
		}))
	if err != nil {
		return
	}
	defer conn.Close()
	conn.Connect()
	<-accepted.Done()
	<-earliest
	conn.WaitForStateChange(ctx, connectivity.TransientFailure) // returns immediately in any other state
}

// otherCluster waits until the source lists a backend, and returns its keys unless they are from
// the same cluster as those of kept.
//
// A mirror keeps its keys while another cluster lacks most of them, in case a node has the wrong
// data directory. Backends get new keys with each deployment, however, so the channel could dial
// dead addresses indefinitely. If the directory is wrong, the channel now gets the same backends as
// a new one, and the right ones once their cluster is back.
func (s *service) otherCluster(ctx context.Context, kept *fanout.Mirror) *fanout.State {
	live, err := s.source.Mirror(ctx, s.name+".>")
	if err != nil {
		return nil // the other mirror logs it
	}
	defer live.Close()
	for changes := range live.Changes(ctx) {
		if slices.ContainsFunc(changes, func(e *fanout.Event) bool { _, err := s.addressIn(e); return err == nil }) {
			// A file holds only the start of the ID.
			if id := s.clusterOf(live.State()); id != "" && !strings.HasPrefix(id, kept.State().ClusterID()) {
				return live.State()
			}
			break
		}
	}
	return nil
}

// clusterOf returns the ID of the cluster that a state of the source comes from, or "" if it is
// unknown.
func (s *service) clusterOf(state *fanout.State) string {
	if node, ok := s.source.(interface{ ClusterID() string }); ok {
		return node.ClusterID()
	}
	return state.ClusterID()
}

// open retries until the mirror is open, and reports each failure to the channel. It returns nil if
// ctx ends first.
func (s *service) open(ctx context.Context) *nats.ReportingMirror {
	attempt := func(ctx context.Context) (*nats.ReportingMirror, error) {
		// apply ignores a sealed value like any other that is not an address.
		return nats.OpenMirror(ctx, s.source, s.name+".>", s.apply, nats.MirrorOptions{Cache: s.cache, Logger: s.Logger, Identity: nats.KeepSealed})
	}
	if _, err := os.Stat(s.cache); err == nil { // without a file, this attempt would only interrupt a distant store
		s.wantCache = !s.AllowEmpty
		soon, cancel := context.WithTimeout(ctx, cachedStart)
		defer cancel()
		if m, err := attempt(soon); err == nil {
			return m
		}
		s.wantCache = false
	}
	// Only the first of these attempts has a deadline, so that a slow store can finish a later one.
	soon, cancel := context.WithTimeout(ctx, silentStart)
	defer cancel()
	for limit := soon; ctx.Err() == nil; limit = ctx {
		m, err := attempt(limit)
		if err == nil {
			return m
		}
		s.cc.ReportError(s.explain(err))
		if limit.Err() == nil {
			select {
			case <-time.After(retryPause):
			case <-ctx.Done():
			}
		}
	}
	return nil
}

// explain adds the remedy to the error of a mirror.
func (s *service) explain(err error) error {
	switch {
	case errors.Is(err, natsgo.ErrPermissionViolation):
		err = fmt.Errorf("%w; add %q to the prefixes that this user may read", err, s.name)
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("no node has responded within %v; check the cluster, and set Options.CacheDir to start without it", silentStart)
	}
	return fmt.Errorf("watchcast: cannot list the backends of %s: %w", s.name, err)
}

// apply chooses the addresses for a state, and passes them to the channel unless the mirror is
// still opening.
//
// Once there are addresses, it rejects a state without any, which keeps that state out of the cache
// file. An operator who removes the last backend on purpose must therefore stop it, or set
// AllowEmpty. The next valid address ends the rejection. It also rejects the states of a [lapse],
// and relies on the mirror's retries to notice when that has lasted too long.
func (s *service) apply(state *fanout.State) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, chosen := s.backends, s.addresses
	var removed map[string]fanout.Op
	if s.expiries != nil {
		removed = s.expiries.take(state)
	}
	anyValid := s.parse(state)
	var kept map[string]backend
	if s.expiries != nil && !s.AllowEmpty {
		kept = s.lapse.update(before, s.backends, removed)
	}
	s.addresses = make(map[string]uint64)
	redial := uint64(1) // the expired addresses; see [lapse]
	if countLive(s.backends) == 0 && !s.AllowEmpty {
		maps.Copy(s.addresses, chosen)
		redial = 0
	}
	for _, b := range kept {
		s.addresses[b.address] = max(s.addresses[b.address], b.epoch+redial)
	}
	for _, b := range s.backends {
		if b.address != "" {
			s.addresses[b.address] = max(s.addresses[b.address], b.epoch)
		}
	}
	if s.expiries != nil {
		s.publish()
	}
	if len(kept) > 0 && !maps.Equal(s.addresses, chosen) {
		s.save(state, kept)
	}
	switch {
	case len(kept) > 0 && anyValid:
		return fmt.Errorf("watchcast: most keys under %s.> have expired, so their addresses stay in use; "+
			"check that the backends reach the store", s.name)
	case !anyValid && (len(s.addresses) > 0 || s.wantCache):
		return s.noBackend()
	}
	return nil
}

func (s *service) noBackend() error {
	return fmt.Errorf("watchcast: no backend is registered under %s.>; check the service's name, or start a backend", s.name)
}

// parse replaces s.backends, and reports whether the state itself holds any address. A key with a
// bad value keeps its last address, because its backend cannot correct a key that another client
// has written.
func (s *service) parse(state *fanout.State) (anyValid bool) {
	maps.DeleteFunc(s.redialed, func(_ string, at time.Time) bool { return time.Since(at) >= redialPause })
	backends := make(map[string]backend, state.Len())
	for e := range state.All() {
		b := s.backends[e.Key]
		address, err := s.addressIn(e)
		switch isNew := e.Revision != b.revision; {
		case err == nil && (isNew || address != b.address):
			if b.address == "" && len(s.addresses) > 0 {
				b.added = time.Now()
			}
			b.address, b.epoch = address, s.epochAfterPut(address, address == b.address && !s.expiries.created(e))
		case isNew:
			// The value may be a secret that was stored under the wrong prefix, so it is not
			// logged.
			s.Logger.Warn("ignoring the value of a backend's key", "key", e.Key, "reason", err)
		}
		b.revision, anyValid = e.Revision, anyValid || err == nil
		backends[e.Key] = b
	}
	s.backends = backends
	return anyValid
}

// epochAfterPut returns the epoch of an address whose key was written, or rewritten with the same
// address.
//
// A resolver cannot end gRPC's backoff, but an address with another epoch is a new one, and is
// dialed immediately. A put changes the epoch only after some connection has failed. If that was
// another backend's, a working connection is replaced: calls in flight finish, and new ones wait.
// Some backends rewrite their keys as a heartbeat, so a rewrite does this only once per
// redialPause, unless no other address can take the calls. A backend that restarts twice in that
// time waits for the backoff.
func (s *service) epochAfterPut(address string, rewritten bool) uint64 {
	current, next := s.addresses[address], s.failures.Load()<<32
	if next > current && rewritten && len(s.addresses) > 1 {
		if _, recently := s.redialed[address]; recently {
			return current
		}
		s.redialed[address] = time.Now()
	}
	return max(current, next)
}

// addressIn returns the address in a key, unless [Register] has written it for another service.
// That name can be longer, as with shop.admin under shop, or shorter, as with a backend of shop at
// admin.example:80 under shop.admin.
func (s *service) addressIn(e *fanout.Event) (string, error) {
	address := strings.TrimSpace(string(e.Value))
	if other, ok := strings.CutSuffix(e.Key, "."+address); ok && other != s.name && checkAddress(address) == nil {
		return "", fmt.Errorf("it is a backend of the service %s", other)
	}
	return address, checkAddress(address)
}

func (s *service) publish() {
	if !maps.Equal(s.addresses, s.published) {
		s.published = s.addresses
		_ = s.cc.UpdateState(s.channelState()) // an error requests another lookup, which would find the same addresses
	}
	if len(s.addresses) == 0 {
		s.cc.ReportError(s.noBackend())
	}
}

// channelState returns the addresses for gRPC, which derives the endpoints.
func (s *service) channelState() (state resolver.State) {
	type epoch struct{}
	live := make(map[string]int)
	for _, b := range s.backends {
		live[b.address] = 1
	}
	liveFirst := func(a, b string) int { return cmp.Or(live[b]-live[a], cmp.Compare(a, b)) } // pick_first waits 250 ms for each dead host
	for _, address := range slices.SortedFunc(maps.Keys(s.addresses), liveFirst) {
		withEpoch := attributes.New(epoch{}, s.addresses[address])
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address, Attributes: withEpoch})
	}
	return state
}

// save writes a state and the expired keys that are still in use to the cache file. Rejecting the
// state is not enough, because the file would lack the keys that expired first and the backends
// that register later. Only a mirror can write the file, so this opens one of those keys. It keeps
// the servers that the file lists.
func (s *service) save(state *fanout.State, expired map[string]backend) {
	cluster := s.clusterOf(state)
	if s.cache == "" || cluster == "" {
		return
	}
	keys := feed(func(ctx context.Context, w *fanout.MirrorWriter) error {
		for e := range state.All() {
			w.Apply(e)
		}
		for key, b := range expired {
			w.Apply(&fanout.Event{Op: fanout.Put, Key: key, Value: []byte(b.address), Revision: b.revision})
		}
		w.SetClusterID(cluster)
		w.Commit(state.Revision())
		<-ctx.Done()
		return nil
	})
	o := nats.MirrorOptions{Cache: s.cache, Logger: s.Logger}
	if m, err := nats.OpenMirror(context.Background(), keys, s.name+".>", nil, o); err == nil {
		m.Close() // waits for the write
	}
}

// feed is a source whose mirrors the function fills.
type feed func(context.Context, *fanout.MirrorWriter) error

func (f feed) Mirror(ctx context.Context, _ string) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, f)
}
