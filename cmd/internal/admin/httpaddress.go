package admin

import (
	"net"
	"net/url"
	"strings"

	"github.com/watchcast/watchcast/internal/network/hostport"
)

// HTTPAddress converts a value of --http to host:port. The value may be host:port, a host, a bare
// local port, or a URL. Anything else is returned unchanged, for the caller to reject.
func HTTPAddress(text string) (address string, encrypted bool) {
	if address := hostport.WithPort(hostport.WithHost(text), hostport.HTTPPort); address != text {
		return address, false
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
		strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.User != nil {
		return text, false
	}
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	return net.JoinHostPort(u.Hostname(), port), u.Scheme == "https"
}

// cutPathPrefix splits a URL with a path, under which a reverse proxy serves a node, into the URL
// without it and the path. It returns any other value of --http unchanged.
func cutPathPrefix(text string) (rest, prefix string) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" {
		return text, ""
	}
	prefix = strings.TrimRight(u.EscapedPath(), "/")
	u.Path, u.RawPath = "", ""
	return u.String(), prefix
}

// IsHTTPList reports whether a value of --http lists several nodes.
func IsHTTPList(text string) bool {
	return strings.Contains(text, ",") && !strings.ContainsAny(text, "@?") // the comma may be part of a secret
}
