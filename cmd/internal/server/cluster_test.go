package server

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// processes is a cluster of nodes n1, n2, …, each in its own process.
type processes struct {
	t     *testing.T
	env   []string
	args  [][]string
	dirs  []string
	nats  []string // addresses of the brokers
	nodes []*process
}

// clusterElection is the election timeout. It is longer than the default because a busy test machine
// pauses. To measure on a quiet machine, set WATCHCAST_TEST_ELECTION to the default.
var clusterElection = cmp.Or(os.Getenv("WATCHCAST_TEST_ELECTION"), "500ms")

// startCluster starts nodes and waits until each can serve. The other nodes reach a node at the host of
// its --raft, unless host returns another one.
func startCluster(t *testing.T, size int, host func(i int) string, env ...string) *processes {
	t.Helper()
	c := newCluster(t, size, host, env...)
	for i := range size {
		c.nodes[i] = startProcess(t, c.env, c.args[i]...)
	}
	for _, p := range c.nodes {
		p.ready()
	}
	return c
}

func newCluster(t *testing.T, size int, host func(i int) string, env ...string) *processes {
	t.Helper()
	c := &processes{t: t, env: append([]string{"WATCHCAST_CLUSTER_SECRET=not a secret"}, env...), nodes: make([]*process, size)}
	var raft, routes, peers []string
	for i := range size {
		raft, routes = append(raft, freeport.Address(t)), append(routes, freeport.Address(t))
		c.nats = append(c.nats, freeport.Address(t))
		c.dirs = append(c.dirs, t.TempDir())
		known := raft[i]
		if host != nil {
			if name := host(i); name != "" {
				_, port, _ := net.SplitHostPort(raft[i])
				known = net.JoinHostPort(name, port)
			}
		}
		peers = append(peers, fmt.Sprintf("n%d=%s", i+1, known))
	}
	for i := range size {
		c.args = append(c.args, []string{
			"--id", fmt.Sprintf("n%d", i+1), "--data", c.dirs[i], "--nats", c.nats[i], "--http", "off", "--raft", raft[i],
			"--peers", strings.Join(peers, ","), "--routes", routes[i], "--join-routes", strings.Join(routes, ","), "--election-timeout", clusterElection,
		})
	}
	return c
}

// dial returns a connection that uses any running broker, and reconnects.
func (c *processes) dial() *natsgo.Conn {
	c.t.Helper()
	var urls []string
	for _, addr := range c.nats {
		urls = append(urls, "nats://"+addr)
	}
	return natstest.Connect(c.t, strings.Join(urls, ","), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(50*time.Millisecond))
}

// leader returns the index of the leader.
func (c *processes) leader() int {
	c.t.Helper()
	conn := c.dial()
	for end := time.Now().Add(limit); time.Now().Before(end); {
		reply, err := conn.Request("$SRV.PING.watchcast", nil, 200*time.Millisecond)
		if err != nil {
			continue
		}
		for i := range c.nodes {
			if strings.Contains(string(reply.Data), fmt.Sprintf(`"node":"n%d"`, i+1)) {
				return i
			}
		}
	}
	c.t.Fatalf("no leader within %v", limit)
	return -1
}

func (c *processes) restart(i int) {
	c.t.Helper()
	c.nodes[i] = startProcess(c.t, c.env, c.args[i]...)
	c.nodes[i].ready()
}

// wantAll checks that every node has all acknowledged writes.
func (c *processes) wantAll(acknowledged map[string]uint64) {
	c.t.Helper()
	last := slices.Max(slices.Collect(func(yield func(uint64) bool) {
		for _, revision := range acknowledged {
			if !yield(revision) {
				return
			}
		}
	}))
	conn := c.dial()
	for key, revision := range acknowledged {
		m := natsgo.NewMsg("kv.stale.get." + key)
		m.Header.Set(protocol.HeaderMinRev, fmt.Sprint(last))
		for range 2 * len(c.nodes) { // any node may answer
			reply, err := conn.RequestMsg(m, limit)
			if err != nil || reply.Header.Get(protocol.HeaderRev) != fmt.Sprint(revision) {
				c.t.Fatalf("the acknowledged write of %s at %d is lost: %v, %+v", key, revision, err, reply)
			}
		}
	}
}

// putSome writes keys, repeats each write until it is acknowledged, and returns the revisions.
func putSome(t *testing.T, conn *natsgo.Conn, prefix string, many int) map[string]uint64 {
	t.Helper()
	acknowledged := make(map[string]uint64)
	for end := time.Now().Add(limit); len(acknowledged) < many; {
		key := fmt.Sprintf("%s.%d", prefix, len(acknowledged))
		revision, err := tryPut(conn, key, key)
		if err == nil {
			acknowledged[key] = revision
		} else if time.Now().After(end) {
			t.Fatalf("put %s: %v", key, err)
		}
	}
	return acknowledged
}

// tryPut makes one attempt to write, with a short timeout in case the leader is gone.
func tryPut(conn *natsgo.Conn, key, value string) (uint64, error) {
	reply, err := conn.Request("kv.put."+key, []byte(value), time.Second)
	if err != nil {
		return 0, err
	}
	if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
		return 0, errors.New(code + ": " + reply.Header.Get("Nats-Service-Error"))
	}
	return strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
}
