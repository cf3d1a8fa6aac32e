//go:build unix

package grpcresolver_test

import (
	"context"
	"errors"
	"log/slog"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"

	"github.com/watchcast/watchcast/integrations/grpcresolver"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestRegisterReturnsOnceListed: the first call of a new channel at another node finds the backend.
func TestRegisterReturnsOnceListed(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Cluster(t, 3)
	writer, reader := dialStore(t, nodes[0].NATSURL()), dialStore(t, nodes[1].NATSURL())
	for range 10 {
		b := register(t, writer)
		if got := dial(t, reader, shop, grpcresolver.Options{}).mustCall(); got != b.address {
			t.Fatalf("%s served the call, want %s", got, b.address)
		}
		b.unregister()
	}
}

func TestBackendOutlastsOverwriteAndDelete(t *testing.T) {
	t.Parallel()
	var log natstest.LogBuffer
	client := dialStore(t, nodetest.Start(t).NATSURL(), nats.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	a, b := register(t, client), register(t, client)
	put(t, client, a.key(), "garbage")
	wait.Eventually(t, "the backend notices", func() bool { return strings.Contains(log.String(), "another client changed") })
	c := dial(t, client, shop, grpcresolver.Options{})
	c.awaitBackends(b)

	if _, err := client.Delete(wait.Bounded(t), a.key()); err != nil {
		t.Fatal(err)
	}
	c.awaitBackends(a, b)
}

// TestUnregisterBeforeDraining: the key is gone when unregister returns, new calls go to the other
// backend, and a call in flight finishes.
func TestUnregisterBeforeDraining(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	arrived, finish := make(chan struct{}), make(chan struct{})
	old := register(t, client, grpc.UnaryInterceptor(func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if metadata.ValueFromIncomingContext(ctx, "slow") != nil {
			close(arrived)
			<-finish
		}
		return next(ctx, r)
	}))
	c := dial(t, client, shop, grpcresolver.Options{})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(finish)
	wg.Go(func() {
		slow := metadata.AppendToOutgoingContext(wait.Bounded(t), "slow", "yes")
		if _, err := grpc_health_v1.NewHealthClient(c).Check(slow, &grpc_health_v1.HealthCheckRequest{}); err != nil {
			t.Errorf("the call in flight failed: %v", err)
		}
	})
	natstest.Receive(t, wait.Bounded(t), "the slow call arrives", arrived)
	successor := register(t, client)
	c.awaitBackends(old, successor)
	defer c.keepCalling()()

	old.unregister()
	if _, err := client.Get(wait.Bounded(t), old.key()); !errors.Is(err, nats.ErrNotFound) {
		t.Errorf("Get() = %v after unregister, want ErrNotFound", err)
	}
	wg.Go(old.GracefulStop)
	c.awaitBackends(successor)
}

// TestSuccessorAtTheSameAddress: a process that is still draining does not delete the key of its
// successor.
func TestSuccessorAtTheSameAddress(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	old := register(t, client)
	if _, err := grpcresolver.Register(wait.Bounded(t), client, "shop", old.address); err != nil {
		t.Fatal(err)
	}
	old.unregister()
	if _, err := client.Get(wait.Bounded(t), old.key()); err != nil {
		t.Errorf("Get() = %v, want the successor's key", err)
	}
}

// TestNestedService: a backend of shop.admin gets no calls for shop, although its key has that
// prefix.
func TestNestedService(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	admin := serve(t)
	if _, err := grpcresolver.Register(wait.Bounded(t), client, "shop.admin", admin.address); err != nil {
		t.Fatal(err)
	}
	b := register(t, client)
	dial(t, client, "watchcast:///shop.admin", grpcresolver.Options{}).awaitBackends(admin)
	c := dial(t, client, shop, grpcresolver.Options{AllowEmpty: true})
	c.awaitBackends(b)

	b.unregister()
	wait.Eventually(t, "calls fail, although a key has the prefix", func() bool {
		_, err := c.call()
		return err != nil
	})
}

// TestBackendOfAShorterName: the key of a backend of shop can have the prefix of shop.admin,
// because its host name has dots.
func TestBackendOfAShorterName(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	if _, err := grpcresolver.Register(wait.Bounded(t), client, "shop", "admin.example:50051"); err != nil {
		t.Fatal(err)
	}
	admin := serve(t)
	put(t, client, "shop.admin.a", admin.address)
	dial(t, client, "watchcast:///shop.admin", grpcresolver.Options{}).awaitBackends(admin)
}

var policies = map[string]grpc.DialOption{
	"round_robin": grpc.EmptyDialOption{},
	"pick_first":  grpc.WithDefaultServiceConfig(`{}`),
}

// TestSoleBackendReturnsAtItsAddress: its registration ends gRPC's backoff, which here outlasts the
// test.
func TestSoleBackendReturnsAtItsAddress(t *testing.T) {
	t.Parallel()
	for name, policy := range policies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := dialStore(t, nodetest.Start(t).NATSURL())
			b := register(t, client)
			c := dial(t, client, shop, grpcresolver.Options{}, policy, grpc.WithConnectParams(grpc.ConnectParams{
				Backoff: backoff.Config{BaseDelay: time.Hour, MaxDelay: time.Hour}, MinConnectTimeout: wait.Timeout,
			}))
			for _, unregisters := range []bool{true, false} {
				c.awaitBackends(b)
				if unregisters {
					b.unregister()
				}
				b.Stop()
				wait.Eventually(t, "the channel is in its backoff", func() bool {
					c.call()
					return c.GetState() == connectivity.TransientFailure
				})
				b = serveAt(t, b.address).register(t, client)
				c.awaitRecovery()
			}
		})
	}
}

