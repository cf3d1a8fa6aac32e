//go:build clients

package clients_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/nodetest"
)

// namedNodes is a driver whose URLs have host names, with a proxy to one node behind each name.
type namedNodes struct {
	*driver
	servers  []*httptest.Server
	renewals atomic.Int64 // that have reached the last server
	fault    string       // the file that controls the driver's resolver
	nsswitch string       // its /etc/nsswitch.conf, which is missing at first
}

func startNamedNodes(t *testing.T, l language, size int, o options, env ...string) *namedNodes {
	n := &namedNodes{fault: filepath.Join(t.TempDir(), "fault"), nsswitch: filepath.Join(t.TempDir(), "nsswitch.conf")}
	proxy := httputil.NewSingleHostReverseProxy(mustParse(t, nodetest.Start(t).HTTPURL()))
	var urls []string
	for i := 1; i <= size; i++ {
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.%d:0", i))
		if err != nil {
			t.Fatal(err)
		}
		host := fmt.Sprintf("n%d.test:%d", i, listener.Addr().(*net.TCPAddr).Port)
		server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Host != host {
				t.Errorf("Host = %q, want %q", r.Host, host)
			}
			if i == size && r.Method == http.MethodPost {
				n.renewals.Add(1)
			}
			r.Host = "localhost"
			proxy.ServeHTTP(w, r)
		})}}
		server.Start()
		t.Cleanup(func() { server.Config.Close() })
		n.servers, urls = append(n.servers, server), append(urls, "http://"+host)
	}
	n.setFault(t, "")
	n.driver = &driver{start(t, append(env, "DNS_FAULT="+n.fault, "NSSWITCH="+n.nsswitch), l.script("resolver"), "Client"), l}
	n.do("connect", urls, o)
	return n
}

// setFault makes DNS "failing" or "silent", or report each name as "removed". "" repairs it.
func (n *namedNodes) setFault(t *testing.T, fault string) {
	if err := os.WriteFile(n.fault, []byte(fault), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (n *namedNodes) setSources(t *testing.T, sources string) {
	if err := os.WriteFile(n.nsswitch, []byte("# hosts: dns files\nhosts:  "+sources+"\nnetworks: dns files\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestFailoverWithoutDNS: during a DNS outage, a lock and a mirror move to a node that the client
// has never used. With RHEL's sources of names, an outage looks as if they were removed.
func TestFailoverWithoutDNS(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		for _, fault := range []string{"failing", "silent", "removed"} {
			t.Run(fault, func(t *testing.T) {
				t.Parallel()
				n := startNamedNodes(t, l, 5, options{})
				if fault == "removed" {
					n.setSources(t, "files dns myhostname")
				}
				n.do("mirror", "app.>")
				n.do("lock", "job", 15)
				n.awaitLog("looked up n5.test")
				n.setFault(t, fault)
				for _, server := range n.servers[:4] {
					server.Config.Close()
				}
				wait.Eventually(t, "a renewal has reached the last node", func() bool {
					if !result[bool](n.driver, "held", "job") {
						t.Fatal("the lock is lost")
					}
					return n.renewals.Load() > 0
				})
				n.do("put", "app.a", "1")
				n.awaitState(values{"app.a": "1"})
			})
		}
	})
}

// TestSpareNamesAreLookedUpOneAtATime: Node.js runs only two lookups at a time, so two that hang would
// keep fetch from connecting to a node that works.
func TestSpareNamesAreLookedUpOneAtATime(t *testing.T) {
	t.Parallel()
	n := startNamedNodes(t, javascript, 3, options{}, "SILENT_NAME=n2.test")
	n.do("put", "a", "1")
	n.awaitLog("looked up n2.test")
	n.do("get", "a")
	if log := n.stderr.String(); strings.Contains(log, "n3.test") {
		t.Errorf("log = %q, want no lookup of n3.test while that of n2.test hangs", log)
	}
}

// TestRemovedNameIsNotDialed: "no such host" is an answer, and the name's last address may now
// belong to someone else.
func TestRemovedNameIsNotDialed(t *testing.T) {
	each(t, func(t *testing.T, l language) {
		n := startNamedNodes(t, l, 2, options{"timeout": 3}, "DNS_IS_NEVER_LATE=1")
		n.setSources(t, "files myhostname resolve [!UNAVAIL=return] dns # as in Fedora")
		n.do("put", "a", "1")
		n.awaitLog("looked up n2.test")
		n.setFault(t, "removed")
		n.servers[0].Config.Close()
		n.fails("Unavailable", "get", "a")
		n.setFault(t, "")
		n.do("get", "a")
	})
}
