package admin

import (
	"net"
	"net/url"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/node"
)

// HTTPAddress converts a value of --http to host:port. The value may be host:port, a bare local
// port, or a URL. Anything else is returned unchanged, for the caller to reject.
func HTTPAddress(text string) (address string, encrypted bool) {
	if text == node.Off {
		return text, false
	}
	if address := WithHost(text); address != text {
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

// WithHost turns a bare port into a loopback address. It returns anything else unchanged.
func WithHost(text string) string {
	if _, err := strconv.ParseUint(text, 10, 16); err != nil {
		return text
	}
	return net.JoinHostPort("127.0.0.1", text)
}
