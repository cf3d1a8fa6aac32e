//go:build degraded

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/hostfault"
)

// This restarts the process, so it must precede all tests.
func init() {
	if err := hostfault.Enter(); err != nil {
		log.Fatal(err)
	}
}

// kernelFault is a row of TestKernelFaults. It breaks a part of one node.
type kernelFault struct {
	name     string
	follower bool   // it breaks a follower instead of the leader
	reason   string // what /readyz and the log of that node report
	inject   func(c *degradedCluster, broken int) (hostfault.Repair, error)
}

var kernelFaults = []kernelFault{
	{name: "leader's disk hangs", reason: "disk is slow or hangs", inject: delaySyncs(hostfault.Hang)},
	{name: "leader's disk is slow", reason: "disk is slow or hangs", inject: delaySyncs(3 * time.Second)},
	{name: "follower's disk hangs", follower: true, reason: "disk is slow or hangs", inject: delaySyncs(hostfault.Hang)},
	{name: "link to the leader is down", follower: true, reason: "check the link",
		inject: func(c *degradedCluster, broken int) (hostfault.Repair, error) {
			return hostfault.Cut(c.hosts[broken], c.hosts[c.leader()])
		}},
	{name: "leader's routes are blocked", reason: "has no route",
		inject: func(c *degradedCluster, broken int) (hostfault.Repair, error) {
			var ports []string
			for _, address := range c.Routes {
				_, port, _ := net.SplitHostPort(address)
				ports = append(ports, port)
			}
			return hostfault.Block(c.hosts[broken], ports...)
		}},
}

func delaySyncs(delay time.Duration) func(*degradedCluster, int) (hostfault.Repair, error) {
	return func(c *degradedCluster, broken int) (hostfault.Repair, error) {
		return hostfault.DelaySyncs(c.nodes[broken].Cmd.Process.Pid, delay)
	}
}

// TestKernelFaults runs every fault against every kind of writer and consumer, with one of each
// kind at each node. Writes succeed again, no consumer stays out of date without reporting it, the
// broken node reports which part is broken, and it serves again after the repair. The benchmark
// "degraded" measures how long all this takes.
func TestKernelFaults(t *testing.T) {
	for _, fault := range kernelFaults {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			c := startDegradedCluster(t)
			broken := c.leader()
			if fault.follower {
				broken = (broken + 1) % len(c.nodes)
			}
			healthy := (broken + 1) % len(c.nodes)
			t.Logf("the leader is n%d, and the fault breaks n%d", c.leader()+1, broken+1)

			c.set(healthy, "before")
			clients := c.startClients(0, 1, 2)
			clients.wantValue(healthy, "before", false)

			logged := len(c.nodes[broken].output())
			repair, err := fault.inject(c, broken)
			if err != nil {
				t.Fatal(err)
			}
			defer repair()
			clients.wantWrites("during")
			c.set(healthy, "during")
			clients.wantValue(healthy, "during", true)
			t.Run("during/operator", func(t *testing.T) {
				eventually(t, "/readyz of the broken node fails with: "+fault.reason, func() bool {
					c.put(healthy, "other.k", "") // an idle disk is never slow
					status, body := c.request(broken, http.MethodGet, "/readyz", "")
					return status == http.StatusServiceUnavailable && strings.Contains(body, fault.reason)
				})
				eventually(t, "the broken node logs: "+fault.reason, func() bool {
					return strings.Contains(c.nodes[broken].output()[logged:], fault.reason)
				})
				for i := range c.nodes {
					if i != broken {
						c.wantReady(t, i)
					}
				}
			})

			if err := repair(); err != nil {
				t.Fatal(err)
			}
			c.wantReady(t, broken)
			c.set(broken, "after")
			clients.wantValue(broken, "after", false)
			newcomers := c.startClients(broken) // the others may have left that node
			newcomers.wantWrites("new")
			c.set(broken, "new")
			newcomers.wantValue(broken, "new", false)
		})
	}
}

// clientSet is a writer and a consumer of each kind at each of some nodes.
type clientSet struct {
	*degradedCluster
	writers   map[placement]putFunc
	consumers map[placement]stateFunc
	at        []int
}

