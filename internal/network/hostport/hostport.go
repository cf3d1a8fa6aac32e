// Package hostport completes the addresses that people write. Its functions return what they do not
// understand unchanged, for the caller to reject.
package hostport

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// Default ports of a node's clients.
const (
	NATSPort = 4222
	HTTPPort = 8080
)

// WithPort adds a port to an address that has none. It does not take a bare port or "off" for a
// host.
func WithPort(address string, port int) string {
	if _, err := strconv.ParseUint(address, 10, 64); err == nil || address == "off" {
		return address
	}
	host := strings.TrimSuffix(strings.TrimPrefix(address, "["), "]")
	if _, err := netip.ParseAddr(host); err != nil && (host == "" || strings.ContainsAny(address, "[]: \t/,@?")) {
		return address
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// WithHost turns a bare port into a loopback address.
func WithHost(address string) string {
	if _, err := strconv.ParseUint(address, 10, 16); err != nil {
		return address
	}
	return net.JoinHostPort("127.0.0.1", address)
}

// Complete is [WithPort] for an address that may also be a URL with one of the schemes, and without
// a path.
func Complete(address string, port int, schemes ...string) string {
	for _, scheme := range schemes {
		if rest, ok := strings.CutPrefix(address, scheme+"://"); ok {
			rest = WithPort(strings.TrimSuffix(rest, "/"), port)
			if _, _, err := net.SplitHostPort(rest); err == nil && !strings.ContainsAny(rest, "/@?") {
				return rest
			}
		}
	}
	return WithPort(address, port)
}
