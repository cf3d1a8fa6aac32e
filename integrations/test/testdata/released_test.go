// Package released tests the adapters of a release against the current ones. The step adapters of
// tools/released copies this file into a module that also holds the release's packages.
package released

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/open-feature/go-sdk/openfeature"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/resolver"

	"github.com/watchcast/watchcast/integrations/flagprovider"
	"github.com/watchcast/watchcast/integrations/grpcresolver"
	"github.com/watchcast/watchcast/integrations/koanfprovider"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"

	oldflags "released/flagprovider"
	oldresolver "released/grpcresolver"
	oldkoanf "released/koanfprovider"
)

type flagProvider interface {
	openfeature.FeatureProvider
	openfeature.ContextAwareStateHandler
}

type koanfProvider interface {
	Read() (map[string]any, error)
	Close()
}

// version is the three adapters of one version.
type version struct {
	register func(context.Context, *nats.Client, string, string) (func(), error)
	resolver func(c *nats.Client, cacheDir string) resolver.Builder
	flags    func(*nats.Client, nats.MirrorOptions) flagProvider
	koanf    func(context.Context, *nats.Client, nats.MirrorOptions) (koanfProvider, error)
}

var released = version{
	oldresolver.Register,
	func(c *nats.Client, dir string) resolver.Builder {
		return oldresolver.NewBuilder(c, oldresolver.Options{CacheDir: dir})
	},
	func(c *nats.Client, o nats.MirrorOptions) flagProvider { return oldflags.New(c, "app", o) },
	func(ctx context.Context, c *nats.Client, o nats.MirrorOptions) (koanfProvider, error) {
		return oldkoanf.Open(ctx, c, "app", nil, o)
	},
}

var current = version{
	grpcresolver.Register,
	func(c *nats.Client, dir string) resolver.Builder {
		return grpcresolver.NewBuilder(c, grpcresolver.Options{CacheDir: dir})
	},
	func(c *nats.Client, o nats.MirrorOptions) flagProvider { return flagprovider.New(c, "app", o) },
	func(ctx context.Context, c *nats.Client, o nats.MirrorOptions) (koanfProvider, error) {
		return koanfprovider.Open(ctx, c, "app", nil, o)
	},
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// read calls the service shop, and returns what the providers make of the values under app.
func (v version) read(ctx context.Context, t *testing.T, client *nats.Client, cacheDir string) string {
	conn, err := grpc.NewClient("watchcast:///shop", grpc.WithResolvers(v.resolver(client, cacheDir)),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	defer conn.Close()
	_, err = grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	must(t, err)

	config, err := v.koanf(ctx, client, nats.MirrorOptions{Cache: filepath.Join(cacheDir, "koanf.keys")})
	must(t, err)
	defer config.Close()
	tree, err := config.Read()
	must(t, err)
	flags := v.flags(client, nats.MirrorOptions{Cache: filepath.Join(cacheDir, "flags.keys")})
	defer flags.Shutdown()
	must(t, flags.InitWithContext(ctx, openfeature.EvaluationContext{}))
	var text string
	for i := range values {
		key := fmt.Sprint("v", i)
		text += fmt.Sprintf("%s: %T %#[2]v %#v\n", values[i], tree[key], []any{
			flags.BooleanEvaluation(ctx, key, false, nil).Value, flags.StringEvaluation(ctx, key, "", nil).Value,
			flags.IntEvaluation(ctx, key, 0, nil).Value, flags.FloatEvaluation(ctx, key, 0, nil).Value,
			flags.ObjectEvaluation(ctx, key, nil, nil).Value,
		})
	}
	return text
}

var values = []string{"true", "blue", `"8080"`, "8080", "0.5", "1.10", "30.0", "1e6", "9007199254740993", "null", `{"a": [1, "b"]}`}

// TestVersionsReadEachOther: one version registers a backend, and the other finds it and writes the
// cache files. The first then starts from those in an outage, and gets the same values.
func TestVersionsReadEachOther(t *testing.T) {
	for name, v := range map[string][2]version{"released first": {released, current}, "current first": {current, released}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			n, cacheDir := nodetest.Start(t), t.TempDir()
			client, err := nats.Dial(ctx, n.NATSURL())
			must(t, err)
			defer client.Close()
			for i, value := range values {
				_, err := client.Put(ctx, fmt.Sprint("app.v", i), []byte(value))
				must(t, err)
			}
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			server := grpc.NewServer()
			grpc_health_v1.RegisterHealthServer(server, health.NewServer())
			go server.Serve(listener)
			defer server.Stop()
			address := listener.Addr().String()
			unregister, err := v[0].register(ctx, client, "shop", address)
			must(t, err)
			if e, err := client.Get(ctx, "shop."+address); err != nil || string(e.Value) != address {
				t.Errorf("the backend's key holds %q (%v), want its address", e.Value, err)
			}
			online := v[1].read(ctx, t, client, cacheDir)
			unregister()

			url := n.NATSURL()
			must(t, n.Close())
			offline, err := nats.Dial(ctx, url, nats.AllowOffline())
			must(t, err)
			defer offline.Close()
			if cached := v[0].read(ctx, t, offline, cacheDir); cached != online {
				t.Errorf("the versions differ; from the store:\n%s\nfrom the files:\n%s", online, cached)
			}
		})
	}
}
