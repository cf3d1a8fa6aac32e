//go:build cli || degraded || docker || released

package e2e

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

func mustMatch(t *testing.T, what, text, pattern string) []string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("%s: want %q in:\n%s", what, pattern, text)
	}
	return match
}

// waitTimeout bounds each wait. All of them should take milliseconds.
const waitTimeout = wait.Timeout

// bin is the directory of the binaries.
var bin = os.Getenv("PROGRAMS")

func TestMain(m *testing.M) {
	if bin == "" || natsCLI() == "" {
		panic("PROGRAMS or NATS_CLI is not set; run make cli, make degraded, make e2e or make released")
	}
	os.Exit(m.Run())
}

// process is a running program, with its combined standard output and standard error so far.
type process struct {
	t    *testing.T
	cmd  *exec.Cmd
	done chan struct{}

	mu      sync.Mutex
	out     bytes.Buffer
	printed chan struct{} // closed and replaced for each new line
}

func start(t *testing.T, name string, args ...string) *process {
	t.Helper()
	p := &process{t: t, cmd: exec.Command(name, args...), done: make(chan struct{}), printed: make(chan struct{})}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	p.cmd.Stdout, p.cmd.Stderr = w, w
	if err := p.cmd.Start(); err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	w.Close()
	go func() {
		lines := bufio.NewScanner(r)
		for lines.Scan() {
			p.mu.Lock()
			p.out.WriteString(lines.Text() + "\n")
			close(p.printed)
			p.printed = make(chan struct{})
			p.mu.Unlock()
		}
		if err := lines.Err(); err != nil {
			p.mu.Lock()
			p.out.WriteString("the rest cannot be read: " + err.Error() + "\n")
			p.mu.Unlock()
		}
		p.cmd.Wait()
		close(p.done)
	}()
	t.Cleanup(func() {
		p.cmd.Process.Kill()
		<-p.done
		if t.Failed() {
			t.Logf("%s %s printed:\n%s", filepath.Base(name), strings.Join(args, " "), p.output())
		}
	})
	return p
}

func (p *process) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.out.String()
}

// waitFor waits until the output matches pattern, and returns the submatches.
func (p *process) waitFor(pattern string) []string {
	p.t.Helper()
	re := regexp.MustCompile(pattern)
	deadline := time.After(waitTimeout)
	for {
		p.mu.Lock()
		match, printed := re.FindStringSubmatch(p.out.String()), p.printed
		p.mu.Unlock()
		if match != nil {
			return match
		}
		select {
		case <-printed:
		case <-p.done:
			if match := re.FindStringSubmatch(p.output()); match != nil {
				return match
			}
			p.t.Fatalf("%s ended without printing %q", p.cmd.Path, pattern)
		case <-deadline:
			p.t.Fatalf("%s did not print %q within %v", p.cmd.Path, pattern, waitTimeout)
		}
	}
}

// exit waits until the program ends, and returns its exit code.
func (p *process) exit() int {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(waitTimeout):
		p.t.Fatalf("%s did not end within %v", p.cmd.Path, waitTimeout)
	}
	return p.cmd.ProcessState.ExitCode()
}

// stop sends SIGTERM, and returns the exit code.
func (p *process) stop() int {
	p.t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		p.t.Fatal(err)
	}
	return p.exit()
}

var eventually = wait.Eventually

// natsCLI returns the path of the nats command.
func natsCLI() string { return os.Getenv("NATS_CLI") }

type node struct {
	*process
	url string
}

func startNode(t *testing.T, dir string, args ...string) node {
	t.Helper()
	return startProgram(t, filepath.Join(bin, "node"), dir, args...)
}

// startProgram starts a node with the binary of any version.
func startProgram(t *testing.T, program, dir string, args ...string) node {
	t.Helper()
	args = append([]string{"--data", dir, "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0"}, args...)
	p := start(t, program, args...)
	url := p.waitFor(`NATS\s+(nats://\S+)`)[1]
	return node{p, url}
}

// nats runs the nats command with the node as its server, and returns the output.
func (n node) nats(args ...string) string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, natsCLI(), append([]string{"-s", n.url, "--no-context"}, args...)...)
	cmd.Env = append(os.Environ(), "HOME="+n.t.TempDir(), "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		n.t.Fatalf("nats %s did not end within %v:\n%s", strings.Join(args, " "), waitTimeout, out)
	}
	if err != nil {
		return string(out) + "\n" + err.Error()
	}
	return string(out)
}

// watching starts a program that prints events, and waits until it is subscribed. To find out, it
// changes key until the program prints that.
func (n node) watching(key string, name string, args ...string) *process {
	n.t.Helper()
	p := start(n.t, name, args...)
	deadline := time.After(waitTimeout)
	for {
		n.nats("req", "kv.put."+key, "are-you-there")
		p.mu.Lock()
		seen, printed := strings.Contains(p.out.String(), "are-you-there"), p.printed
		p.mu.Unlock()
		if seen {
			return p
		}
		select {
		case <-printed:
		case <-time.After(50 * time.Millisecond): // not subscribed yet: change the key again
		case <-deadline:
			n.t.Fatalf("%s saw no change of %s within %v", name, key, waitTimeout)
		}
	}
}
