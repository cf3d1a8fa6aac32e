package httpapi

import (
	"cmp"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/access/rights"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/page"
)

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
			"/v1/clock   the leader's clock, for the deadline of a write\n"+
			"/v1/watch   ?match=PATTERN  changes as server-sent events\n"+
			"/v1/status  status of this node, JSON\n"+
			"/v1/watchers slow watchers, JSON\n"+
			"/v1/clients ?match=PATTERN  clients of all nodes, and their watches, JSON\n"+
			"/v1/usage   ?match=PREFIX.>  largest and busiest prefixes, JSON\n"+
			"/v1/members members of the cluster, JSON\n"+
			"/v1/compare whether all members hold the same data, JSON\n"+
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
	s.routeStatus(mux)
	mux.HandleFunc("GET /v1/watchers", func(w http.ResponseWriter, _ *http.Request) { errs.WriteJSON(w, http.StatusOK, s.backend.Watchers()) })
	mux.HandleFunc("GET /v1/backup", s.backup)
	mux.HandleFunc("PUT /v1/backup", s.restore)
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	s.routeProfiles(mux)
	s.serve(add(mux))
}

func (s *Server) routeStatus(mux *http.ServeMux) {
	mux.HandleFunc("GET /healthz", healthy)
	mux.HandleFunc("GET /readyz", s.serveReadiness)
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) { errs.WriteJSON(w, http.StatusOK, s.backend.Status()) })
}

// Admin returns a handler for another server, with health, status, compare and the routes that add
// registers. None of them may be a stream, because requests are not aborted when their credentials
// are revoked.
func Admin(o Options, b Backend, add func(*http.ServeMux), compare http.HandlerFunc) (http.Handler, error) {
	// The address and the certificates belong to the node's own listener.
	o.LocalOnly, o.Hosts, o.TLS = false, nil, TLS{}
	s := &Server{options: o, backend: b, admitted: admitted{requests: make(map[*request]struct{})}}
	mux := http.NewServeMux()
	s.routeStatus(mux)
	add(mux)
	mux.HandleFunc("GET /v1/compare", compare)
	all := routes(mux, "Node.AdminHandler serves only /healthz, /readyz, /v1/status, /v1/members and /v1/compare")
	authorized, err := s.requireAuth(Recovering(all, o.Logger))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The application's port may be public even if the node has no logins. A client cannot read
		// keys here, but could confirm a guessed value with a hash.
		_, pattern := mux.Handler(r)
		if harmless := pattern == "" || strings.HasPrefix(pattern, "GET ") && pattern != "GET /v1/compare"; !harmless && !o.Private() {
			errs.WriteJSON(w, http.StatusForbidden, errs.Body{Code: "forbidden", Text: "Node.AdminHandler changes members and compares replicas only after a login; start the node with an HTTP token file and send a token, or define users"})
			return
		}
		authorized.ServeHTTP(w, r)
	}), err
}

// openAPI describes all requests that clients can send to a node.
//
//go:embed openapi.yaml
var openAPI []byte

// Routes wraps mux for clients. It returns 403 for what the user may not do, and 404 and 405 as
// JSON.
func Routes(mux *http.ServeMux) http.Handler { return routes(mux, "/ lists the paths") }

// routes is [Routes] with the advice for an unknown path.
func routes(mux *http.ServeMux, advice string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		refuse, pattern := mux.Handler(r)
		if pattern == "" {
			refused := statusOnly{header: http.Header{}}
			refuse.ServeHTTP(&refused, r)
			switch refused.status {
			case http.StatusNotFound:
				errs.WriteJSON(w, refused.status, errs.Body{Code: "not_found", Text: fmt.Sprintf("there is nothing at %.100s; %s", r.URL.Path, advice)})
				return
			case http.StatusMethodNotAllowed:
				allowed := refused.header.Get("Allow")
				w.Header().Set("Allow", allowed)
				errs.WriteJSON(w, refused.status, errs.Body{Code: "bad_method", Text: fmt.Sprintf("the method %.20s is not supported here; use %s", r.Method, allowed)})
				return
			}
		}
		if denied, ok := errors.AsType[*protocol.Error](permit(rights.Of(r.Context()), pattern)); ok {
			errs.WriteJSON(w, int(denied.Code), errs.Body{Code: "forbidden", Text: denied.Description})
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// permit checks whether a user may use a route. Routes that are not listed here are only for
// requests without a user.
func permit(u *rights.User, pattern string) error {
	method, path, _ := strings.Cut(pattern, " ")
	switch {
	case u == nil, pattern == "", path == "/{$}", strings.HasPrefix(path, "/ui/"),
		path == "/v1/openapi.yaml", path == "/healthz", path == "/readyz":
		return nil
	case path == "/v1/status":
		return u.Do(rights.Status)
	case path == "/metrics":
		return u.Do(rights.Metrics)
	case strings.HasPrefix(path, pprofPath):
		return u.Do(rights.Pprof)
	case path == clientsPath: // a deny list that is older than this route lacks its permission
		return cmp.Or(u.Do(rights.Clients), u.Do(rights.Watchers))
	case path == "/v1/watchers":
		return u.Do(rights.Watchers)
	case path == membersPath && method == http.MethodGet:
		return u.Do(rights.Members)
	case path == membersPath, strings.HasPrefix(path, membersPath+"/"):
		return u.Do(rights.ChangeMembers)
	case path == "/v1/backup" && method == http.MethodGet, path == "/v1/compare": // a hash can confirm a guessed value
		return u.Do(rights.Backup)
	case path == "/v1/backup":
		return u.Do(rights.Restore)
	}
	return &protocol.Error{Code: http.StatusForbidden, Description: "this endpoint is not available to users; use a token or a certificate"}
}

// statusOnly keeps the status of a response, and drops the rest.
type statusOnly struct {
	header http.Header
	status int
}

func (s *statusOnly) Header() http.Header { return s.header }

func (s *statusOnly) WriteHeader(status int) { s.status = status }

func (s *statusOnly) Write(p []byte) (int, error) { return len(p), nil }
