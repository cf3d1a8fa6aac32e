package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	natsgo "github.com/nats-io/nats.go"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	etcdresolver "go.etcd.io/etcd/client/v3/naming/resolver"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/resolver"

	"github.com/watchcast/watchcast/integrations/grpcresolver"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/nats"
)

const (
	grpcService   = "shop"
	backendTTL    = 15 // seconds, as with grpcresolver.Register
	backendListed = "the backend is listed"
)

// registry describes how gRPC backends register in a store, and how clients find them. Each url
// lists all servers.
type registry struct {
	store  *store
	prefix string // a backend's key is this and its address
	// register returns once the backend is listed. When connected ends, its connection to the store
	// closes, and the key stays.
	register func(ctx, connected context.Context, url, address string) (unregister func(), err error)
	// resolvers returns the variants to compare, by name. It must not wait for the store.
	resolvers func(ctx context.Context, url, cacheDir string) (_ map[string]resolver.Builder, hangUp func(), _ error)
	forget    func(context.Context, client) error // discards the history
	empty     func(context.Context, client) error // deletes all keys
}

var watchcastRegistry = &registry{
	store:  watchcast,
	prefix: grpcService + ".",
	register: func(ctx, connected context.Context, url, address string) (func(), error) {
		c, err := nats.Dial(ctx, url, natsgo.ConnectHandler(func(conn *natsgo.Conn) { context.AfterFunc(connected, conn.Close) }))
		if err != nil {
			return nil, err
		}
		return grpcresolver.Register(ctx, c, grpcService, address)
	},
	resolvers: func(ctx context.Context, url, cacheDir string) (map[string]resolver.Builder, func(), error) {
		quiet := slog.New(slog.DiscardHandler)
		c, err := nats.Dial(ctx, url, nats.AllowOffline(), nats.WithLogger(quiet))
		if err != nil {
			return nil, nil, err
		}
		return map[string]resolver.Builder{
			watchcast.name:         grpcresolver.NewBuilder(c, grpcresolver.Options{Logger: quiet, CacheDir: cacheDir}),
			"Watchcast (no cache)": grpcresolver.NewBuilder(c, grpcresolver.Options{Logger: quiet}),
		}, c.Close, nil
	},
	forget: func(context.Context, client) error { return nil },
	empty: func(ctx context.Context, c client) error {
		_, err := c.(watchcastClient).DeleteAll(ctx, ">")
		return err
	},
}

var etcdRegistry = &registry{
	store:    etcd,
	prefix:   grpcService + "/",
	register: registerInEtcd,
	resolvers: func(_ context.Context, url, _ string) (map[string]resolver.Builder, func(), error) {
		c, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(url, ","), Logger: zap.NewNop()}) // no DialTimeout, so no wait
		if err != nil {
			return nil, nil, err
		}
		builder, err := etcdresolver.NewBuilder(c)
		return map[string]resolver.Builder{etcd.name: builder}, func() { c.Close() }, err
	},
	forget: func(ctx context.Context, c client) error {
		r, err := c.(*etcdClient).Get(ctx, "other")
		if err == nil {
			_, err = c.(*etcdClient).Compact(ctx, r.Header.Revision)
		}
		return err
	},
	empty: func(ctx context.Context, c client) error {
		_, err := c.(*etcdClient).Delete(ctx, "", clientv3.WithPrefix())
		return err
	},
}

// registerInEtcd adds an endpoint with a lease, and starts over whenever the lease ends.
func registerInEtcd(ctx, connected context.Context, url, address string) (unregister func(), err error) {
	c, err := dialEtcd(url)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(connected, func() { c.Close() })
	manager, err := endpoints.NewManager(c.Client, grpcService)
	if err != nil {
		return nil, err
	}
	key, listed := grpcService+"/"+address, make(chan struct{}, 1)
	holding, stop := context.WithCancel(connected)
	var wg sync.WaitGroup
	wg.Go(func() {
		for pause := time.Duration(0); timing.Sleep(holding, pause); pause = 100 * time.Millisecond {
			lease, err := c.Grant(holding, backendTTL)
			if err != nil || manager.AddEndpoint(holding, key, endpoints.Endpoint{Addr: address}, clientv3.WithLease(lease.ID)) != nil {
				continue
			}
			timing.Wake(listed)
			if renewals, err := c.KeepAlive(holding, lease.ID); err == nil {
				for range renewals {
				}
			}
		}
	})
	select {
	case <-listed:
	case <-ctx.Done():
	}
	return func() {
		stop()
		wg.Wait()
		soon, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		manager.DeleteEndpoint(soon, key)
	}, ctx.Err()
}

func init() {
	programs["grpc-backend"] = func(args []string) int { return fail(os.Stderr, serveBackend(args[0], args[1], args[2])) }
}

// serveBackend runs a registered gRPC server until SIGTERM. SIGHUP disconnects it from the store.
func serveBackend(store, url, address string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	connected, release := signal.NotifyContext(context.Background(), syscall.SIGHUP)
	defer release()
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(server, slowHealth{})
	go server.Serve(listener)
	r := watchcastRegistry
	if store == etcd.name {
		r = etcdRegistry
	}
	unregister, err := r.register(ctx, connected, url, address)
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, backendListed)
	<-ctx.Done()
	unregister()
	server.GracefulStop()
	return nil
}

// slowHealth takes 5 ms per call, so that some calls are in flight when a backend stops.
type slowHealth struct {
	grpc_health_v1.UnimplementedHealthServer
}

func (slowHealth) Check(context.Context, *grpc_health_v1.HealthCheckRequest) (*grpc_health_v1.HealthCheckResponse, error) {
	time.Sleep(5 * time.Millisecond)
	return &grpc_health_v1.HealthCheckResponse{}, nil
}
