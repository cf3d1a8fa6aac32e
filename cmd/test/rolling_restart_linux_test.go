package test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// TestPositionSurvivesRollingRestart: a consumer is down while a snapshot covers its changes and
// every node restarts. It then receives each change once, in Go and from each node over HTTP.
func TestPositionSurvivesRollingRestart(t *testing.T) {
	t.Parallel()
	c := clitest.NewCluster(t, 3, nil)
	var addrs []string
	for i := range c.Nodes {
		addrs = append(addrs, freeport.Address(t))
		c.Args[i][slices.Index(c.Args[i], "--http")+1] = addrs[i]
		c.Args[i] = append(c.Args[i], "--max-log-bytes", "1MiB")
		c.Nodes[i] = clitest.StartProcess(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	client, err := nats.NewClient(nats.ClientOptions{Conn: c.Dial(), Timeout: wait.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var want []string
	put := func(key, value string) {
		t.Helper()
		if _, err := client.Put(wait.Bounded(t), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	change := func() {
		t.Helper()
		want = append(want, fmt.Sprint(len(want)))
		put("app.k", want[len(want)-1])
	}
	put("app.k", "seen")
	_, position := consume(t, client, "0")
	for range 20 {
		change()
	}
	for range 4 {
		put("other", strings.Repeat("x", 500_000))
	}
	for _, dir := range c.Dirs {
		wait.Eventually(t, "the node has a snapshot", func() bool {
			found, _ := fs.Glob(os.DirFS(dir), "snapshots/*[0-9]")
			return len(found) > 0
		})
	}
	change()
	restartInTurn(t, c, addrs)
	change()

	if got, _ := consume(t, client, position); !slices.Equal(got, want) {
		t.Errorf("WatchFrom returned %q, want %q", got, want)
	}
	for i, addr := range addrs {
		if got := consumeHTTP(t, addr, position, len(want)); !slices.Equal(got, want) {
			t.Errorf("n%d sent %q over HTTP, want %q", i+1, got, want)
		}
	}
}

// restartInTurn runs the command restart for all nodes simultaneously. Each asks the test to
// restart its node, through a file.
func restartInTurn(t *testing.T, c *clitest.Cluster, addrs []string) {
	t.Helper()
	var commands []*clitest.Process
	var requests []string
	for i, addr := range addrs {
		requests = append(requests, filepath.Join(t.TempDir(), "restart"))
		commands = append(commands, clitest.StartProcess(t, nil, "restart", "--http", addr, "--",
			"sh", "-c", `touch "$0"; while [ -e "$0" ]; do sleep 0.05; done`, requests[i]))
	}
	for range addrs {
		var i int
		wait.Eventually(t, "the next node may restart", func() bool {
			i = slices.IndexFunc(requests, func(path string) bool { _, err := os.Stat(path); return err == nil })
			return i >= 0
		})
		if code := c.Nodes[i].Stop(); code != cli.OK {
			t.Fatalf("n%d exited with code %d", i+1, code)
		}
		c.Restart(i)
		if err := os.Remove(requests[i]); err != nil {
			t.Fatal(err)
		}
	}
	for i, p := range commands {
		if code := p.Wait(); code != cli.OK {
			t.Fatalf("the restart of n%d exited with code %d: %s", i+1, code, p.Stderr.String())
		}
	}
}

// consume returns the values under app. from a position until now, and the position after them.
func consume(t *testing.T, client *nats.Client, position string) (values []string, next string) {
	t.Helper()
	ctx := wait.Bounded(t)
	w, err := client.WatchFrom(ctx, "app.>", position, nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	for {
		switch u, err := w.Next(ctx); {
		case err != nil:
			t.Fatalf("the watch from %s ended after %q: %v", position, values, err)
		case u.Kind == nats.Changed:
			values = append(values, string(u.Event.Value))
		case u.Kind == nats.Synced:
			return values, w.Position()
		}
	}
}

// consumeHTTP returns the next count values under app. after a position.
func consumeHTTP(t *testing.T, addr, position string, count int) (values []string) {
	t.Helper()
	req, err := http.NewRequestWithContext(wait.Bounded(t), http.MethodGet, "http://"+addr+"/v1/watch?match=app.>", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Last-Event-ID", position)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); len(values) < count && lines.Scan(); {
		var change struct{ Key, Value string }
		if lines.Text() == "event: reset" {
			return append(values, "reset")
		}
		if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok && json.Unmarshal([]byte(data), &change) == nil && change.Key != "" {
			values = append(values, change.Value)
		}
	}
	return values
}
