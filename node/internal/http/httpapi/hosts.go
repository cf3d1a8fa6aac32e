package httpapi

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// CheckHost returns an error unless name is a bare host name. Anything else would never match.
func CheckHost(name string) error {
	if net.ParseIP(name) == nil && (name == "" || strings.ContainsAny(name, "*:/ ")) {
		return fmt.Errorf("%q is not a host name; list each name in full, without a scheme or port, such as localhost,config.example.com", name)
	}
	return nil
}

// requireKnownHost rejects requests whose Host is a name that another site could own, if the server
// listens only on loopback or has Options.Hosts. Such a site can point its name at this host (DNS
// rebinding), and a browser would then let the site's pages read and write every key. Health, status
// and metrics contain no keys, and are served under any name. So is everything on a private server,
// because the site has no login.
func (s *Server) requireKnownHost(next http.Handler) http.Handler {
	if !s.options.LocalOnly && len(s.options.Hosts) == 0 {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.options.Private() || s.knowsHost(r.Host) || r.URL.Path == "/metrics" || r.URL.Path == "/v1/status" {
			next.ServeHTTP(w, r)
			return
		}
		errs.WriteJSON(w, http.StatusForbidden, errs.Body{Code: "forbidden", Text: "use this node's IP address or localhost; other host names are accepted only if the node requires a login, or if --http-hosts lists them"})
	})
}

// knowsHost reports whether a request's Host is listed, or is one that no site can own. Names
// without a dot, such as those of containers, count only with Options.Hosts, because the local
// network resolves them.
func (s *Server) knowsHost(hostPort string) bool {
	normal := func(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }
	host := normal((&url.URL{Host: hostPort}).Hostname())
	if host == "localhost" || strings.HasSuffix(host, ".localhost") || net.ParseIP(host) != nil {
		return true
	}
	return len(s.options.Hosts) > 0 && !strings.Contains(host, ".") ||
		slices.ContainsFunc(s.options.Hosts, func(name string) bool { return normal(name) == host }) ||
		slices.ContainsFunc(s.options.Origins, func(origin string) bool {
			u, err := url.Parse(origin)
			return err == nil && normal(u.Hostname()) == host
		})
}
