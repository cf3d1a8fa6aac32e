// Package httpapi is the HTTP server of a node. It serves status, health, metrics, profiles and
// backups, and the routes that other packages add.
//
// It also limits connections and checks tokens. The content of the responses comes from a
// [Backend].
package httpapi

import (
	"context"
	"crypto/tls"
	_ "embed"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/listen"
)

// Backend is the node as the HTTP server sees it.
type Backend interface {
	// Status returns the body of /v1/status.
	Status() any
	// Watchers returns the body of /v1/watchers.
	Watchers() any
	// Unready returns a one-line reason why the node cannot serve requests, or "" if it can.
	Unready() string
	// Closing reports whether the node is closing.
	Closing() bool
	// Lead waits until the node is ready to act as the leader, and returns an error if it is not
	// the leader.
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
	ID             string // of the node
	Listen         string // host:port
	TLS            TLS
	TokenFile      string                   // file with the tokens; empty: none
	LocalTokenFile string                   // where to store a token for commands on this host; empty: nowhere
	Private        func() bool              // reports whether requests need a token, a certificate of the CA in TLS, or a user
	Users          *rights.Users            // users with their own permissions
	UsersOnly      bool                     // requests need one of Users
	LocalOnly      bool                     // only this host can connect to Listen
	Hosts          []string                 // see requireKnownHost
	Origins        []string                 // other origins whose pages may read, watch and write keys; see [CheckOrigin]
	Pprof          bool                     // serve /debug/pprof/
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

	handler  atomic.Pointer[http.Handler]
	tls      *reload.Value[*tls.Config] // nil without TLS
	admitted admitted
	detached detachedResponses
	local    tokens // the token in Options.LocalTokenFile, or none
}

const (
	stopTime = time.Second     // time for requests to finish when the server stops
	bodyTime = 5 * time.Second // time for the body of a request to arrive

	headerTime = 5 * time.Second // time for the headers of a request to arrive
	// handshakeTime replaces headerTime with TLS, where it also limits the handshake. When
	// thousands of clients connect together, they take turns on the same cores, and all finish
	// late.
	handshakeTime = 30 * time.Second

	// idleTime is how long an idle connection stays open. It exceeds the 60 s of common proxies and
	// the 90 s of Go's client, so that they close first: a request that is sent while the node
	// closes the connection would fail.
	idleTime = 2 * time.Minute

	// socketStall is how long an HTTP/2 connection may accept no data. A handler's deadline only
	// queues a reset of its stream, which cannot be written to a full socket, so the handler would
	// stay blocked.
	socketStall = 30 * time.Second

	membersPath = "/v1/members"
	clientsPath = "/v1/clients"
	usagePath   = "/v1/usage"
)

// Start listens and serves. Until [Server.Serve] is called it responds that the node is starting.
func Start(o Options, b Backend) (*Server, error) {
	l, err := listen.TCP(o.Listen)
	if err != nil {
		return nil, errs.Listen("HTTP", o.Listen, err)
	}
	s := &Server{
		options:  o,
		backend:  b,
		admitted: admitted{requests: make(map[*request]struct{})},
		url:      "http://" + l.Addr().String(),
		limit:    limit{most: o.MaxConnections, log: o.Logger.With("at", "HTTP")},
	}
	s.storeLocalToken(l.Addr())
	l = limitedListener{l, &s.limit}
	s.serve(http.HandlerFunc(s.serveWhileStarting))
	handler, err := s.requireAuth(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*s.handler.Load()).ServeHTTP(w, r) }))
	if err == nil && o.TLS.on() {
		s.url = "https://" + l.Addr().String()
		l, err = s.withTLS(l)
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	s.server = s.serverFor(handler)
	serving, stopped := context.WithCancel(context.Background())
	s.wg.Go(func() {
		defer stopped()
		s.err = s.server.Serve(l)
	})
	s.wg.Go(func() { s.admitted.abortRevoked(serving) })
	return s, nil
}

func (s *Server) serverFor(handler http.Handler) *http.Server {
	timeout := headerTime
	if s.options.TLS.on() {
		timeout = handshakeTime
	}
	return &http.Server{
		Handler: s.countRequests(forEventSource(Recovering(s.withCORS(s.limit.rejectLate(BodyInTime(handler))), s.options.Logger))),
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, connOf(conn))
		},
		ReadHeaderTimeout: timeout,
		MaxHeaderBytes:    64 << 10,
		IdleTimeout:       idleTime,
		ErrorLog:          slog.NewLogLogger(s.options.Logger.Handler(), slog.LevelDebug), // such as failed TLS handshakes
		HTTP2: &http.HTTP2Config{
			MaxReadFrameSize: 64 << 10, // each connection keeps a buffer for its largest frame
			WriteByteTimeout: socketStall,
		},
	}
}

// URL returns the URL at which the server listens.
func (s *Server) URL() string { return s.url }

// Connections returns the number of open connections.
func (s *Server) Connections() int { return int(s.limit.open.Load()) }

// Sockets returns the open TCP connections.
func (s *Server) Sockets() (sockets []net.Conn) {
	for conn := range s.limit.meter.conns.Range {
		sockets = append(sockets, conn.(*limitedConn).Conn)
	}
	return sockets
}

// BodyInTime sets a deadline for reading a request's body. It matters even if no handler reads the
// body, because the server then reads the rest itself. A handler for large bodies sets its own
// deadlines; see deadlineReader.
func BodyInTime(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTime)) // an error means that the connection is gone
		}
		next.ServeHTTP(w, r)
	})
}

func (s *Server) serve(handler http.Handler) { s.handler.Store(&handler) }

// Stop stops the server. It is idempotent.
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
	s.detached.shutdown(ctx)
	if !errors.Is(s.err, http.ErrServerClosed) {
		err = errors.Join(err, s.err)
	}
	return err
}
