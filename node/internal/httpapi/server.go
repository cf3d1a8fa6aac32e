// Package httpapi is the HTTP server of a node. It serves status, health, metrics and backups, and the
// routes that other packages add.
//
// It also limits connections and checks tokens. The content of the responses comes from a [Backend].
package httpapi

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/listen"
	"github.com/watchcast/watchcast/node/internal/page"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// openAPI describes all requests that clients can send to a node.
//
//go:embed openapi.yaml
var openAPI []byte

// Backend is the node as the HTTP server sees it.
type Backend interface {
	// Status returns the body of /v1/status.
	Status() any
	// Watchers returns the body of /v1/watchers.
	Watchers() any
	// Unready returns one line that says why the node cannot serve requests, or "" if it can.
	Unready() string
	// Closing reports whether the node is closing.
	Closing() bool
	// Lead waits until the node leads, as long as ctx allows, and returns an error if it does not.
	Lead(ctx context.Context) error
	// Capture returns the state for a backup. A stale backup is at revision minRevision or later.
	// It may end with log entries that are not committed; then term is the term of its last entry,
	// otherwise 0.
	Capture(ctx context.Context, stale bool, minRevision uint64) (b *fsm.Backup, term uint64, err error)
	// WriteBackup writes a backup from Capture.
	WriteBackup(ctx context.Context, b *fsm.Backup, out io.Writer) error
	// Restore replaces the state of the cluster with a backup.
	Restore(ctx context.Context, in io.Reader) (Restored, error)
}

// Options are the settings of a [Server].
type Options struct {
	ID             string // id of the node
	Listen         string // host:port
	TLS            TLS
	TokenFile      string                   // file with the tokens; empty: none
	Private        bool                     // requests need a token, a certificate of the CA in TLS, or a user
	Users          *rights.Users            // who have rights of their own
	UsersOnly      bool                     // requests need one of Users
	LocalOnly      bool                     // only this machine can connect to Listen
	Origins        []string                 // other origins whose pages may read, watch and write keys; see [CheckOrigin]
	ForKeys        func(*http.Request) bool // reports whether a request is about keys
	MaxConnections int
	MaxRestore     int64 // largest backup to restore, in bytes
	Logger         *slog.Logger
	Code           func(error) int                        // status of the response for an error
	Restored       func(r *http.Request, revision uint64) // called after a restore; must not block
}

// Server is the node's HTTP server.
type Server struct {
	options Options
	backend Backend
	url     string
	limit   limit
	server  *http.Server
	wg      sync.WaitGroup
	err     error // result of Serve; read only after wg.Wait
	ended   sync.Once

	handler atomic.Pointer[http.Handler]
}

const (
	stopTime = time.Second     // time for requests to finish when the server stops
	bodyTime = 5 * time.Second // time for the body of a request to arrive

	// idleTime is how long a connection without requests stays open. It is longer than the 60 s of common
	// proxies and the 90 s of Go's client, so that these close a connection first. A request that is sent
	// while the node closes the connection would fail.
	idleTime = 2 * time.Minute

	membersPath = "/v1/members"
)

// Start listens and serves. Until [Server.Serve] is called it responds that the node is starting.
func Start(o Options, b Backend) (*Server, error) {
	l, err := listen.TCP(o.Listen)
	if err != nil {
		return nil, errs.Listen("HTTP", o.Listen, err)
	}
	s := &Server{options: o, backend: b, url: "http://" + l.Addr().String(), limit: limit{most: o.MaxConnections, log: o.Logger.With("at", "HTTP")}}
	l = limitedListener{l, &s.limit}
	s.serve(http.HandlerFunc(s.starting))
	handler, err := s.guarded(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*s.handler.Load()).ServeHTTP(w, r) }))
	if err == nil && o.TLS.on() {
		s.url = "https://" + l.Addr().String()
		l, err = o.TLS.listener(l, o.Logger)
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	s.server = s.serverFor(handler)
	s.wg.Go(func() { s.err = s.server.Serve(l) })
	return s, nil
}

