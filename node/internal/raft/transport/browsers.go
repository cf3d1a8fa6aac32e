package transport

import (
	"errors"
	"net"
	"net/http"
	"net/netip"
)

var errBrowser = errors.New("this port is only for other nodes; use the node's HTTP address")

// RejectBrowsers keeps web pages away from the Raft port, which may need no secret, or accept a
// certificate that a browser holds for the web UI. isMember reports whether a host:port is the Raft
// address of a member.
func RejectBrowsers(next http.Handler, isMember func(hostPort string) bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if mayBeFromPage(r, isMember) {
			reject(w, errBrowser)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// mayBeFromPage tells a browser from a node by headers that a page can neither set nor remove.
// After DNS rebinding, a GET has no Origin and no Sec-Fetch-Site. Checking its Host is not enough,
// because nodes also use names that this one does not know, such as an alias in --join.
func mayBeFromPage(r *http.Request, isMember func(string) bool) bool {
	h := r.Header
	if h["Origin"] != nil || h["Sec-Fetch-Site"] != nil { // a follower removes both before it relays
		return true
	}
	if h[relayHeader] != nil {
		// A relayed request keeps its client's other headers, but goes to the leader's registered
		// address. A page can add relayHeader only for its own host name; elsewhere that takes a
		// preflight request, which has an Origin.
		host, _, _ := net.SplitHostPort(r.Host)
		_, err := netip.ParseAddr(host)
		return err != nil && !isMember(r.Host)
	}
	// These are the values that net/http sends. A browser asks for keep-alive and more encodings.
	connection, encoding := h.Get("Connection"), h.Get("Accept-Encoding")
	return h["Accept"] != nil || connection != "" && connection != "close" || encoding != "" && encoding != "gzip"
}
