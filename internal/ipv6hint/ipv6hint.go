// Package ipv6hint advises users who omit the brackets around an IPv6 address.
package ipv6hint

import (
	"net/netip"
	"regexp"
)

var bare = regexp.MustCompile(`^(?:\w+://)?(([^/\[]+?)(:\d+)?)(?:/|$)`)

// For returns advice to append to a message that an address or URL is invalid, or "" unless it has a bare IPv6 address.
func For(address string) string {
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
