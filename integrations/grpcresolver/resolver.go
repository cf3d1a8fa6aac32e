// Package grpcresolver lets gRPC clients find backends that are registered in Watchcast.
//
// A backend holds a key under its service's name, with host:port as the value. It calls [Register], or runs under
// watchcast hold:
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
// A channel keeps its addresses while the store is unreachable or lists no backend. A value that is not host:port is logged
// and ignored, and its key keeps the address that it had before.
//
// A channel without addresses fails its calls with the code Unavailable and the reason: immediately for a bad target, an unknown
// service or a missing permission, and after 3 s if no node responds. Except for a bad target, it recovers automatically.
package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"google.golang.org/grpc/resolver"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

const (
	scheme = "watchcast"

	cachedStart = 500 * time.Millisecond // a mirror uses its cache file after half of this, instead of after 3 s
	silentStart = 3 * time.Second        // after this, calls fail with a reason instead of waiting for their deadline
	retryPause  = 2 * time.Second        // after the store has rejected a mirror
)

// Options configures [NewBuilder]. Every field is optional.
type Options struct {
	// CacheDir is an existing directory for one cache file per service; see [nats.MirrorOptions.Cache]. A channel that starts,
	// or wakes from idle mode, uses the file if the store lists no backend or does not respond within 250 ms. Also pass
	// [nats.AllowOffline] to [nats.Dial]. If all backends in the file are gone, calls then fail until the store responds.
	CacheDir string
	// AllowEmpty makes calls fail once the service has no backends. By default the last addresses stay in use, because the
	// backends are usually still running.
	AllowEmpty bool
	// Logger receives warnings about outages, ignored values and cache files. Default: [slog.Default].
	Logger *slog.Logger
}

// NewBuilder returns a builder for targets such as "watchcast:///shop", whose backends are the values of all keys under
// "shop.", except those of [Register] for a name such as "shop.admin". It needs only the right to read those keys. Close the
// channels before source.
func NewBuilder(source fanout.Source, o Options) resolver.Builder {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return &builder{source, o}
}

type builder struct {
	source fanout.Source
	Options
}

func (*builder) Scheme() string { return scheme }

// Build must not wait for the store, because gRPC calls it from the first call, whose deadline does not apply to it.
func (b *builder) Build(target resolver.Target, cc resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	if u := target.URL; u.Host != "" || u.RawQuery != "" || u.Fragment != "" {
		return nil, fmt.Errorf("watchcast: the target is %q; write watchcast:///SERVICE, with three slashes and no parameters", u.Redacted())
	}
	if err := checkService(target.Endpoint()); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &service{builder: b, name: target.Endpoint(), cc: cc, cancel: cancel, done: make(chan struct{})}
	if b.CacheDir != "" { // unlike PathEscape, QueryEscape also escapes the colon, which has a meaning on Windows
		s.cache = filepath.Join(b.CacheDir, url.QueryEscape(s.name)+".keys")
	}
	go s.run(ctx)
	return s, nil
}

// service is the resolver of one channel. gRPC closes it when the channel becomes idle, and builds another for the next call.
type service struct {
	*builder
	name   string
	cache  string // the path of the cache file, or ""
	cc     resolver.ClientConn
	cancel context.CancelFunc
	done   chan struct{} // closed when run has returned

	// Used by run until the mirror is open, and then by apply.
	backends  map[string]backend // by key
	published []string           // sorted
	wantCache bool               // reject a first state without backends, so that the mirror offers its file
}

// backend is what a service remembers about a key.
type backend struct {
	address  string // the last valid value, or ""
	revision uint64 // so that each bad value is logged once
}

// ResolveNow does nothing, because changes are pushed.
func (*service) ResolveNow(resolver.ResolveNowOptions) {}

func (s *service) Close() {
	s.cancel()
	<-s.done
}

func (s *service) run(ctx context.Context) {
	defer close(s.done)
	m := s.open(ctx)
	if m != nil && s.cache != "" && m.Stale() != nil && s.clusterReplaced(ctx, m) {
		s.Logger.Warn("the backends are now registered in another cluster; replacing the cache file", "path", s.cache)
		m.Close()
		os.Remove(s.cache) // if this fails, the next mirror logs the remedy
		m = s.open(ctx)
	}
	if m != nil {
		<-ctx.Done()
		m.Close()
	}
}

