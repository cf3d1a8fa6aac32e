package mirror

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// natsScheme starts every NATS address in a file. Those of HTTP clients start with http://.
const natsScheme = "nats://"

var webSocketPorts = map[string]string{"ws": "80", "wss": "443"}

// loopback gives the names of the loopback address one spelling. The rest of 127.0.0.0/8 can be
// other servers, or tunnels to them.
var loopback = strings.NewReplacer("://localhost:", "://127.0.0.1:", "://[::1]:", "://127.0.0.1:")

// addresses returns NATS URLs as a file lists them: sorted, with one scheme, with a port, and
// without credentials.
func addresses(urls []string) (all []string) {
	for _, text := range urls {
		if text = strings.TrimSpace(text); !strings.Contains(text, "://") {
			text = natsScheme + text
		}
		if u, err := url.Parse(text); err == nil && u.Host != "" {
			host := net.JoinHostPort(strings.ToLower(u.Hostname()), cmp.Or(u.Port(), webSocketPorts[u.Scheme], "4222"))
			all = append(all, natsScheme+host+strings.TrimRight(u.EscapedPath(), "/"))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// otherServers returns the addresses of this client's protocol for which s was saved, if it shares
// none of them. A client without addresses, such as an embedded node, has no protocol.
func (f *File) otherServers(s *Snapshot) (theirs []string) {
	for _, address := range s.servers {
		same := func(own string) bool { return loopback.Replace(own) == loopback.Replace(address) }
		if len(f.servers) == 0 || slices.ContainsFunc(f.servers, same) {
			return nil
		}
		if strings.HasPrefix(address, natsScheme) {
			theirs = append(theirs, address)
		}
	}
	return theirs
}

// serversOf returns the addresses to save with the keys of a cluster. They include those that the
// file lists for it, or a process that reaches it through another address could no longer start
// during an outage.
func (f *File) serversOf(cluster string) []string {
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.servers, f.listed))))
	if !clusterid.Same(f.cluster, cluster) || len(all) > maxServers {
		return f.servers
	}
	return all
}
