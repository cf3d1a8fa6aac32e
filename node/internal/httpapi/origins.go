package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// CheckOrigin returns an error if a browser would not write an origin like this. It would never match
// then.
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

// forPages decides what web pages may do with keys. Pages of the node itself and of Options.Origins may
// do everything. A browser lets all others read nothing, and their writes are refused here. Requests for
// anything but keys pass: their handlers refuse what a page of another site could send.
func (s *Server) forPages(next http.Handler) http.Handler {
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
			h.Set("Access-Control-Expose-Headers", "ETag, Kv-Ttl, Watch-Revision, Watch-Silence")
			// The question of a browser whether it may send a request has no token.
			if method := r.Header.Get("Access-Control-Request-Method"); r.Method == http.MethodOptions && method != "" {
				h.Set("Access-Control-Allow-Methods", method)
				h.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers"))
				h.Set("Access-Control-Max-Age", "600")
				w.WriteHeader(http.StatusNoContent)
				return
			}
		case writes.Check(r) != nil:
			s.tellOfPage(origin)
			WriteJSON(w, http.StatusForbidden, errs.Body{Code: "forbidden", Text: fmt.Sprintf("cross-origin writes from %.100s are not allowed; if that is a proxy in front of the node, or a site that you trust, start the node with --http-origins %.100[1]s", origin)})
			return
		case origin != "" && strings.HasSuffix(r.Header.Get("Sec-Fetch-Site"), "-site"): // cross-site or same-site
			s.tellOfPage(origin)
		}
		next.ServeHTTP(w, r)
	})
}

// tellOfPage logs that a page may not use keys. Its author sees only that the browser has blocked a request.
func (s *Server) tellOfPage(origin string) {
	s.options.Logger.With("origin", fmt.Sprintf("%.100s", origin)).Warn("the browser will block a cross-origin request for keys; if you trust the site, add its origin to --http-origins")
}

// ofOrigin reports whether a host name is that of an allowed origin. Then it belongs to a site that may
// use the node.
func (s *Server) ofOrigin(hostPort string) bool {
	return slices.ContainsFunc(s.options.Origins, func(origin string) bool {
		u, err := url.Parse(origin)
		return err == nil && u.Hostname() == strings.ToLower((&url.URL{Host: hostPort}).Hostname())
	})
}
