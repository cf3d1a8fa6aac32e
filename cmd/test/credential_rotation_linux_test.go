package test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// changeover is a three-host cluster that accepts writes through each of its NATS servers while it
// switches how its connections are secured.
type changeover struct {
	*clitest.Cluster
	secrets [3]string // files
	heard   [3]*natsgo.Subscription

	mu    sync.Mutex
	acked map[string]uint64
}

// startChangeover starts a cluster with settings for each node, and the writers.
func startChangeover(t *testing.T, settings func(c *changeover, i int) []string) *changeover {
	t.Helper()
	dns, hosts := startDNS(t), machines()
	c := &changeover{Cluster: &clitest.Cluster{T: t, Env: []string{dns.env()}, Nodes: make([]*clitest.Process, 3)}, acked: make(map[string]uint64)}
	const peers = "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"
	for i, host := range hosts {
		dns.setText(fmt.Sprintf("n%d.change.test", i+1), host)
		c.secrets[i] = filepath.Join(t.TempDir(), "secrets")
		c.NATS = append(c.NATS, host+":4222")
		c.Args = append(c.Args, []string{"--id", fmt.Sprintf("n%d", i+1), "--peers", peers, "--data", t.TempDir(), "--nats", c.NATS[i], "--http", "off", "--election-timeout", clitest.ElectionTimeout})
	}
	for i := range c.Nodes {
		c.Nodes[i] = clitest.StartProcess(t, c.Env, append(c.Args[i], settings(c, i)...)...)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	t.Cleanup(func() { cancel(); writers.Wait() })
	for i, n := range c.Nodes {
		n.AwaitReady()
		conn := clitest.ConnectSoon(t, "nats://"+c.NATS[i], natsgo.IgnoreDiscoveredServers(), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(10*time.Millisecond), natsgo.ReconnectJitter(0, 0))
		t.Cleanup(conn.Close)
		var err error
		if c.heard[i], err = conn.SubscribeSync("watch.step.>"); err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			pace := time.NewTicker(50 * time.Millisecond) // leaves CPU time for the nodes
			defer pace.Stop()
			for n := 0; ctx.Err() == nil; n++ {
				<-pace.C
				key := fmt.Sprintf("w%d.%d", i, n)
				if revision, err := clitest.TryPut(conn, key, key); err == nil {
					c.acknowledged(key, revision)
				}
			}
		})
	}
	c.step("started")
	return c
}

func (c *changeover) acknowledged(key string, revision uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acked[key] = revision
}

// step checks that events reach the clients of all nodes.
func (c *changeover) step(name string) {
	c.T.Helper()
	conn := c.Dial()
	for i, sub := range c.heard {
		prefix := fmt.Sprintf("step.%s.%d", name, i)
		wait.Eventually(c.T, fmt.Sprintf("%s: the clients of n%d receive events", name, i+1), func() bool {
			clitest.PutSome(c.T, conn, prefix, 1) // each time, because a client that was disconnected misses events
			for {
				m, err := sub.NextMsg(time.Millisecond)
				if err != nil || m.Subject == "watch."+prefix+".0" {
					return err == nil
				}
			}
		})
	}
}

// restart restarts nodes one at a time, with extra arguments for each.
func (c *changeover) restart(name string, nodes []int, settings func(i int) []string) {
	c.T.Helper()
	for _, i := range nodes {
		c.Nodes[i].Signal(syscall.SIGTERM)
		if code := c.Nodes[i].Wait(); code != cli.OK {
			c.T.Fatalf("%s: n%d exited with code %d, want 0", name, i+1, code)
		}
		clitest.PutSome(c.T, c.Dial(), "without", 1) // the other two still trust each other, so there is no outage
		c.Nodes[i] = clitest.StartProcess(c.T, c.Env, append(c.Args[i], settings(i)...)...)
		c.Nodes[i].AwaitReady()
		c.step(fmt.Sprintf("%s-n%d", name, i+1))
	}
}

// write replaces the files with the secrets of these nodes.
func (c *changeover) write(text string, nodes []int) {
	c.T.Helper()
	for _, i := range nodes {
		replaceFile(c.T, c.secrets[i], text)
	}
}

// end checks that no acknowledged write is lost.
func (c *changeover) end() {
	c.T.Helper()
	c.mu.Lock()
	acked := maps.Clone(c.acked)
	c.mu.Unlock()
	c.WantAll(acked)
}

var allThree = []int{0, 1, 2}

// TestChangeSecurity: a running cluster switches to a new secret, from a secret to certificates, or
// from certificates to a secret.
func TestChangeSecurity(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	changes := []struct {
		name   string
		change func(*testing.T)
	}{{"another secret", changeSecret}, {"certificates", secretToCertificates}, {"a secret", certificatesToSecret}}
	rand.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
	for _, c := range longtest.Some(1, changes) {
		cases.Run(t, c.name, func(t *testing.T) {
			c.change(t)
		})
	}
}

