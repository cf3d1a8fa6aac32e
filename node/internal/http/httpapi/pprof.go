package httpapi

import (
	"fmt"
	"net/http"
	"net/http/pprof" // nats-server already imports it, so this adds nothing to http.DefaultServeMux
	"strconv"
	"strings"
	"time"
)

const (
	pprofPath = "/debug/pprof/"

	maxProfiles       = 4 // in flight
	maxProfileSeconds = 120
	profileTime       = (maxProfileSeconds + 30) * time.Second // to record and send a profile
	maxSymbolRequest  = 1 << 20                                // bytes
)

// routeProfiles adds the routes of net/http/pprof.
func (s *Server) routeProfiles(mux *http.ServeMux) {
	slots := make(chan struct{}, maxProfiles)
	for pattern, handler := range map[string]http.HandlerFunc{
		"GET " + pprofPath:             pprof.Index, // also serves heap, goroutine and the other named profiles
		"GET " + pprofPath + "profile": pprof.Profile,
		"GET " + pprofPath + "trace":   pprof.Trace,
		"GET " + pprofPath + "symbol":  pprof.Symbol,
		"POST " + pprofPath + "symbol": pprof.Symbol,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if status, reason := s.checkProfile(r); status != http.StatusOK {
				rejectProfile(w, status, reason)
				return
			}
			select {
			case slots <- struct{}{}:
				defer func() { <-slots }()
			default:
				rejectProfile(w, http.StatusServiceUnavailable, fmt.Sprintf("%d profiles are in flight; retry when one has finished", maxProfiles))
				return
			}
			http.NewResponseController(w).SetWriteDeadline(time.Now().Add(profileTime)) // an error means that the connection is gone
			http.MaxBytesHandler(handler, maxSymbolRequest).ServeHTTP(w, r)
		})
	}
}

// checkProfile returns 200 if a request for a profile may proceed, and otherwise the status and
// reason of its rejection.
func (s *Server) checkProfile(r *http.Request) (status int, reason string) {
	switch {
	case !s.options.Pprof:
		return http.StatusNotFound, "profiling is off; start the node with --http-pprof"
	case r.URL.Path == pprofPath+"cmdline":
		return http.StatusNotFound, "the command line is not served, because it may contain secrets"
	// A page could not read the response, but it could put load on the node with an administrator's
	// login.
	case r.Header.Get("Origin") != "" || strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site"):
		return http.StatusForbidden, "cross-origin requests for profiles are not allowed; use go tool pprof or curl"
	}
	if text := r.URL.Query().Get("seconds"); text != "" {
		if seconds, err := strconv.Atoi(text); err != nil || seconds < 1 || seconds > maxProfileSeconds {
			return http.StatusBadRequest, fmt.Sprintf("seconds is %.20q; use a whole number from 1 to %d", text, maxProfileSeconds)
		}
	}
	return http.StatusOK, ""
}

// rejectProfile responds with an error in the only form whose text go tool pprof prints.
func rejectProfile(w http.ResponseWriter, status int, reason string) {
	w.Header().Set("X-Go-Pprof", "1")
	http.Error(w, reason, status)
}