func (s *Server) serverFor(handler http.Handler) *http.Server {
	return &http.Server{
		Handler: forEventSource(s.forPages(s.limit.refuseLate(BodyInTime(handler)))),
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, connOf(conn))
		},
		ReadHeaderTimeout: 5 * time.Second,
		MaxHeaderBytes:    64 << 10,
		IdleTimeout:       idleTime,
		ErrorLog:          slog.NewLogLogger(s.options.Logger.Handler(), slog.LevelDebug), // such as failed TLS handshakes
	}
}

// URL returns the URL at which the server listens.
func (s *Server) URL() string { return s.url }

// Connections returns the number of open connections.
func (s *Server) Connections() int { return int(s.limit.open.Load()) }

// BodyInTime sets a deadline for reading the body of a request. It matters also if no handler reads the
// body, because the server then reads the rest itself. A handler for long bodies sets its own
// deadlines; see deadlineReader. http.Server.ReadTimeout would not do: it would also run while a
// handler works on a complete request, and cancel that.
func BodyInTime(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTime)) // an error means that the connection is gone
		}
		next.ServeHTTP(w, r)
	})
}

func (s *Server) serve(handler http.Handler) { s.handler.Store(&handler) }

// Stop stops the server. Only the first call does something.
func (s *Server) Stop() (err error) {
	s.ended.Do(func() { err = s.shutdown() })
	return err
}

func (s *Server) shutdown() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	err := s.server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = s.server.Close() // requests that are still running have had no response
	}
	s.wg.Wait()
	if !errors.Is(s.err, http.ErrServerClosed) {
		err = errors.Join(err, s.err)
	}
	return err
}

// Serve starts to serve all routes, once the node has started. add registers further routes, and
// returns the handler for all of them.
func (s *Server) Serve(metrics prometheus.Gatherer, add func(*http.ServeMux) http.Handler) {
	mux := http.NewServeMux()
	page.Route(mux, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "Watchcast node "+s.options.ID+"\n\n"+
			"/           in a browser: the web UI, to browse and edit keys and see changes, members and rates\n"+
			"/v1/kv      GET all keys; /v1/kv/KEY: GET, PUT, DELETE one\n"+
			"/v1/tree    the keys as a tree, with counts, JSON\n"+
			"/v1/history/KEY  the versions of a key, JSON\n"+
			"/v1/retention    GET or PUT the history settings, JSON\n"+
			"/v1/batch   POST several changes; applied atomically\n"+
			"/v1/watch   ?match=PATTERN  changes as server-sent events\n"+
			"/v1/status  status of this node, JSON\n"+
			"/v1/watchers slow watchers, JSON\n"+
			"/v1/members members of the cluster, JSON\n"+
			"/v1/backup  GET a backup of the state, PUT one to restore it\n"+
			"/v1/openapi.yaml  OpenAPI description of this API\n"+
			"/healthz    200 while the process is running\n"+
			"/readyz     200 while this node can serve, otherwise 503 and the reason\n"+
			"/metrics    Prometheus\n")
	})
	mux.HandleFunc("GET /v1/openapi.yaml", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/yaml")
		_, _ = w.Write(openAPI)
	})
	mux.HandleFunc("GET /healthz", healthy)
	mux.HandleFunc("GET /readyz", s.ready)
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) { WriteJSON(w, http.StatusOK, s.backend.Status()) })
	mux.HandleFunc("GET /v1/watchers", func(w http.ResponseWriter, _ *http.Request) { WriteJSON(w, http.StatusOK, s.backend.Watchers()) })
	mux.HandleFunc("GET /v1/backup", s.backup)
	mux.HandleFunc("PUT /v1/backup", s.restore)
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	s.serve(add(mux))
}

// WriteJSON responds with a status and a JSON body. It ignores write errors, which mean that the client
// is gone.
func WriteJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	encoder := json.NewEncoder(w)
	if _, isError := body.(errs.Body); !isError { // an error is one line
		encoder.SetIndent("", "  ")
	}
	_ = encoder.Encode(body)
}
