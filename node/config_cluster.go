package node

import (
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Default ports of Raft and Routes.
const (
	DefaultRaftPort   = 7000
	DefaultRoutesPort = 6222
)

// clusterDefaults sets the defaults for Raft, Routes and JoinRoutes.
//
// Version 704ce69 refuses Peers without Raft, and ClusterSecret without Routes. Only in these cases are
// defaults set. So each configuration that version 704ce69 accepts keeps its meaning: a node with only
// Peers and Raft, for example, has no routes.
func (c *Config) clusterDefaults() {
	if c.Join != "" && !strings.Contains(c.Join, "://") {
		c.Join, c.joinRaft = "http://"+withPort(c.Join, DefaultRaftPort), true
	}
	c.AutoJoin = slices.Clone(c.AutoJoin)
	for i, address := range c.AutoJoin {
		c.AutoJoin[i] = withPort(address, DefaultRaftPort)
	}
	if c.Raft != "" {
		c.Raft = withPort(c.Raft, DefaultRaftPort)
	}
	c.Peers = maps.Clone(c.Peers)
	for id, address := range c.Peers {
		c.Peers[id] = withPort(address, DefaultRaftPort)
	}
	switch own, named := c.Peers[c.ID]; {
	case c.Raft == "" && named:
		c.Raft = own
	case c.Raft == "" || c.Routes != "" || !c.hasSecret() && c.Certs == "":
		return
	}
	if c.NATSURL != "" {
		return
	}
	if c.Routes == "" {
		c.Routes = routesBeside(c.Raft)
	}
	if len(c.JoinRoutes) == 0 {
		c.JoinRoutes = c.otherRoutes()
	}
}

// otherRoutes returns the default Routes addresses of the other nodes. One that works is enough: its
// broker tells the others.
func (c *Config) otherRoutes() (routes []string) {
	for _, id := range c.peerIDs() {
		if id != c.ID {
			routes = append(routes, routesBeside(c.Peers[id]))
		}
	}
	if u, err := url.Parse(c.Join); err == nil && u.Hostname() != "" {
		routes = append(routes, withPort(u.Hostname(), DefaultRoutesPort))
	}
	for _, address := range c.AutoJoin {
		routes = append(routes, routesBeside(address))
	}
	return routes
}

// routesBeside returns the default Routes address of the node with this Raft address.
func routesBeside(raft string) string {
	host, _, err := net.SplitHostPort(raft)
	if err != nil {
		return raft // checkAddresses refuses it
	}
	return net.JoinHostPort(host, strconv.Itoa(DefaultRoutesPort))
}

// withPort adds a port to an address without one. It returns a malformed address unchanged, and also a
// port without a host, which other nodes could not dial.
func withPort(address string, port int) string {
	if _, err := strconv.ParseUint(address, 10, 16); err == nil {
		return address
	}
	host := strings.TrimSuffix(strings.TrimPrefix(address, "["), "]")
	if _, err := netip.ParseAddr(host); err != nil && (host == "" || strings.ContainsAny(address, "[]: \t/")) {
		return address
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// peerIDs returns the ids in Peers, sorted.
func (c *Config) peerIDs() []string { return slices.Sorted(maps.Keys(c.Peers)) }
