package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/resolver"
)

const (
	callPeriod   = 10 * time.Millisecond
	callDeadline = time.Second
)

// caller is a gRPC client that starts a call every callPeriod, whether or not earlier ones have
// returned.
type caller struct {
	name   string
	conn   *grpc.ClientConn
	paused atomic.Bool
	failed atomic.Int64
	stop   func() // waits for the calls in flight, and closes conn
}

func startCaller(ctx context.Context, name string, builder resolver.Builder, options []grpc.DialOption) (*caller, error) {
	conn, err := grpc.NewClient(builder.Scheme()+":///"+grpcService, append([]grpc.DialOption{
		grpc.WithResolvers(builder), grpc.WithContextDialer(dialBackend), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
	}, options...)...)
	if err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	c := &caller{name: name, conn: conn, stop: func() { stop(); wg.Wait(); conn.Close() }}
	wg.Go(func() {
		for tick := time.Tick(callPeriod); running.Err() == nil; <-tick {
			if c.paused.Load() {
				continue
			}
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, callDeadline)
				defer cancel()
				if c.call(ctx) != nil {
					c.failed.Add(1)
				}
			})
		}
	})
	return c, nil
}

func (c *caller) call(ctx context.Context) error {
	_, err := grpc_health_v1.NewHealthClient(c.conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	return err
}

// backendAddresses holds the address of every backend. Callers dial nothing else, so a malformed
// value cannot reach DNS.
var backendAddresses sync.Map

func dialBackend(ctx context.Context, address string) (net.Conn, error) {
	if _, ok := backendAddresses.Load(address); !ok {
		return nil, fmt.Errorf("%q is not a backend", address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// startClients starts a caller for each of the registry's resolvers.
func (d *deployment) startClients(ctx context.Context, options ...grpc.DialOption) error {
	resolvers, hangUp, err := d.resolvers(ctx, d.url, d.servers.dir)
	if err != nil {
		return err
	}
	d.hangUp = hangUp
	for name, builder := range resolvers {
		c, err := startCaller(ctx, name, builder, options)
		if err != nil {
			return err
		}
		d.callers = append(d.callers, c)
	}
	return nil
}

// stopClients returns the number of failed calls of each client.
func (d *deployment) stopClients() map[string]int {
	failed := make(map[string]int)
	for _, c := range d.callers {
		c.stop()
		failed[c.name] = int(c.failed.Load())
	}
	if d.hangUp != nil {
		d.hangUp()
	}
	d.callers, d.hangUp = nil, nil
	return failed
}

// restartClients replaces the clients with new ones, which share nothing with them but the cache
// directory.
func (d *deployment) restartClients(ctx context.Context) error {
	d.stopClients()
	return d.startClients(ctx)
}

// connect starts the clients, and waits until they work. Calls that fail before the scenario's
// fault do not count.
func connect(options ...grpc.DialOption) step {
	return func(d *deployment, ctx context.Context) error {
		if err := d.startClients(ctx, options...); err != nil {
			return err
		}
		for _, c := range d.callers {
			if err := untilDone(ctx, callDeadline, c.call); err != nil {
				return err
			}
		}
		err := idleFor(2)(d, ctx)
		for _, c := range d.callers {
			c.failed.Store(0)
		}
		return err
	}
}

// pauseCalls waits until every channel is idle, at which point gRPC closes its resolver.
func (d *deployment) pauseCalls(ctx context.Context) error {
	for _, c := range d.callers {
		c.paused.Store(true)
	}
	return untilDone(ctx, callDeadline, func(context.Context) error {
		if slices.ContainsFunc(d.callers, func(c *caller) bool { return c.conn.GetState() != connectivity.Idle }) {
			return errors.New("a channel has not become idle")
		}
		return nil
	})
}

func (d *deployment) resumeCalls(context.Context) error {
	for _, c := range d.callers {
		c.paused.Store(false)
	}
	return nil
}
