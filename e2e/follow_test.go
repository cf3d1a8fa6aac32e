//go:build cli

package e2e

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// awkwardValues would derail a parser that ignores an entry's length.
var awkwardValues = []string{"plain", "", "two\nlines\n", "\x00\xff\x00", "\nput 1 - - 1 app.forged\nx", " é\\n%s "}

// TestFollowLoops runs the examples in Go, C and the shell through a rolling restart, during which
// the writes continue. Each prints the current values and then every change, once and in order.
func TestFollowLoops(t *testing.T) {
	layout := proctest.NewLayout(t, 3)
	startMember := func(i int) *process {
		return start(t, filepath.Join(bin, "watchcast"), append([]string{"node"}, layout.Args(i, "--cluster-secret", "a-secret-of-the-test")...)...)
	}
	commands := buildFollowLoops(t)
	var nodes []*process
	var urls []string
	for i := range 3 {
		nodes, urls = append(nodes, startMember(i)), append(urls, "nats://"+layout.NATS[i])
	}
	for _, n := range nodes {
		n.AwaitReady()
	}
	client, err := nats.Dial(wait.Bounded(t), strings.Join(urls, ","))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	w := &loggedWriter{t: t, client: client, keys: make(map[string]string)}

	// The current values need several replies, so positions refer to these keys, in which the nats CLI
	// must not find a template.
	for i := range 3 {
		w.write(nats.Operation{Key: fmt.Sprintf("app.large {{%d}}", i), Value: []byte(strings.Repeat("x", 400_000))})
	}
	w.states = []string{"reset\n" + w.listing()}

	t.Setenv("NATS_URL", strings.Join(urls, ","))
	t.Setenv("PATH", filepath.Dir(natsCLI())+":"+os.Getenv("PATH"))
	commands["C"] = append(commands["C"], urls...)
	outputs := make(map[string]string)
	for name, command := range commands {
		outputs[name] = filepath.Join(t.TempDir(), "output")
		loop := start(t, "sh", append([]string{"-c", `exec "$@" >"$0"`, outputs[name]}, command...)...)
		defer loop.stop()
	}
	awaitLoops := func() {
		t.Helper()
		want := len(w.log())
		for name, file := range outputs {
			eventually(t, "the loop in "+name+" has caught up", func() bool {
				printed, _ := os.ReadFile(file) // it may not exist yet
				return countStates(t, name, string(printed), w.log()) >= want
			})
		}
	}
	awaitLoops()

	for i := range nodes {
		w.writeDuring(func() {
			if code := nodes[i].stop(); code != 0 {
				t.Fatalf("node %d exits with %d", i+1, code)
			}
			nodes[i] = startMember(i)
			nodes[i].AwaitReady()
			before := len(w.log())
			eventually(t, "the writes continue", func() bool { return len(w.log()) >= before+len(awkwardValues) })
		})
		awaitLoops()
	}

	list, err := client.List(wait.Bounded(t), "app.>")
	if err != nil {
		t.Fatal(err)
	}
	stored := ""
	for e, err := range list.All() {
		if err != nil {
			t.Fatal(err)
		}
		stored += followLine("put", e.Revision, e.Key, e.Value)
	}
	if stored != w.listing() {
		t.Errorf("the printed changes lead to\n%.2000q\nbut the store holds\n%.2000q", w.listing(), stored)
	}
}

