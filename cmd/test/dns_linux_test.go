package test

import (
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestNameDoesNotResolve: while a node's name does not resolve, the others continue, and log that
// at most a few times in ten seconds. They reach the node as soon as its name resolves, and again
// when its address changes. The test needs Linux, where every 127.x.x.x is a loopback address.
func TestNameDoesNotResolve(t *testing.T) {
	t.Parallel()
	const name, late = "n3.watchcast.test", 2
	dns := startDNS(t)
	c := clitest.NewCluster(t, 3, func(i int) string {
		if i == late {
			return name
		}
		return ""
	}, dns.env())
	dns.set(name, [4]byte{127, 0, 0, 1}) // to bootstrap the cluster
	for i := range c.Nodes {
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	for _, p := range c.Nodes {
		p.Kill()
	}
	dns.forget(name)
	began := time.Now()
	for i := range late {
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	for i := range late {
		c.Nodes[i].AwaitReady()
	}
	// Started last so that it does not become the leader, which it could because it can reach the
	// others.
	c.Nodes[late] = clitest.StartProcess(t, c.Env, c.Args[late]...)
	leader := c.Leader()
	c.Nodes[leader].AwaitStderr(name + `.*no such host`)
	acknowledged := clitest.PutSome(t, c.Dial(), "before", 50)
	complaints := 0
	for line := range strings.Lines(c.Nodes[0].Stderr.String() + c.Nodes[1].Stderr.String()) {
		if strings.Contains(line, name) && strings.Contains(line, "no such host") {
			complaints++
		}
	}
	if periods := 1 + int(time.Since(began)/(10*time.Second)); complaints > periods*2*3 { // for votes, heartbeats and entries, on two nodes
		t.Errorf("%d log lines report that %s does not resolve; want at most three per node in ten seconds", complaints, name)
	}

	dns.set(name, [4]byte{127, 0, 0, 1})
	c.Nodes[late].AwaitReady()
	for key, revision := range clitest.PutSome(t, c.Dial(), "after", 20) {
		acknowledged[key] = revision
	}
	c.WantAll(acknowledged)

	c.Nodes[late].Signal(os.Interrupt)
	c.Nodes[late].Wait()
	raft := c.Args[late][slices.Index(c.Args[late], "--raft")+1]
	_, port, err := net.SplitHostPort(raft)
	if err != nil {
		t.Fatal(err)
	}
	c.Args[late] = withFlag(c.Args[late], "--raft", net.JoinHostPort("127.0.0.2", port))
	dns.set(name, [4]byte{127, 0, 0, 2})
	c.Restart(late)
	for key, revision := range clitest.PutSome(t, c.Dial(), "moved", 20) {
		acknowledged[key] = revision
	}
	c.WantAll(acknowledged)
}
