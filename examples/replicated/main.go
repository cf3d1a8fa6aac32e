// Command replicated is a service whose replicas each embed a node. Any replica accepts a change to
// the settings, and reads its own writes. Start three of them, each in its own terminal with the
// same secret and variables:
//
//	cd examples
//	export CLUSTER_SECRET=$(openssl rand -hex 24)
//	openssl rand -hex 24 >admin.token
//	PEERS=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003
//	ROUTES=127.0.0.1:6001,127.0.0.1:6002,127.0.0.1:6003
//	go run ./replicated -id a -http 127.0.0.1:8081 -routes 127.0.0.1:6001 -peers $PEERS -join-routes $ROUTES
//	go run ./replicated -id b -http 127.0.0.1:8082 -routes 127.0.0.1:6002 -peers $PEERS -join-routes $ROUTES
//	go run ./replicated -id c -http 127.0.0.1:8083 -routes 127.0.0.1:6003 -peers $PEERS -join-routes $ROUTES
//
//	curl -X PUT -d 20 127.0.0.1:8081/settings/limit
//	curl 127.0.0.1:8082/settings
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

const requestTimeout = 10 * time.Second

// limits holds the keys under the prefix gateway.
type limits struct {
	Limit int `json:"limit"`
}

func main() {
	c := node.Config{NATS: node.Off, HTTP: node.Off, ClusterSecret: os.Getenv("CLUSTER_SECRET"), Logger: slog.Default()}
	flag.StringVar(&c.ID, "id", "a", "ID of this replica, which keeps its data in data-ID")
	flag.StringVar(&c.HTTPTokenFile, "token-file", "admin.token", "file with the token for commands such as watchcast remove")
	flag.StringVar(&c.Routes, "routes", "", "listen address for NATS routes, if replicas share an IP address")
	flag.Func("join-routes", "the -routes of all replicas", func(s string) error { c.JoinRoutes = strings.Split(s, ","); return nil })
	peers := flag.String("peers", "a=127.0.0.1", "Raft addresses of all replicas, as ID=HOST[:PORT],...")
	listen := flag.String("http", "127.0.0.1:8081", "listen address of the service")
	flag.Parse()
	c.DataDir, c.Peers = "data-"+c.ID, make(map[string]string)
	for peer := range strings.SplitSeq(*peers, ",") {
		id, address, _ := strings.Cut(peer, "=")
		c.Peers[id] = address
		c.AutoJoin = append(c.AutoJoin, address) // lets a replica rejoin with an empty disk
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, c, *listen); err != nil && !errors.Is(err, context.Cause(ctx)) {
		log.Fatal(err)
	}
}

// run connects the service to its node.
func run(ctx context.Context, c node.Config, listen string) error {
	n, err := node.Start(ctx, c)
	if err != nil {
		return err
	}
	defer n.Close()
	client, err := n.Client() // unlike n.Put, it also writes from a follower
	if err != nil {
		return err
	}
	defer client.Close()
	prometheus.MustRegister(n.Collector())

	// Serve before the settings are open, or a liveness probe would kill a replica that waits for
	// them.
	var settings atomic.Pointer[nats.Settings[limits]]
	server := &http.Server{Addr: listen, Handler: routes(n, client, &settings), ReadTimeout: requestTimeout}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() { stop(server.ListenAndServe()) }()

	opened, err := openSettings(ctx, n, c.DataDir)
	if err == nil {
		defer opened.Close()
		settings.Store(opened)
		select {
		case <-n.Failed():
		case <-ctx.Done():
		}
	}
	err = cmp.Or(context.Cause(ctx), err)
	grace, cancel := context.WithTimeout(context.Background(), requestTimeout) // for the requests in flight
	defer cancel()
	return cmp.Or(n.Err(), server.Shutdown(grace), err)
}

// openSettings starts from the cache file if a stored value is bad. Without that file it waits for
// a correction, because exiting would take this replica's vote out of the cluster.
func openSettings(ctx context.Context, n *node.Node, dir string) (*nats.Settings[limits], error) {
	options := nats.MirrorOptions{Cache: filepath.Join(dir, "settings.json")}
	for {
		settings, err := nats.OpenSettings(ctx, n, "gateway", limits{Limit: 10}, nil, options)
		if err == nil || ctx.Err() != nil || n.Err() != nil || errors.Is(err, node.ErrRemoved) {
			return settings, err
		}
		log.Print("waiting for valid settings: ", err) // each attempt takes 3 s
	}
}

func routes(n *node.Node, client *nats.Client, settings *atomic.Pointer[nats.Settings[limits]]) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", n.AdminHandler()) // /healthz, and commands such as watchcast status
	mux.Handle("GET /metrics", promhttp.Handler())

	// The other routes fail until the settings are open.
	handle := func(pattern string, handler http.HandlerFunc) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if settings.Load() == nil {
				http.Error(w, "waiting for a leader and valid settings; see the log", http.StatusServiceUnavailable)
				return
			}
			handler(w, r)
		})
	}
	handle("/readyz", n.AdminHandler().ServeHTTP)
	handle("GET /settings", func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(settings.Load().Get())
	})
	// A real service would authenticate these requests. With the node's ports off, they are the
	// only way to correct a bad key.
	handle("PUT /settings/{name}", func(w http.ResponseWriter, r *http.Request) {
		value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1024))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		write(w, r, settings.Load(), func(ctx context.Context, key string) (uint64, error) { return client.Put(ctx, key, value) })
	})
	handle("DELETE /settings/{name}", func(w http.ResponseWriter, r *http.Request) {
		write(w, r, settings.Load(), func(ctx context.Context, key string) (uint64, error) { return client.Delete(ctx, key) })
	})
	return mux
}

// write changes the request's key, and responds once this replica uses the result.
func write(w http.ResponseWriter, r *http.Request, settings *nats.Settings[limits], change func(context.Context, string) (uint64, error)) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	revision, err := change(ctx, "gateway."+r.PathValue("name"))
	if errors.Is(err, nats.ErrNotFound) {
		http.NotFound(w, r)
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else if err := settings.WaitApplied(ctx, revision); err != nil {
		http.Error(w, "stored, but not in use: "+err.Error(), http.StatusConflict)
	}
}
