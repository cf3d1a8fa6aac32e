package clitest

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// AsProgram is the environment entry that makes a test binary run as the program under test; see [RunAsProgram].
const AsProgram = "TEST_AS_WATCHCAST=1"

// RunAsProgram calls main, which must not return, if [Spawn] or another process with [AsProgram] has started this test
// binary. TestMain calls it first. Tests thus get real processes without building a binary.
func RunAsProgram(main func()) {
	if slices.Contains(os.Environ(), AsProgram) {
		main()
	}
}

// Spawn starts cmd with [AsProgram] and env added to its environment, and kills it when the test ends.
func Spawn(t *testing.T, cmd *exec.Cmd, env ...string) {
	t.Helper()
	cmd.Env = slices.Concat(cmd.Environ(), []string{AsProgram}, env)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
}

// Process is a node or another command in its own process.
type Process struct {
	t              *testing.T
	Cmd            *exec.Cmd
	Stdout, Stderr *natstest.LogBuffer
	done           chan struct{} // closed when the process has ended
}

// StartProcess runs the program under test with more environment variables.
func StartProcess(t *testing.T, env []string, args ...string) *Process {
	t.Helper()
	return StartAs(t, os.Args[:1], env, args...)
}

// StartAs starts a node with a command that takes the node's arguments at its end.
func StartAs(t *testing.T, command, env []string, args ...string) *Process {
	t.Helper()
	return StartCommand(t, exec.Command(command[0], append(slices.Clone(command[1:]), args...)...), env)
}

// StartCommand is [Spawn], and also collects the output, which it logs if the test fails.
func StartCommand(t *testing.T, cmd *exec.Cmd, env []string) *Process {
	t.Helper()
	p := &Process{t: t, Cmd: cmd, done: make(chan struct{})}
	if p.Cmd.Dir == "" {
		p.Cmd.Dir = t.TempDir()
	}
	var readers sync.WaitGroup
	collect := func() (*natstest.LogBuffer, *os.File) {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		o := new(natstest.LogBuffer)
		readers.Go(func() {
			defer r.Close()
			for lines := bufio.NewScanner(r); lines.Scan(); {
				fmt.Fprintln(o, lines.Text()) // whole lines, so that no pattern matches half of one
			}
		})
		return o, w
	}
	var out, errs *os.File
	p.Stdout, out = collect()
	p.Stderr, errs = collect()
	p.Cmd.Stdout, p.Cmd.Stderr = out, errs
	Spawn(t, cmd, env...)
	out.Close()
	errs.Close()
	go func() {
		defer close(p.done)
		readers.Wait()
		p.Cmd.Wait()
	}()
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("node %v printed:\n%s%s", cmd.Args[1:], p.Stdout, p.Stderr)
		}
	})
	return p
}

// NodeArgs returns the arguments of a node that uses free ports.
func NodeArgs(dir string, more ...string) []string {
	return append([]string{"--data", dir, "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0"}, more...)
}

// AwaitStdout waits until standard output matches pattern, and returns the submatches.
func (p *Process) AwaitStdout(pattern string) []string {
	p.t.Helper()
	return p.await(p.Stdout, pattern)
}

// AwaitStderr waits until standard error matches pattern.
func (p *Process) AwaitStderr(pattern string) {
	p.t.Helper()
	p.await(p.Stderr, pattern)
}

func (p *Process) await(o *natstest.LogBuffer, pattern string) []string {
	p.t.Helper()
	re := regexp.MustCompile(pattern)
	var match []string
	wait.Eventually(p.t, "the process prints "+pattern, func() bool {
		exited := p.Exited()
		if match = re.FindStringSubmatch(o.String()); match == nil && exited {
			p.t.Fatalf("the process exited without printing %q", pattern)
		}
		return match != nil
	})
	return match
}

// Exited reports whether the process has exited and all its output has been collected.
func (p *Process) Exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// NATSURL returns the NATS URL that a node has printed.
func (p *Process) NATSURL() string {
	p.t.Helper()
	return p.AwaitStdout(`NATS\s+(nats://\S+)`)[1]
}

// AwaitReady waits until the node has printed its addresses, so it can serve.
func (p *Process) AwaitReady() { p.AwaitStdout(`Ctrl-C stops`) }

// Wait waits until the process ends, and returns its exit code.
func (p *Process) Wait() int {
	p.t.Helper()
	wait.Eventually(p.t, "the process exits", p.Exited)
	return p.Cmd.ProcessState.ExitCode()
}

// WantErrorLine checks that standard error has, apart from the log, one line with the error that begins with
// "node:".
func (p *Process) WantErrorLine(pattern string) {
	p.t.Helper()
	said := ""
	for line := range strings.Lines(p.Stderr.String()) {
		if strings.HasPrefix(line, "node: ") {
			said += line
		}
	}
	if strings.Count(said, "\n") != 1 || !regexp.MustCompile(pattern).MatchString(said) {
		p.t.Errorf("said %q; want one line that begins with node: and has %q", said, pattern)
	}
}

// Signal sends a signal to the process.
func (p *Process) Signal(s os.Signal) {
	p.t.Helper()
	if err := p.Cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// Kill kills the process, and waits until it is gone.
func (p *Process) Kill() {
	p.Cmd.Process.Kill()
	<-p.done
}

// Dial connects to a NATS server until the test ends.
func Dial(t *testing.T, url string) *natsgo.Conn {
	t.Helper()
	return natstest.Connect(t, url)
}

// ConnectSoon connects as soon as a server listens at url.
func ConnectSoon(t *testing.T, url string, options ...natsgo.Option) *natsgo.Conn {
	t.Helper()
	var conn *natsgo.Conn
	wait.Eventually(t, url+" accepts a connection", func() bool {
		conn, _ = natsgo.Connect(url, options...)
		return conn != nil
	})
	t.Cleanup(conn.Close)
	return conn
}

// Run runs a command, and returns its exit code and output.
func Run(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	p := StartProcess(t, nil, args...)
	return p.Wait(), p.Stdout.String(), p.Stderr.String()
}

// HTTPAddr returns the HTTP address that a node has printed.
func (p *Process) HTTPAddr() string {
	p.t.Helper()
	return p.AwaitStdout(`HTTP\s+http://(\S+)`)[1]
}

// MustRun runs a command, checks its exit code, and returns its output.
func MustRun(t *testing.T, env []string, code int, args ...string) (stdout, stderr string) {
	t.Helper()
	p := StartProcess(t, env, args...)
	if got := p.Wait(); got != code {
		t.Fatalf("node %v: exit code %d, want %d; said %q", args, got, code, p.Stderr)
	}
	return p.Stdout.String(), p.Stderr.String()
}