// changeSecret rotates the secret. One node starts with it in its configuration, and so is
// restarted once. After that only the files change. In the end the old secret admits no node.
func changeSecret(t *testing.T) {
	const before, after = "the first secret of the test", "the second secret of the test"
	c := startChangeover(t, func(c *changeover, i int) []string {
		if i == 0 {
			return []string{"--cluster-secret", before}
		}
		c.write(before, []int{i})
		return c.secret(i)
	})
	c.write(before+"\n", []int{0})
	c.restart("file", []int{0}, c.secret)
	c.write(before+"\n"+after+"\n", allThree)
	for _, n := range c.Nodes {
		n.AwaitStderr(`reloaded the cluster secrets.* secrets=2`)
	}
	c.write(after, []int{0})
	c.restart("first", []int{0}, c.secret) // the others have both secrets
	c.write(after, []int{1, 2})
	c.restart("second", []int{1}, c.secret)
	c.Nodes[2].Kill()
	old := clitest.StartProcess(t, c.Env, append(c.Args[2], "--cluster-secret", before)...)
	old.AwaitStderr("it has a different cluster secret")
	old.Kill()
	c.Nodes[2] = clitest.StartProcess(t, c.Env, append(c.Args[2], c.secret(2)...)...)
	c.Nodes[2].AwaitReady()
	c.end()
}

// secretToCertificates gives the nodes certificates in addition to the secret, and then removes the
// secret: from one node by a restart, and from the others by changing their files.
func secretToCertificates(t *testing.T) {
	certs := threeCertificates(t)
	c := startChangeover(t, func(c *changeover, i int) []string {
		c.write("a secret of the test", []int{i})
		return c.secret(i)
	})
	both := func(i int) []string { return append(certs(i), c.secret(i)...) }
	c.restart("both", allThree, both)
	c.restart("certificates", []int{0}, certs) // the others have both
	c.write("", []int{1, 2})
	c.restart("certificates", []int{1}, certs)
	c.end()
}

// certificatesToSecret does the reverse.
func certificatesToSecret(t *testing.T) {
	certs := threeCertificates(t)
	c := startChangeover(t, func(_ *changeover, i int) []string { return certs(i) })
	both := func(i int) []string { return append(certs(i), c.secret(i)...) }
	c.write("a secret of the test", allThree)
	c.restart("both", allThree, both)
	c.restart("secret", allThree, c.secret)
	c.end()
}

// secret returns the settings of a node that reads the secret from its file.
func (c *changeover) secret(i int) []string { return []string{"--cluster-secret-file", c.secrets[i]} }

// threeCertificates generates certificates for the nodes, and returns the flags that use them.
func threeCertificates(t *testing.T) (settings func(i int) []string) {
	t.Helper()
	dir := t.TempDir()
	if code, _, said := call(t, "certs", dir, "--peers", "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"); code != cli.OK {
		t.Fatalf("certs: exit code %d, stderr %q", code, said)
	}
	return func(i int) []string { return []string{"--certs", filepath.Join(dir, fmt.Sprintf("n%d", i+1))} }
}

// TestRenewCertificates: a running cluster's certificates are renewed, and then its CA is replaced.
// Only files change. The nodes are restarted to make them reconnect to all the others.
func TestRenewCertificates(t *testing.T) {
	t.Parallel()
	ours, others := t.TempDir(), t.TempDir()
	const peers = "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"
	for _, args := range [][]string{{"certs", ours, "--peers", peers}, {"certs", others, "--peers", peers}} {
		if code, _, said := call(t, args...); code != cli.OK {
			t.Fatalf("%v: exit code %d, stderr %q", args, code, said)
		}
	}
	own := [3]string{t.TempDir(), t.TempDir(), t.TempDir()} // directories on the nodes' hosts
	read := func(parts ...string) string {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(parts...))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	give := func(from string, nodes []int, files ...string) {
		t.Helper()
		for _, i := range nodes {
			for _, name := range files {
				replaceFile(t, filepath.Join(own[i], name), read(from, fmt.Sprintf("n%d", i+1), name))
			}
		}
	}
	give(ours, allThree, "node.key", "node.pem", "ca.pem")
	certs := func(i int) []string { return []string{"--certs", own[i]} }
	c := startChangeover(t, func(_ *changeover, i int) []string { return certs(i) })

	if code, _, said := call(t, "certs", ours, "--renew"); code != cli.OK {
		t.Fatalf("certs --renew: exit code %d, stderr %q", code, said)
	}
	give(ours, []int{0}, "node.key", "node.pem", "ca.pem")
	c.restart("renewed", []int{0}, certs)
	give(ours, []int{1, 2}, "node.key", "node.pem", "ca.pem")

	for i := range own {
		replaceFile(t, filepath.Join(own[i], "ca.pem"), read(ours, "ca.pem")+read(others, "ca.pem"))
	}
	give(others, []int{0}, "node.key", "node.pem")
	c.restart("new-certificate", []int{0, 1}, certs)
	give(others, []int{1, 2}, "node.key", "node.pem")
	give(others, allThree, "ca.pem")
	c.restart("new-authority", []int{2}, certs)
	c.end()
}

func replaceFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}
