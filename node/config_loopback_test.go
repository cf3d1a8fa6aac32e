package node

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// debianHosts resolves names as a Debian host named host1 does.
var debianHosts lookupFunc = func(host string) []netip.Addr {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}
	}
	if ip, ok := map[string]string{"localhost": "127.0.0.1", "host1": "127.0.1.1", "host2": "10.0.0.2", "host3": "10.0.0.3"}[host]; ok {
		return []netip.Addr{netip.MustParseAddr(ip)}
	}
	return nil
}

// TestOwnNameOnLoopback: a node does not listen for other hosts on a name that only it can reach.
// Nodes that share a host may use that name.
func TestOwnNameOnLoopback(t *testing.T) {
	peers := func(own, other string) map[string]string { return map[string]string{DefaultID: own, "n2": other} }
	for name, c := range map[string]struct {
		config Config
		remedy string // empty if the configuration is valid
	}{
		"peers":               {Config{Peers: peers("host1", "host2")}, "Raft to 0.0.0.0:7000"},
		"join":                {Config{Raft: "host1:7001", Join: "10.0.0.2"}, "Raft to 0.0.0.0:7001"},
		"auto-join":           {Config{Raft: "host1", AutoJoin: []string{"host1", "host2"}}, "Raft to 0.0.0.0:7000"},
		"routes":              {Config{Raft: "0.0.0.0", Routes: "host1", Peers: peers("host1", "host2")}, "Routes to 0.0.0.0:6222"},
		"the remedy":          {Config{Raft: "0.0.0.0:7000", Peers: peers("host1", "host2"), ClusterSecret: longSecret}, ""},
		"a name that is fine": {Config{Peers: peers("host3", "host2")}, ""},
		"one host":            {Config{Peers: peers("host1:7001", "host1:7002")}, ""},
		"an unknown peer":     {Config{Peers: peers("host1", "unknown")}, ""},
		"behind a tunnel":     {Config{Raft: "localhost", Peers: peers("host1", "host2")}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c.config.defaults()
			if err := c.config.checkReachable(debianHosts); c.remedy != "" {
				errstest.OneLine(t, err, ErrConfig, "host1", "127.0.1.1", "/etc/hosts", c.remedy)
			} else if err != nil {
				t.Error(err)
			}
		})
	}

	c := Config{DataDir: t.TempDir(), Peers: peers("host1", "host2"), ClusterSecret: longSecret}
	c.tuning.LookupHost = debianHosts
	n, err := Start(wait.Bounded(t), c)
	errstest.OneLine(t, errors.Join(err, n.Close()), ErrConfig, "127.0.1.1")

	c = Config{NATS: "host1", HTTP: "localhost", tuning: c.tuning}
	if lines := c.Warnings(); len(lines) != 1 || !strings.Contains(lines[0], "cannot connect to host1:4222") {
		t.Errorf("the warnings are %q, want one about host1:4222", lines)
	}
}