// clusterReplaced waits until the source turns out to be the cluster of the cached keys, or another one that lists a backend.
//
// A mirror keeps its cached keys if another cluster lacks most of them, in case a node has the wrong data directory. Backends get
// new keys with each deployment, however, so the channel would dial dead addresses until someone deleted the file. If the
// directory is wrong, the channel now gets the same backends as one without a cache file, and the right ones once their cluster
// is back. A resolver does this at most once.
func (s *service) clusterReplaced(ctx context.Context, cached *nats.ReportingMirror) bool {
	live, err := s.source.Mirror(ctx, s.name+".>")
	if err != nil {
		return false // the other mirror logs it
	}
	defer live.Close()
	for changes := range live.Changes(ctx) {
		if id := live.State().ClusterID(); id == "" || id == cached.State().ClusterID() { // only a client's states have an ID
			return false
		}
		if slices.ContainsFunc(changes, func(e *fanout.Event) bool { _, err := s.addressIn(e); return err == nil }) {
			return true
		}
	}
	return false
}

// open retries until the mirror is open, and reports each failure to the channel. It returns nil if ctx ends first.
func (s *service) open(ctx context.Context) *nats.ReportingMirror {
	attempt := func(ctx context.Context) (*nats.ReportingMirror, error) {
		return nats.OpenMirror(ctx, s.source, s.name+".>", s.apply, nats.MirrorOptions{Cache: s.cache, Logger: s.Logger})
	}
	if s.cache != "" {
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

// apply passes the addresses of a state to the channel.
//
// Once the channel has addresses, it rejects a state without any, which keeps that state out of the cache file. An operator who
// removes the last backend on purpose must therefore stop it, or set AllowEmpty. The next valid address ends the rejection.
func (s *service) apply(state *fanout.State) error {
	addresses, anyValid := s.parse(state)
	if len(addresses) > 0 || s.AllowEmpty {
		s.publish(addresses)
	}
	if anyValid {
		return nil
	}
	err := fmt.Errorf("watchcast: no backend is registered under %s.>; check the service's name, or start a backend", s.name)
	if len(s.published) > 0 || s.wantCache {
		return err
	}
	s.cc.ReportError(err)
	return nil
}

// parse returns the addresses, sorted and without duplicates, and whether the state itself holds any of them. A key with a bad
// value keeps its last address, because its backend cannot correct a key that another client has written.
func (s *service) parse(state *fanout.State) (addresses []string, anyValid bool) {
	backends := make(map[string]backend, state.Len())
	for e := range state.All() {
		address, err := s.addressIn(e)
		if last := s.backends[e.Key]; err == nil {
			anyValid = true
		} else if address = last.address; e.Revision != last.revision {
			// The value may be a secret that was stored under the wrong prefix, so it is not logged.
			s.Logger.Warn("ignoring the value of a backend's key", "key", e.Key, "reason", err)
		}
		backends[e.Key] = backend{address, e.Revision}
		if address != "" {
			addresses = append(addresses, address)
		}
	}
	s.backends = backends
	slices.Sort(addresses)
	return slices.Compact(addresses), anyValid
}

// addressIn returns the address in a key, unless [Register] has written it for a longer name, such as shop.admin under shop.
func (s *service) addressIn(e *fanout.Event) (string, error) {
	address := strings.TrimSpace(string(e.Value))
	if other, ok := strings.CutSuffix(e.Key, "."+address); ok && len(other) > len(s.name) && checkAddress(address) == nil {
		return "", fmt.Errorf("it is a backend of the service %s", other)
	}
	return address, checkAddress(address)
}

func (s *service) publish(addresses []string) {
	if slices.Equal(addresses, s.published) {
		return
	}
	s.published = addresses
	var state resolver.State
	for _, address := range addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address}) // gRPC derives the endpoints
	}
	_ = s.cc.UpdateState(state) // an error requests another lookup, which would find the same addresses
}
