package server

import (
	"net"
	"net/url"
	"strconv"
	"strings"

	"github.com/watchcast/watchcast/node"
)

// httpAddress converts a value of --http to host:port. It can be host:port, a port of this machine, or
// a URL. Anything else is returned as it is, and the caller refuses it.
func httpAddress(text string) (address string, encrypted bool) {
	if text == node.Off {
		return text, false
	}
	if address := withHost(text); address != text {
		return address, false
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.User != nil {
		return text, false
	}
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	return net.JoinHostPort(u.Hostname(), port), u.Scheme == "https"
}

// withHost returns the address for a port alone, which is one of this machine. It returns any other
// text unchanged.
func withHost(text string) string {
	if _, err := strconv.ParseUint(text, 10, 16); err != nil {
		return text
	}
	return net.JoinHostPort("127.0.0.1", text)
}
