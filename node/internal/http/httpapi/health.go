package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// readyWait is how long /readyz waits for the node to become ready before it returns 503. Two short
// delays are normal, and should not take a healthy node out of service: a beacon may reach a
// follower's NATS server a few milliseconds before Raft lets the follower apply the changes that it
// covers, and an election takes about half a second.
const (
	readyWait = time.Second
	readyPoll = 20 * time.Millisecond
)

// isHealthCheck reports whether the request is a health check. Its response reveals nothing else,
// so it needs no token.
func isHealthCheck(r *http.Request) bool { return r.URL.Path == "/healthz" || r.URL.Path == "/readyz" }

func healthy(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") }

// serveReadiness responds with 200 if the node is ready within readyWait, and otherwise with 503
// and the reason.
func (s *Server) serveReadiness(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), readyWait)
	defer cancel()
	reason := s.backend.Unready()
	for reason != "" && ctx.Err() == nil && !s.backend.Closing() {
		timing.Sleep(ctx, readyPoll)
		reason = s.backend.Unready()
	}
	if reason != "" {
		http.Error(w, reason, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// serveWhileStarting responds while the node starts. /healthz succeeds, so that no supervisor
// restarts the process. All other requests get 503 with the reason.
func (s *Server) serveWhileStarting(w http.ResponseWriter, r *http.Request) {
	switch reason := s.backend.Unready(); {
	case r.URL.Path == "/healthz":
		healthy(w, r)
	case strings.HasPrefix(r.URL.Path, membersPath): // clients of this path expect errors as JSON
		errs.WriteJSON(w, http.StatusServiceUnavailable, errs.Body{Code: "no_leader", Text: reason})
	case s.options.ForKeys(r):
		errs.WriteJSON(w, http.StatusServiceUnavailable, errs.Body{Code: "unavailable", Text: reason})
	default:
		http.Error(w, reason, http.StatusServiceUnavailable)
	}
}
