package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/rights"
)

// Routes returns mux for clients: with a 403 for what their user may not do, and with 404 and 405 as JSON for paths and
// methods that it does not have.
func Routes(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		refuse, pattern := mux.Handler(r)
		if pattern == "" {
			refused := statusOnly{header: http.Header{}}
			refuse.ServeHTTP(&refused, r)
			switch refused.status {
			case http.StatusNotFound:
				WriteJSON(w, refused.status, errs.Body{Code: "not_found", Text: fmt.Sprintf("there is nothing at %.100s; / lists the paths", r.URL.Path)})
				return
			case http.StatusMethodNotAllowed:
				allowed := refused.header.Get("Allow")
				w.Header().Set("Allow", allowed)
				WriteJSON(w, refused.status, errs.Body{Code: "bad_method", Text: fmt.Sprintf("the method %.20s is not supported here; use %s", r.Method, allowed)})
				return
			}
		}
		if denied, ok := errors.AsType[*protocol.Error](permit(rights.Of(r.Context()), pattern)); ok {
			WriteJSON(w, int(denied.Code), errs.Body{Code: "forbidden", Text: denied.Description})
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// permit decides whether a user may use a route. One that is not listed here is only for requests that name no user.
func permit(u *rights.User, pattern string) error {
	method, path, _ := strings.Cut(pattern, " ")
	switch {
	case u == nil, pattern == "", path == "/{$}", strings.HasPrefix(path, "/ui/"), path == "/v1/openapi.yaml", path == "/healthz", path == "/readyz":
		return nil
	case path == "/v1/status":
		return u.Do(rights.Status)
	case path == "/metrics":
		return u.Do(rights.Metrics)
	case path == "/v1/watchers":
		return u.Do(rights.Watchers)
	case path == membersPath && method == http.MethodGet:
		return u.Do(rights.Members)
	case path == membersPath, strings.HasPrefix(path, membersPath+"/"):
		return u.Do(rights.ChangeMembers)
	case path == "/v1/backup" && method == http.MethodGet:
		return u.Do(rights.Backup)
	case path == "/v1/backup":
		return u.Do(rights.Restore)
	}
	return &protocol.Error{Code: http.StatusForbidden, Description: "this endpoint is not available to --nats-config users"}
}

// statusOnly keeps the status of a response, and drops the rest.
type statusOnly struct {
	header http.Header
	status int
}

func (s *statusOnly) Header() http.Header         { return s.header }
func (s *statusOnly) WriteHeader(status int)      { s.status = status }
func (s *statusOnly) Write(p []byte) (int, error) { return len(p), nil }
