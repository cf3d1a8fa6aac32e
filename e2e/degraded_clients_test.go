//go:build degraded

package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

const watchedKey = "app.k"

// putFunc makes one attempt to put a key.
type putFunc func() error

// stateFunc returns a consumer's value of the watched key, and whether it currently reports that it
// is stale.
type stateFunc func() (value string, stale bool)

// writerKinds and consumerKinds are the columns of TestKernelFaults. Each client connects to the
// given node first.
var (
	writerKinds = []struct {
		name  string
		start func(c *degradedCluster, at int) putFunc
	}{
		{"NATS writer", natsWriter},
		{"Python writer", scriptWriter(pythonCommand(`client.put("other.k", "")`))},
		{"JavaScript writer", scriptWriter(javaScriptCommand(`await client.put("other.k", "");`))},
	}

	consumerKinds = []struct {
		name  string
		lossy bool // it misses the changes that are made while it moves, so the test repeats them
		start func(c *degradedCluster, at int) stateFunc
	}{
		{name: "watch command", start: watchCommand},
		{name: "sync command", start: syncCommand},
		{name: "HTTP watch", start: httpWatch},
		{name: "Python mirror", start: scriptMirror(pythonCommand(pythonMirror))},
		{name: "JavaScript mirror", start: scriptMirror(javaScriptCommand(javaScriptMirror))},
		{name: "plain subscriber", lossy: true, start: plainSubscriber}, // last, so that its repeats do not help the others
	}
)

// urls lists all addresses, starting with the one at an index.
func urls(scheme string, addresses []string, first int) string {
	return scheme + strings.Join(slices.Concat(addresses[first:], addresses[:first]), ","+scheme)
}

// dial returns a Go client that connects to the given node first.
func (c *degradedCluster) dial(at int) *nats.Client {
	client, err := nats.Dial(c.t.Context(), urls("nats://", c.NATS, at), natsgo.DontRandomize(), natsgo.Timeout(waitTimeout))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(client.Close)
	return client
}

func natsWriter(c *degradedCluster, at int) putFunc {
	client := c.dial(at)
	return func() error {
		_, err := client.Put(c.t.Context(), "other.k", nil)
		return err
	}
}

// pythonCommand returns a command that runs the code with a client for the URLs that are appended
// to it.
func pythonCommand(code string) []string {
	return []string{"/usr/bin/python3", "-B", "-u", "-c", `import sys, time
sys.path.insert(0, "../clients/python")
from watchcast import Client
client = Client(sys.argv[1].split(","))
` + code}
}

// javaScriptCommand is like pythonCommand.
func javaScriptCommand(code string) []string {
	return []string{"node", "--input-type=module", "--eval", `import { Client } from "../clients/javascript/src/index.js";
const client = new Client(process.argv[1].split(","));
` + code}
}

// scriptWriter starts a new process for each put, so each one tries the given node first.
func scriptWriter(command []string) func(*degradedCluster, int) putFunc {
	return func(c *degradedCluster, at int) putFunc {
		args := slices.Concat(command[1:], []string{urls("http://", c.HTTP, at)})
		return func() error {
			put := exec.CommandContext(c.t.Context(), command[0], args...)
			put.Stderr = c.t.Output()
			return proctest.Run(put)
		}
	}
}

// These scripts print a mirror's state whenever it changes.
const (
	pythonMirror = `mirror, last = client.mirror("app.>"), ""
while True:
    state = f"state {mirror['app.k']} {'stale' if mirror.stale else 'fresh'}"
    if state != last:
        print(last := state)
    time.sleep(0.1)`

	javaScriptMirror = `const mirror = await client.mirror("app.>");
let last;
setInterval(() => {
  const state = "state " + mirror.get("app.k") + (mirror.stale ? " stale" : " fresh");
  if (state !== last) console.log(last = state);
}, 100);`
)

var lastState = regexp.MustCompile(`(?s).*state (\w+) (stale|fresh)`)

