// Package hint recognizes common mistakes, and returns advice to append to an error message.
package hint

import (
	"context"
	"net/netip"
	"regexp"
	"strings"
)

var bare = regexp.MustCompile(`^(?:\w+://)?(([^/\[]+?)(:\d+)?)(?:/|$)`)

// IPv6 returns advice for a message that an address or URL is invalid, or "" unless it has a bare
// IPv6 address.
func IPv6(address string) string {
	const advice = "; put an IPv6 address in brackets, as in ["
	switch m := bare.FindStringSubmatch(address); {
	case m == nil:
	case m[3] != "" && isIPv6(m[2]):
		return advice + m[2] + "]" + m[3]
	case isIPv6(m[1]):
		return advice + m[1] + "]:PORT"
	}
	return ""
}

func isIPv6(host string) bool {
	ip, _ := netip.ParseAddr(host) // the zero value after an error
	return ip.Is6()
}

// Slash returns advice for a message that pattern matches no key, or "" unless pattern ends with a
// slash. Users of etcd and Consul expect such a pattern to match a directory.
func Slash(pattern string) string {
	if !strings.HasSuffix(pattern, "/") {
		return ""
	}
	return "; only dots separate tokens, so name keys like app.color, and match them with 'app.>'"
}

// Newline returns advice for a message that a login was rejected, or "" unless the password or
// token ends with a newline. Clients do not trim it, because the server's copy may end with one
// too.
func Newline(secret string) string {
	if strings.TrimRight(secret, "\r\n") == secret {
		return ""
	}
	return "; the password or token ends with a newline, which counts as part of it; if it comes from a file, trim it"
}

type suppressedKey struct{}

// Suppress returns a context under which a mirror logs no advice about its pattern, because the caller
// gives its own or knows better. It travels in the context because the source may be wrapped.
func Suppress(ctx context.Context) context.Context {
	return context.WithValue(ctx, suppressedKey{}, true)
}

// Suppressed reports whether ctx comes from [Suppress].
func Suppressed(ctx context.Context) bool { return ctx.Value(suppressedKey{}) != nil }
