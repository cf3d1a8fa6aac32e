package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Debian and Ubuntu map a host's own name to 127.0.1.1 in /etc/hosts. A node that listens on that
// name looks reachable, but is not. Listening on every interface instead could expose it to a
// network that the operator meant to keep out.

// lookupTimeout limits the lookups of one check. A name that does not resolve proves nothing.
const lookupTimeout = 2 * time.Second

// lookupFunc returns the addresses of a host, or none.
type lookupFunc func(host string) []netip.Addr

// lookupUntil returns a lookupFunc that uses the system's resolver, as listening does.
func (c *Config) lookupUntil(ctx context.Context) lookupFunc {
	if c.tuning.LookupHost != nil {
		return c.tuning.LookupHost
	}
	return func(host string) []netip.Addr {
		ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		return ips
	}
}

func notLoopback(ip netip.Addr) bool { return !ip.IsLoopback() }

// hiddenLoopback describes a listen address whose name stands for the loopback interface without
// saying so. For any other address, it returns "".
func (lookup lookupFunc) hiddenLoopback(a address) string {
	host, _, err := net.SplitHostPort(a.value)
	if err != nil || host == "" || net.ParseIP(host) != nil || strings.Contains(host, "localhost") {
		return ""
	}
	ips := lookup(host)
	// A listener prefers IPv4.
	if v4 := slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().Is4() }); v4 >= 0 {
		ips = ips[v4:]
	}
	if len(ips) == 0 || notLoopback(ips[0]) {
		return ""
	}
	return fmt.Sprintf("this host resolves %s to the loopback address %s", host, ips[0].Unmap())
}

// checkReachable returns an error if the node would listen for other nodes on such a name, although
// one of them is on another host.
func (c *Config) checkReachable(lookup lookupFunc) error {
	for _, a := range []address{{"Raft", c.Raft}, {"Routes", c.Routes}} {
		cause := lookup.hiddenLoopback(a)
		if cause == "" {
			continue
		}
		for _, other := range c.otherHosts() {
			if slices.ContainsFunc(lookup(other), notLoopback) {
				_, port, _ := net.SplitHostPort(a.value)
				return errs.BadConfig("%s, so the node at %s cannot reach this one; correct /etc/hosts, or set %s to 0.0.0.0:%s",
					cause, other, a.field, port)
			}
		}
	}
	return nil
}

// otherHosts returns the hosts of the other nodes that the configuration specifies.
func (c *Config) otherHosts() (hosts []string) {
	addresses := slices.Clone(c.AutoJoin)
	for _, id := range c.peerIDs() {
		if id != c.ID {
			addresses = append(addresses, c.Peers[id])
		}
	}
	for _, address := range addresses {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts = append(hosts, host)
		}
	}
	if u, err := url.Parse(c.Join); err == nil && u.Hostname() != "" {
		hosts = append(hosts, u.Hostname())
	}
	return hosts
}

// loopbackWarnings returns a line for each listen address with such a name. It may be meant for
// this host alone.
func (c *Config) loopbackWarnings(lookup lookupFunc) (lines []string) {
	for _, a := range c.listens() {
		if cause := lookup.hiddenLoopback(a); cause != "" {
			lines = append(lines, fmt.Sprintf("%s, so other hosts cannot connect to %s; if they must, correct /etc/hosts, or listen on 0.0.0.0", cause, a.value))
		}
	}
	return lines
}
