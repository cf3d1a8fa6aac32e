package server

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
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// longestPause is how long a cluster may acknowledge no write while its nodes are restarted one after the other, beside
// other tests that keep the machine busy. TestDrill in package e2e runs alone, and allows one second.
const longestPause = 10 * time.Second

// eventSoon is how long a client waits for an event before there is another one. An event takes milliseconds, and a
// client that was disconnected misses it.
const eventSoon = 200 * time.Millisecond

// changeover is a cluster on three machines that takes writes through each of its brokers while it goes from
// one way to secure its connections to another.
type changeover struct {
	*processes
	secrets [3]string // files
	heard   [3]*natsgo.Subscription

	mu     sync.Mutex
	acked  map[string]uint64
	last   time.Time // of the last acknowledged write
	paused time.Duration
}

// startChangeover starts a cluster with settings for each node, and the writers.
func startChangeover(t *testing.T, settings func(c *changeover, i int) []string) *changeover {
	t.Helper()
	dns, hosts := startNames(t), machines()
	c := &changeover{processes: &processes{t: t, env: []string{dns.env()}, nodes: make([]*process, 3)}, acked: make(map[string]uint64)}
	const peers = "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"
	for i, host := range hosts {
		dns.setText(fmt.Sprintf("n%d.change.test", i+1), host)
		c.secrets[i] = filepath.Join(t.TempDir(), "secrets")
		c.nats = append(c.nats, host+":4222")
		c.args = append(c.args, []string{"--id", fmt.Sprintf("n%d", i+1), "--peers", peers, "--data", t.TempDir(), "--nats", c.nats[i], "--http", "off", "--election-timeout", clusterElection})
	}
	for i := range c.nodes {
		c.nodes[i] = startProcess(t, c.env, append(c.args[i], settings(c, i)...)...)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	t.Cleanup(func() { cancel(); writers.Wait() })
	for i, n := range c.nodes {
		n.ready()
		conn := connectSoon(t, "nats://"+c.nats[i], natsgo.IgnoreDiscoveredServers(), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(10*time.Millisecond), natsgo.ReconnectJitter(0, 0))
		t.Cleanup(conn.Close)
		var err error
		if c.heard[i], err = conn.SubscribeSync("watch.step.>"); err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			pace := time.NewTicker(50 * time.Millisecond) // leaves processors to the nodes
			defer pace.Stop()
			for n := 0; ctx.Err() == nil; n++ {
				<-pace.C
				key := fmt.Sprintf("w%d.%d", i, n)
				if revision, err := tryPut(conn, key, key); err == nil {
					c.acknowledged(key, revision)
				}
			}
		})
	}
	c.step("started")
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = 0
	return c
}

func (c *changeover) acknowledged(key string, revision uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if !c.last.IsZero() {
		c.paused = max(c.paused, now.Sub(c.last))
	}
	c.acked[key], c.last = revision, now
}

// step checks that events reach the clients of all nodes.
func (c *changeover) step(name string) {
	c.t.Helper()
	conn := c.dial()
	for i, sub := range c.heard {
		for n, end := 0, time.Now().Add(limit); ; n++ { // a client that was disconnected misses events
			prefix := fmt.Sprintf("step.%s.%d.%d", name, i, n)
			putSome(c.t, conn, prefix, 1)
			m, err := sub.NextMsg(eventSoon)
			for err == nil && m.Subject != "watch."+prefix+".0" {
				m, err = sub.NextMsg(eventSoon)
			}
			if err == nil {
				break
			}
			if time.Now().After(end) {
				c.t.Fatalf("%s: the clients of n%d receive no events", name, i+1)
			}
		}
	}
}

// restart restarts nodes, one after the other, with more arguments for each.
func (c *changeover) restart(name string, nodes []int, settings func(i int) []string) {
	c.t.Helper()
	for _, i := range nodes {
		c.nodes[i].signal(syscall.SIGTERM)
		if code := c.nodes[i].exit(); code != cli.OK {
			c.t.Fatalf("%s: n%d ends with exit code %d", name, i+1, code)
		}
		c.nodes[i] = startProcess(c.t, c.env, append(c.args[i], settings(i)...)...)
		c.nodes[i].ready()
		c.step(fmt.Sprintf("%s-n%d", name, i+1))
	}
}

// write replaces the files with the secrets of these nodes.
func (c *changeover) write(text string, nodes []int) {
	c.t.Helper()
	for _, i := range nodes {
		replaceFile(c.t, c.secrets[i], text)
	}
}

// end checks that there was no pause, and that no acknowledged write is lost.
func (c *changeover) end() {
	c.t.Helper()
	c.mu.Lock()
	paused, acked := c.paused, maps.Clone(c.acked)
	c.mu.Unlock()
	c.t.Logf("%d writes, longest pause %v", len(acked), paused)
	if paused > longestPause {
		c.t.Errorf("no write was acknowledged for %v; want %v at most", paused, longestPause)
	}
	c.wantAll(acked)
}

var allThree = []int{0, 1, 2}

// TestChangeSecurity: a running cluster gets another secret, or certificates instead of a secret, or a secret instead of
// certificates.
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

// changeSecret: one node has the secret in its settings at first, so it is restarted once. Then only the files change. After
// that the old secret lets no node in.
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
	for _, n := range c.nodes {
		n.waitErr(`the cluster secrets have changed.* secrets=2`)
	}
	c.write(after, []int{0})
	c.restart("first", []int{0}, c.secret) // the others have both secrets
	c.write(after, []int{1, 2})
	c.restart("second", []int{1}, c.secret)
	c.nodes[2].kill()
	old := startProcess(t, c.env, append(c.args[2], "--cluster-secret", before)...)
	old.waitErr("it has another cluster secret")
	old.kill()
	c.nodes[2] = startProcess(t, c.env, append(c.args[2], c.secret(2)...)...)
	c.nodes[2].ready()
	c.end()
}

// secretToCertificates: the nodes get certificates beside the secret, and then the secret is taken away, from one node by
// a restart, from the others by their files.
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

// certificatesToSecret is the way back.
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

// threeCertificates makes certificates for the nodes. It returns the settings with them.
func threeCertificates(t *testing.T) (settings func(i int) []string) {
	t.Helper()
	dir := t.TempDir()
	if code, _, said := call(t, "certs", dir, "--peers", "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"); code != cli.OK {
		t.Fatalf("exit code %d, said %q", code, said)
	}
	return func(i int) []string { return []string{"--certs", filepath.Join(dir, fmt.Sprintf("n%d", i+1))} }
}

// TestRenewCertificates: the certificates of a running cluster are renewed, and then its CA is replaced by another one.
// Only files change. Nodes are restarted to have them connect to all others.
func TestRenewCertificates(t *testing.T) {
	t.Parallel()
	ours, others := t.TempDir(), t.TempDir()
	const peers = "n1=n1.change.test,n2=n2.change.test,n3=n3.change.test"
	for _, args := range [][]string{{"certs", ours, "--peers", peers}, {"certs", others, "--peers", peers}} {
		if code, _, said := call(t, args...); code != cli.OK {
			t.Fatalf("%v: exit code %d, said %q", args, code, said)
		}
	}
	own := [3]string{t.TempDir(), t.TempDir(), t.TempDir()} // directories on the machines of the nodes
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
		t.Fatalf("exit code %d, said %q", code, said)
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