// placement is a kind of client, and the node at which it started.
type placement struct {
	kind string
	at   int
}

func (c *degradedCluster) startClients(nodes ...int) clientSet {
	s := clientSet{c, make(map[placement]putFunc), make(map[placement]stateFunc), nodes}
	for _, at := range nodes {
		for _, kind := range writerKinds {
			s.writers[placement{kind.name, at}] = kind.start(c, at)
		}
		for _, kind := range consumerKinds {
			s.consumers[placement{kind.name, at}] = kind.start(c, at)
		}
	}
	return s
}

func (s clientSet) wantWrites(phase string) {
	for _, kind := range writerKinds {
		s.t.Run(phase+"/"+kind.name, func(t *testing.T) {
			for _, at := range s.at {
				put := s.writers[placement{kind.name, at}]
				eventually(t, fmt.Sprintf("the writer that started at n%d succeeds", at+1), func() bool { return put() == nil })
			}
		})
	}
}

// wantValue waits until each consumer has the value and is not stale, or, if that is allowed, is
// stale. For lossy consumers, it keeps putting the value at the node via.
func (s clientSet) wantValue(via int, value string, mayBeStale bool) {
	want := "current"
	if mayBeStale {
		want = "current or stale"
	}
	for _, kind := range consumerKinds {
		s.t.Run(value+"/"+kind.name, func(t *testing.T) {
			for _, at := range s.at {
				eventually(t, fmt.Sprintf("the consumer that started at n%d is %s", at+1, want), func() bool {
					if kind.lossy {
						s.put(via, watchedKey, value) // the next poll retries
					}
					got, stale := s.consumers[placement{kind.name, at}]()
					return got == value && !stale || stale && mayBeStale
				})
			}
		})
	}
}

// degradedCluster is three nodes, each on its own host.
type degradedCluster struct {
	*machines
	hosts []hostfault.Host
	nodes []*process
}

func startDegradedCluster(t *testing.T) *degradedCluster {
	c := &degradedCluster{machines: newMachines(t)}
	for i := range c.Dirs {
		host := hostfault.NewHost()
		// With the default timeout, a busy host could change the leader, and thereby the fault.
		command := host.Command(filepath.Join(bin, "node"), append(c.flags(i), "--election-timeout", "1s")...)
		c.hosts, c.nodes = append(c.hosts, host), append(c.nodes, start(t, command[0], command[1:]...))
	}
	for i := range c.nodes {
		c.wantReady(t, i)
	}
	return c
}

// request returns the status and body of a node's response, or 0 and the error.
func (c *degradedCluster) request(i int, method, path, body string) (int, string) {
	request, err := http.NewRequest(method, "http://"+c.HTTP[i]+path, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	response, err := (&http.Client{Timeout: attemptTimeout}).Do(request)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(text)
}

// attemptTimeout limits one attempt of a request that is retried.
const attemptTimeout = 5 * time.Second

func (c *degradedCluster) wantReady(t *testing.T, i int) {
	t.Helper()
	eventually(t, fmt.Sprintf("n%d is ready", i+1), func() bool {
		status, _ := c.request(i, http.MethodGet, "/readyz", "")
		return status == http.StatusOK
	})
}

func (c *degradedCluster) leader() (i int) {
	c.t.Helper()
	eventually(c.t, "n1 knows the leader", func() bool {
		var status struct{ Leader string }
		_, body := c.request(0, http.MethodGet, "/v1/status", "")
		err := json.Unmarshal([]byte(body), &status)
		i = slices.Index([]string{"n1", "n2", "n3"}, status.Leader)
		return err == nil && i >= 0
	})
	return i
}

// put makes one attempt to put a key at node i.
func (c *degradedCluster) put(i int, key, value string) error {
	if status, body := c.request(i, http.MethodPut, "/v1/kv/"+key, value); status != http.StatusOK {
		return fmt.Errorf("status %d: %s", status, body)
	}
	return nil
}

// set changes the watched key at node i.
func (c *degradedCluster) set(i int, value string) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("n%d accepts the value %q", i+1, value), func() bool { return c.put(i, watchedKey, value) == nil })
}
