package lastgood

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strings"
)

// natsScheme starts every NATS address in a file. Those of HTTP clients start with http://.
const natsScheme = "nats://"

var webSocketPorts = map[string]string{"ws": "80", "wss": "443"}

// addresses returns NATS URLs as a file lists them: sorted, with one scheme, with a port, and without credentials.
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

// partition separates the addresses in a file into those of this client's protocol and the others. A client without addresses,
// such as an embedded node, has no protocol.
func (f *File) partition(servers []string) (ours, others []string) {
	for _, address := range servers {
		if len(f.servers) > 0 && strings.HasPrefix(address, natsScheme) {
			ours = append(ours, address)
		} else {
			others = append(others, address)
		}
	}
	return ours, others
}