// TestServingBackendRegistersAgain: no call fails, and the backend keeps its connection unless
// another one has failed.
func TestServingBackendRegistersAgain(t *testing.T) {
	t.Parallel()
	for name, policy := range policies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := dialStore(t, nodetest.Start(t).NATSURL())
			b := register(t, client)
			c := dial(t, client, shop, grpcresolver.Options{}, policy)
			c.awaitBackends(b)
			defer c.keepCalling()()
			dials := c.dials.Load()
			b.register(t, client)
			put(t, client, "shop.marker", "garbage")
			c.awaitLog("ignoring the value")
			put(t, client, "shop.same", b.address)
			put(t, client, "shop.marker2", "garbage")
			c.awaitLog("shop.marker2")
			if c.mustCall(); c.dials.Load() != dials {
				t.Error("the channel reconnected, although no connection had failed")
			}

			c.mu.Lock()
			built := c.resolver
			c.mu.Unlock()
			for range 5 {
				dials = c.dials.Load()
				built.ResolveNow(resolver.ResolveNowOptions{}) // as gRPC does when any connection fails
				b.register(t, client)
				wait.Eventually(t, "the channel reconnects", func() bool { return c.dials.Load() > dials })
				c.mustCall()
			}
		})
	}
}

func TestBackendUnderHold(t *testing.T) {
	t.Parallel()
	url := nodetest.Start(t).NATSURL()
	client := dialStore(t, url)
	registered, held := register(t, client), serve(t)
	c := dial(t, client, shop, grpcresolver.Options{})
	defer c.keepCalling()()
	hold := proctest.Start(t, exec.Command(binary, "hold", "-s", url, "shop.a", held.address, "--check", "tcp://"+held.address))
	c.awaitBackends(registered, held)
	hold.Stop()
	c.awaitBackends(registered)
}

func TestRegisterRejectsBadInput(t *testing.T) {
	t.Parallel()
	client := dialStore(t, nodetest.Start(t).NATSURL())
	put(t, client, "shop.127.0.0.1:1", "by hand")
	for _, test := range []struct{ service, address, want string }{
		{"", "127.0.0.1:2", "use a key prefix such as shop"},
		{"shop.>", "127.0.0.1:2", "without wildcards"},
		{"shop", ":2", "use the host at which clients reach the backend"},
		{"shop", "[::]:2", "use the host at which clients reach the backend"},
		{"shop", "127.0.0.1", "it is not host:port"},
		{"shop", "127.0.0.1:1", "delete it first"},
	} {
		if _, err := grpcresolver.Register(wait.Bounded(t), client, test.service, test.address); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("Register(%q, %q) = %v, want %q", test.service, test.address, err, test.want)
		}
	}
	for _, address := range []string{"[::1]:2", "shop-1.example.com:2"} {
		if _, err := grpcresolver.Register(wait.Bounded(t), client, "shop", address); err != nil {
			t.Errorf("Register(%q) = %v, want nil", address, err)
		}
	}
}
