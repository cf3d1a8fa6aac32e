package httpapi

import (
	"net"
	"net/http"
	"strings"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// requireLocalName refuses requests whose Host is a name that another site could own. Such a site can
// point its name at this machine (DNS rebinding). A browser would then treat the node as part of the
// site, and let the site's pages read and write every key. Health, status and metrics have no keys in
// them, and are served under any name.
func (s *Server) requireLocalName(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if localName(r.Host) || s.ofOrigin(r.Host) || isHealthCheck(r) || r.URL.Path == "/metrics" || r.URL.Path == "/v1/status" {
			next.ServeHTTP(w, r)
			return
		}
		WriteJSON(w, http.StatusForbidden, errs.Body{Code: "forbidden", Text: "use this node's IP address or localhost; other host names are accepted only if the node requires a token, or if --http-origins lists them"})
	})
}

// localName reports whether a request's Host is a name or address that no other site can own.
func localName(hostPort string) bool {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		host = hostPort
	}
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	return host == "localhost" || strings.HasSuffix(host, ".localhost") || net.ParseIP(strings.Trim(host, "[]")) != nil
}
