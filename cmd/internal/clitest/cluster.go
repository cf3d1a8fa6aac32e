package clitest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Cluster is a cluster of nodes n1, n2, …, each in its own process.
type Cluster struct {
	T     *testing.T
	Env   []string
	Args  [][]string
	Dirs  []string
	NATS  []string // addresses of the NATS servers
	Nodes []*Process
}

// ElectionTimeout is the election timeout. It is longer than the default because a busy test
// machine pauses. To measure on a quiet machine, set WATCHCAST_TEST_ELECTION to the default.
var ElectionTimeout = cmp.Or(os.Getenv("WATCHCAST_TEST_ELECTION"), "500ms")

// StartCluster starts nodes and waits until each can serve. The other nodes reach a node at the
// host of its --raft, unless host returns another one.
func StartCluster(t *testing.T, size int, host func(i int) string, env ...string) *Cluster {
	t.Helper()
	c := NewCluster(t, size, host, env...)
	for i := range size {
		c.Nodes[i] = StartProcess(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	return c
}

// NewCluster is [StartCluster] without starting the nodes, so that a test can change their
// arguments first.
func NewCluster(t *testing.T, size int, host func(i int) string, env ...string) *Cluster {
	t.Helper()
	l := proctest.NewLayout(t, size)
	for i := range size {
		l.HTTP[i] = "off"
		if host != nil {
			ip, port, _ := net.SplitHostPort(l.Raft[i])
			l.Peers[i] = net.JoinHostPort(cmp.Or(host(i), ip), port)
		}
	}
	c := &Cluster{T: t, Env: env, Dirs: l.Dirs, NATS: l.NATS, Nodes: make([]*Process, size)}
	if size > 1 { // a single node rejects a secret
		c.Env = append([]string{"WATCHCAST_CLUSTER_SECRET=not a secret"}, env...)
	}
	for i := range size {
		c.Args = append(c.Args, slices.Clip(l.Args(i, "--election-timeout", ElectionTimeout))) // tests append to them
	}
	return c
}

// Dial returns a connection that uses any running NATS server, and reconnects.
func (c *Cluster) Dial() *natsgo.Conn {
	c.T.Helper()
	var urls []string
	for _, addr := range c.NATS {
		urls = append(urls, "nats://"+addr)
	}
	return natstest.Connect(c.T, strings.Join(urls, ","), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(50*time.Millisecond))
}

// Leader returns the index of the leader.
func (c *Cluster) Leader() int {
	c.T.Helper()
	conn := c.Dial()
	leader := -1
	wait.Eventually(c.T, "a leader responds", func() bool {
		if reply, err := conn.Request("$SRV.PING.watchcast", nil, attemptTimeout); err == nil {
			for i := range c.Nodes {
				if strings.Contains(string(reply.Data), fmt.Sprintf(`"node":"n%d"`, i+1)) {
					leader = i
				}
			}
		}
		return leader >= 0
	})
	return leader
}

// Restart starts node i, which has exited, and waits until it can serve.
func (c *Cluster) Restart(i int) {
	c.T.Helper()
	c.Nodes[i] = StartProcess(c.T, c.Env, c.Args[i]...)
	c.Nodes[i].AwaitReady()
}

// WantAll checks that every node has all acknowledged writes. A wrong reply fails the test
// immediately. A 503 or a timeout says nothing about a write, so that read is retried, but every
// node must serve before long.
func (c *Cluster) WantAll(acknowledged map[string]uint64) {
	c.T.Helper()
	last := slices.Max(slices.Collect(maps.Values(acknowledged)))
	conn := c.Dial()
	read := func(key string, times int) { // any node may reply
		c.T.Helper()
		m := natsgo.NewMsg("kv.stale.get." + key)
		m.Header.Set(protocol.HeaderMinRev, fmt.Sprint(last))
		wait.Eventually(c.T, fmt.Sprintf("%d stale reads of %s in a row are served", times, key), func() bool {
			for range times {
				reply, err := conn.RequestMsg(m, attemptTimeout)
				if err != nil || reply.Header.Get("Nats-Service-Error-Code") == "503" {
					return false
				}
				if reply.Header.Get(protocol.HeaderRev) != fmt.Sprint(acknowledged[key]) {
					c.T.Fatalf("the acknowledged write of %s at %d is lost: %v", key, acknowledged[key], reply.Header)
				}
			}
			return true
		})
	}
	keys := slices.Sorted(maps.Keys(acknowledged))
	read(keys[0], 20*len(c.Nodes)) // too many for a node that never serves to be missed
	for _, key := range keys[1:] {
		read(key, 2*len(c.Nodes))
	}
}

// PutSome writes keys, retries each write until it is acknowledged, and returns the revisions.
func PutSome(t *testing.T, conn *natsgo.Conn, prefix string, many int) map[string]uint64 {
	t.Helper()
	acknowledged := make(map[string]uint64)
	for i := range many {
		key := fmt.Sprintf("%s.%d", prefix, i)
		wait.Eventually(t, "a put of "+key+" is acknowledged", func() bool {
			var err error
			acknowledged[key], err = TryPut(conn, key, key)
			return err == nil
		})
	}
	return acknowledged
}

// TryPut makes one attempt to write, with a short timeout in case the leader is gone.
func TryPut(conn *natsgo.Conn, key, value string) (uint64, error) {
	reply, err := conn.Request("kv.put."+key, []byte(value), attemptTimeout)
	if err != nil {
		return 0, err
	}
	if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
		return 0, errors.New(code + ": " + reply.Header.Get("Nats-Service-Error"))
	}
	return strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
}

// attemptTimeout limits a request that is retried, because it may have gone to a node that was just
// killed.
const attemptTimeout = 2 * time.Second

// StopAll stops every node.
func (c *Cluster) StopAll() {
	c.T.Helper()
	for _, p := range c.Nodes {
		p.Signal(os.Interrupt)
	}
	for _, p := range c.Nodes {
		if code := p.Wait(); code != cli.OK {
			c.T.Errorf("exit code %d, want 0", code)
		}
	}
}

// StartSeed starts a single node that others can join, and waits until it is ready. Like an
// operator, it bootstraps the node without --raft, and then restarts it.
func StartSeed(t *testing.T, id string) *Process {
	t.Helper()
	dir := t.TempDir()
	Bootstrap(t, dir, id)
	p := StartProcess(t, nil, NodeArgs(dir, "--id", id, "--raft", freeport.Address(t), "--election-timeout", "2s")...)
	p.AwaitReady()
	return p
}

// Bootstrap makes dir the data directory of a single node that has stopped.
func Bootstrap(t *testing.T, dir, id string) {
	t.Helper()
	p := StartProcess(t, nil, NodeArgs(dir, "--id", id)...)
	p.AwaitReady()
	p.Signal(os.Interrupt)
	p.Wait()
}

// MemberArgs returns the arguments of a node that joins, except for --join.
func MemberArgs(t *testing.T, id string, more ...string) []string {
	return append([]string{"--id", id, "--data", t.TempDir(), "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0",
		"--raft", freeport.Address(t), "--election-timeout", "2s"}, more...)
}