func scriptMirror(command []string) func(*degradedCluster, int) stateFunc {
	return func(c *degradedCluster, at int) stateFunc {
		p := start(c.t, command[0], slices.Concat(command[1:], []string{urls("http://", c.HTTP, at)})...)
		return func() (string, bool) {
			state := lastState.FindStringSubmatch(p.output())
			if state == nil {
				return "", false
			}
			return state[1], state[2] == "stale"
		}
	}
}

// warnsStale reports whether a command's warning that it may be out of date still stands.
func warnsStale(p *process) bool {
	output := p.output()
	return strings.LastIndex(output, "may be out of date") > strings.LastIndex(output, "up to date again")
}

var lastValue = regexp.MustCompile(`(?s).*"value":"(\w+)"`)

// watchCommand gets only one URL, because it would shuffle several. It learns the others from the
// node.
func watchCommand(c *degradedCluster, at int) stateFunc {
	p := start(c.t, filepath.Join(bin, "watchcast"), "watch", watchedKey, "--json", "-s", "nats://"+c.NATS[at])
	return func() (value string, stale bool) {
		if match := lastValue.FindStringSubmatch(p.output()); match != nil {
			value = match[1]
		}
		return value, warnsStale(p)
	}
}

func syncCommand(c *degradedCluster, at int) stateFunc {
	dir := c.t.TempDir()
	p := start(c.t, filepath.Join(bin, "watchcast"), "sync", "app.>", dir, "-s", "nats://"+c.NATS[at])
	return func() (string, bool) {
		value, _ := os.ReadFile(filepath.Join(dir, "k")) // it does not exist at first
		return string(value), warnsStale(p)
	}
}

func goMirror(c *degradedCluster, at int) stateFunc {
	mirror, err := c.dial(at).Mirror(wait.Bounded(c.t), "app.>")
	if err != nil {
		c.t.Fatal(err)
	}
	return func() (string, bool) {
		value, _ := mirror.Get(watchedKey)
		return string(value), mirror.Stale() != nil
	}
}

// sharedState is the state of a consumer that runs in this process.
type sharedState struct {
	mu    sync.Mutex
	value string
	stale bool
}

func (s *sharedState) get() (string, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.value, s.stale
}

func (s *sharedState) set(value string, stale bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.value, s.stale = value, stale
}

// plainSubscriber uses nats.go with its default settings. It cannot be stale, so it has to be
// moved.
func plainSubscriber(c *degradedCluster, at int) stateFunc {
	conn, err := natsgo.Connect(urls("nats://", c.NATS, at), natsgo.DontRandomize(), natsgo.Timeout(waitTimeout))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(conn.Close)
	var state sharedState
	if _, err := conn.Subscribe("watch."+watchedKey, func(m *natsgo.Msg) { state.set(string(m.Data), false) }); err != nil {
		c.t.Fatal(err)
	}
	return state.get
}

// httpWatch stays with its node, like an EventSource. It is stale while the node reports that, or
// has closed the stream.
func httpWatch(c *degradedCluster, at int) stateFunc {
	var state sharedState
	var watching sync.WaitGroup
	c.t.Cleanup(watching.Wait)
	watching.Go(func() {
		retry := time.NewTicker(200 * time.Millisecond)
		defer retry.Stop()
		for ctx := c.t.Context(); ctx.Err() == nil; <-retry.C {
			readStream(ctx, fmt.Sprintf("http://%s/v1/watch?match=%s&initial", c.HTTP[at], watchedKey), &state)
			state.set("", true)
		}
	})
	return state.get
}

// readStream updates the state until the stream ends or fails.
func readStream(ctx context.Context, url string, state *sharedState) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return
	}
	defer response.Body.Close()
	var change struct{ Value string }
	stale := false
	lines := bufio.NewScanner(response.Body)
	lines.Buffer(nil, 2<<20) // for the largest value
	for lines.Scan() {
		switch field, text, _ := strings.Cut(lines.Text(), ": "); {
		case field == "event" && (text == "stale" || text == "fresh"):
			stale = text == "stale"
		case field != "data" || json.Unmarshal([]byte(text), &change) != nil:
			continue
		}
		state.set(change.Value, stale)
	}
	_ = lines.Err() // the caller reconnects, whatever has ended the stream
}