// TestFollowLoopsAsATeamUser: with TLS and the rights of the production guide, the examples get their
// prefix. They exit if the node can never accept their pattern, or their user may not read it.
func TestFollowLoopsAsATeamUser(t *testing.T) {
	dir, watchcast, commands := t.TempDir(), filepath.Join(bin, "watchcast"), buildFollowLoops(t)
	certs, users := filepath.Join(dir, "certs"), filepath.Join(dir, "users.conf")
	if start(t, watchcast, "certs", certs, "--peers", "n1=127.0.0.1").exit() != 0 {
		t.Fatal("cannot generate the certificates")
	}
	shop := mustMatch(t, "the guide", readPage(t, "docs/guide/production.md"), `\{user: shop, password: "[^"]*", (keys: .*)`)[1]
	config := fmt.Sprintf("authorization {users = [\n{user: admin, password: secret}\n{user: shop, password: secret, %s\n]}\ntls {cert_file: %q, key_file: %q}\n",
		shop, filepath.Join(certs, "n1", "node.pem"), filepath.Join(certs, "n1", "node.key"))
	if err := os.WriteFile(users, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	layout := proctest.NewLayout(t, 1)
	start(t, watchcast, append([]string{"node"}, layout.Args(0, "--nats-config", users)...)...).AwaitReady()
	url, ca := "tls://"+layout.NATS[0], filepath.Join(certs, "ca.pem")
	t.Setenv("WATCHCAST_PASSWORD", "secret")
	if start(t, watchcast, "put", "shop.db.port", "5432", "--server", url, "--tlsca", ca, "--user", "admin").exit() != 0 {
		t.Fatal("cannot put the key")
	}
	for name, value := range map[string]string{
		"NATS_URL": url, "NATS_CA": ca, "NATS_USER": "shop", "NATS_PASSWORD": "secret", "PATH": filepath.Dir(natsCLI()) + ":" + os.Getenv("PATH"),
	} {
		t.Setenv(name, value)
	}
	doomed := make(map[string]*process)
	for name, command := range commands {
		for _, pattern := range []string{"shop.>", "shop.*.port", "shop.db.port"} {
			loop := start(t, command[0], pattern, url) // only C reads the URL from there
			loop.waitFor(`put \d+ shop.db.port 5432\nconsistent`)
			loop.stop()
		}
		for _, pattern := range []string{"shop..port", "shop.db*", "shop.a b", "search.>"} {
			doomed[fmt.Sprintf("with the pattern %q, the loop in %s", pattern, name)] = start(t, command[0], pattern, url)
		}
	}
	for what, loop := range doomed {
		if code := loop.exit(); code != 1 {
			t.Errorf("%s exits with %d, want 1", what, code)
		}
	}
}

// TestFollowLoopIsShort: the loop of the Go example fits on a screen.
func TestFollowLoopIsShort(t *testing.T) {
	loop := mustMatch(t, "the example", readPage(t, "examples/follow/main.go"), `(?s)\nfunc follow\(.*?\n}\n`)[0]
	if lines := strings.Count(loop, "\n") - 1; lines > 35 {
		t.Errorf("the loop has %d lines; want at most 35", lines)
	}
}

// buildFollowLoops returns the examples' commands. It needs a C compiler and Debian's libnats-dev.
func buildFollowLoops(t *testing.T) map[string][]string {
	inGo, inC := filepath.Join(t.TempDir(), "follow"), filepath.Join(t.TempDir(), "follow")
	for _, build := range []*exec.Cmd{
		exec.Command("go", "build", "-C", "../examples", "-o", inGo, "./follow"),
		exec.Command("cc", "-std=c11", "-D_GNU_SOURCE", "-Wall", "-Wextra", "-Werror", "-o", inC, "../examples/c/follow.c", "-lnats"),
	} {
		if out, err := proctest.CombinedOutput(build); err != nil {
			t.Fatalf("%s: %v\n%s", build, err, out)
		}
	}
	return map[string][]string{"Go": {inGo}, "C": {inC, "app.>"}, "the shell": {"../examples/shell/follow.sh", "app.>"}}
}

// countStates checks a loop's output so far, and returns the number of states up to its last line
// "consistent". That line may only follow a whole state.
func countStates(t *testing.T, name, printed string, states []string) (count int) {
	t.Helper()
	for i, want := range states {
		rest, ok := strings.CutPrefix(printed, want)
		if !ok && (strings.HasPrefix(want, printed) || strings.HasPrefix("consistent\n", printed)) {
			break // the loop is still printing
		}
		if !ok {
			t.Fatalf("after %d states, the loop in %s printed %.300q; want %.300q", i, name, printed, want)
		}
		for printed = rest; strings.HasPrefix(printed, "consistent\n"); printed = printed[len("consistent\n"):] {
			count = i + 1
		}
	}
	return count
}

func followLine(op string, revision uint64, key string, value []byte) string {
	return fmt.Sprintf("%s %d %s %s\n", op, revision, fanout.SubjectForm(key), value)
}

// loggedWriter writes keys, and records what a follow loop must print.
type loggedWriter struct {
	t      *testing.T
	client *nats.Client
	keys   map[string]string // the line of each key's last put

	mu     sync.Mutex
	states []string // the lines that lead to each state
}

func (w *loggedWriter) log() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.states
}

func (w *loggedWriter) listing() (lines string) {
	for _, key := range slices.Sorted(maps.Keys(w.keys)) {
		lines += w.keys[key]
	}
	return lines
}

// writeDuring writes for as long as f runs.
func (w *loggedWriter) writeDuring(f func()) {
	var writer sync.WaitGroup
	defer writer.Wait()
	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	writer.Go(func() { w.run(ctx) })
	f()
}

// run writes batches until ctx ends. Each replaces one key with another, and changes one that the
// loops do not follow.
func (w *loggedWriter) run(ctx context.Context) {
	pace := time.NewTicker(100 * time.Millisecond) // the shell starts a process per change
	defer pace.Stop()
	for ctx.Err() == nil && !w.t.Failed() {
		i := len(w.log()) - 1 // the first state is the listing
		value := []byte(awkwardValues[i%len(awkwardValues)])
		batch := []nats.Operation{{Key: "app.all", Value: value}}
		if i > 0 {
			batch = append(batch, nats.Operation{Key: fmt.Sprintf("app.k%06d", i-1), Delete: true})
		}
		w.write(append(batch, nats.Operation{Key: fmt.Sprintf("app.k%06d", i), Value: value}, nats.Operation{Key: "other"})...)
		<-pace.C
	}
}

// write applies a batch whose keys are sorted.
func (w *loggedWriter) write(batch ...nats.Operation) {
	revision, err := w.client.Batch(wait.Bounded(w.t), batch)
	if err != nil {
		w.t.Errorf("a write failed: %v", err)
		return
	}
	lines := ""
	for _, op := range batch {
		switch {
		case !strings.HasPrefix(op.Key, "app."):
		case op.Delete:
			lines += followLine("delete", revision, op.Key, nil)
			delete(w.keys, op.Key)
		default:
			w.keys[op.Key] = followLine("put", revision, op.Key, op.Value)
			lines += w.keys[op.Key]
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.states = append(w.states, lines)
}
