//go:build clients

package clients_test

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// member is a node in its own process.
type member struct {
	*proctest.Process
	http, nats string
	front      *front // nil if clients connect directly
}

func (m member) signal(s os.Signal) { m.Signal(s) }

// restart stops the node as planned, and starts it again.
func (m *member) restart(t *testing.T) {
	m.Stop()
	m.Process = proctest.Start(t, exec.Command(m.Cmd.Path, m.Cmd.Args[1:]...))
	wait.Eventually(t, "the node is ready", func() bool { return m.get("/readyz", nil) })
}

// recoverFrom replaces the only node of a cluster with one that starts from a backup, at the same
// addresses.
func (m member) recoverFrom(t *testing.T, backup string) {
	m.Kill()
	args := slices.Concat(m.Cmd.Args[1:], []string{"--from-backup", backup})
	args[slices.Index(args, "--data")+1] = t.TempDir()
	proctest.Start(t, exec.Command(m.Cmd.Path, args...))
	wait.Eventually(t, "the node is ready", func() bool { return m.get("/readyz", nil) })
}

// front is a proxy in front of a cluster.
type front struct {
	url, nats string // nats is empty if it forwards only HTTP
	ca        string // file
	noNUL     bool   // it rejects a URL that contains %00
}

// connect starts a driver that uses the proxy.
func (p *front) connect(t *testing.T, l language) *driver {
	url := p.url
	if l == golang {
		url = "tls://" + p.nats
	}
	return startDriverWith(t, l, []string{"SSL_CERT_FILE=" + p.ca, "NODE_EXTRA_CA_CERTS=" + p.ca}, nil, url)
}

// cluster lists the nodes, with the one that was the leader at startup first.
type cluster []member

// watchcast returns the command that runs the watchcast binary.
func watchcast(t *testing.T) []string {
	if os.Getenv("PROGRAMS") == "" {
		t.Fatal("PROGRAMS is not set; run make clients")
	}
	return []string{filepath.Join(os.Getenv("PROGRAMS"), "watchcast")}
}

func startCluster(t *testing.T, size int, flags ...string) (c cluster) {
	if size > 1 { // the timeout avoids needless elections on a busy machine
		flags = append([]string{"--election-timeout", "1s", "--cluster-secret", "the-secret-of-this-test"}, flags...)
	}
	l := proctest.NewLayout(t, size)
	for i := range size {
		cmd := exec.Command(watchcast(t)[0], append([]string{"node"}, l.Args(i, flags...)...)...)
		c = append(c, member{Process: proctest.Start(t, cmd), http: l.HTTP[i], nats: l.NATS[i]})
	}
	for _, m := range c {
		wait.Eventually(t, "the node is ready", func() bool { return m.get("/readyz", nil) })
	}
	leader := c.leader(t)
	c[0], c[leader] = c[leader], c[0]
	return c
}

// leader returns the index of the current leader.
func (c cluster) leader(t *testing.T) (i int) {
	wait.Eventually(t, "there is a leader", func() bool {
		i = slices.IndexFunc(c, func(m member) bool {
			var status struct{ ID, Leader string }
			return m.get("/v1/status", &status) && status.Leader == status.ID
		})
		return i >= 0
	})
	return i
}

// get reports whether a request succeeds, and decodes the response unless into is nil.
func (m member) get(path string, into any) bool {
	response, err := (&http.Client{Timeout: 5 * time.Second}).Get("http://" + m.http + path)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK && (into == nil || json.NewDecoder(response.Body).Decode(into) == nil)
}

// connect starts a driver that uses the nodes in their order, or the proxy in front of them.
func (c cluster) connect(t *testing.T, l language) *driver {
	if p := c[0].front; p != nil && (l != golang || p.nats != "") {
		return p.connect(t, l)
	}
	var urls []string
	for _, m := range c {
		if l == golang {
			urls = append(urls, "nats://"+m.nats)
		} else {
			urls = append(urls, "http://"+m.http)
		}
	}
	return startDriver(t, l, nil, urls...)
}

// connectAll starts a driver for each language.
func (c cluster) connectAll(t *testing.T) []*driver {
	return []*driver{c.connect(t, golang), c.connect(t, python), c.connect(t, asyncio), c.connect(t, javascript)}
}

// run runs a command in a directory, and fails the test unless it succeeds.
func run(t *testing.T, dir string, command []string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), command[0], slices.Concat(command[1:], args)...)
	cmd.Dir = dir
	out, err := proctest.CombinedOutput(cmd)
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
	return string(out)
}
