package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// CheckOrigin returns an error unless origin is spelled as a browser would send it. Any other
// spelling would never match.
func CheckOrigin(origin string) error {
	if strings.Contains(origin, "*") {
		return fmt.Errorf("%q has a wildcard, which matches no origin; list each origin in full, such as https://a.example.com,https://b.example.com", origin)
	}
	u, err := url.Parse(origin)
	if err != nil || u.Scheme == "" || u.Host == "" || origin != strings.ToLower(u.Scheme+"://"+u.Host) ||
		u.Scheme == "http" && u.Port() == "80" || u.Scheme == "https" && u.Port() == "443" {
		return fmt.Errorf("%q is not a valid origin; write the scheme and host in lower case, and a port only if it is not the default, such as https://app.example.com", origin)
	}
	return nil
}

// withCORS controls what web pages may do with keys. The node's own pages and those of
// Options.Origins may do everything. For all others, the browser blocks reads, and writes are
// rejected here. Requests that are not about keys pass, because their handlers reject whatever a
// cross-origin page could send.
func (s *Server) withCORS(next http.Handler) http.Handler {
	writes := http.NewCrossOriginProtection()
	for _, origin := range s.options.Origins {
		_ = writes.AddTrustedOrigin(origin) // CheckOrigin was called before
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		origin := r.Header.Get("Origin")
		switch {
		case !s.options.ForKeys(r):
		case slices.Contains(s.options.Origins, origin):
			h := w.Header()
			h.Set("Access-Control-Allow-Origin", origin)
			h.Set("Access-Control-Allow-Credentials", "true")
			h.Set("Access-Control-Expose-Headers", "ETag, Kv-Ttl, Watch-Blank, Watch-Clock, Watch-Forgotten, Watch-Place, Watch-Revision, Watch-Silence, Watch-Spelling, Watch-Type")
			// A CORS preflight request carries no token.
			if method := r.Header.Get("Access-Control-Request-Method"); r.Method == http.MethodOptions && method != "" {
				h.Set("Access-Control-Allow-Methods", method)
				h.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers"))
				h.Set("Access-Control-Max-Age", "600")
				w.WriteHeader(http.StatusNoContent)
				return
			}
		case writes.Check(r) != nil:
			s.logBlockedOrigin(origin)
			errs.WriteJSON(w, http.StatusForbidden, errs.Body{Code: "forbidden", Text: fmt.Sprintf("cross-origin writes from %.100s are not allowed; if that is a proxy in front of the node, or a site that you trust, start the node with --http-origins %.100[1]s", origin)})
			return
		case origin != "" && strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site"): // cross-site or same-site
			s.logBlockedOrigin(origin)
		}
		next.ServeHTTP(w, r)
	})
}

// logBlockedOrigin logs that a page may not use keys. Its author sees only that the browser blocked
// a request.
func (s *Server) logBlockedOrigin(origin string) {
	s.options.Logger.With("origin", fmt.Sprintf("%.100s", origin)).Warn("the browser will block a cross-origin request for keys; if you trust the site, add its origin to --http-origins")
}
