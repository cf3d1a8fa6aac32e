package test

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestHealth queries a running node, using flags and environment variables. The node may listen on
// all addresses.
func TestHealth(t *testing.T) {
	t.Parallel()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(t.TempDir())...)
	addr := n.HTTPAddr()
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name string
		env  []string
		args []string
	}{
		{"flag", nil, []string{"--http", addr}},
		{"environment", []string{"WATCHCAST_HTTP=" + addr}, nil},
		{"every address", []string{"WATCHCAST_HTTP=0.0.0.0:" + port}, nil},
		{"every address of IPv6", []string{"WATCHCAST_HTTP=[::]:" + port}, nil},
		{"every address, unnamed", []string{"WATCHCAST_HTTP=:" + port}, nil},
		{"a node's whole environment", []string{"WATCHCAST_HTTP=" + addr, "WATCHCAST_ID=n1", "WATCHCAST_PEERS=n1=a:1,n2=b:2", "WATCHCAST_NATS=0.0.0.0:4222"}, nil},
		{"a proxy that does not exist", []string{"WATCHCAST_HTTP=" + addr, "HTTP_PROXY=http://192.0.2.1:1"}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := clitest.StartProcess(t, c.env, append([]string{"health"}, c.args...)...)
			if code := p.Wait(); code != cli.OK {
				t.Errorf("exit code %d, want 0; stderr %q", code, p.Stderr)
			}
			if got := p.Stdout.String(); got != "ready\n" {
				t.Errorf("printed %q, want ready", got)
			}
		})
	}
}

// TestNotHealthy: every error gives exit code 1, and one line with advice.
func TestNotHealthy(t *testing.T) {
	t.Parallel()
	waiting := freeport.Address(t)
	clitest.StartProcess(t, nil, "--dev", "--nats", "127.0.0.1:0", "--raft", "127.0.0.1:0", "--http", waiting,
		"--peers", "node-1=127.0.0.1:1,gone=127.0.0.1:2,gone-too=127.0.0.1:3")
	awaitUnready(t, waiting, "waiting to bootstrap")
	if _, said := clitest.MustRun(t, nil, cli.OK, "members", "--http", waiting); !strings.Contains(said, "is not ready: waiting to bootstrap") || strings.Contains(said, "Voters") {
		t.Errorf("members before bootstrap: stderr %q; want the reason that there is no cluster", said)
	}

	stranger := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(stranger.Close)
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never responds
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })

	for _, c := range []struct {
		name string
		args []string
		want string
	}{
		{"no leader", []string{"--http", waiting}, `the node at ` + waiting + ` is not ready: waiting to bootstrap the cluster until all --peers are running; not reached yet: gone, gone-too`},
		{"nobody there", []string{"--http", freeport.Address(t)}, `cannot reach a node at 127\.0\.0\.1:\d+: .*refused; is it running`},
		{"another server", []string{"--http", stranger.Listener.Addr().String()}, `responded to /readyz with 404 Not Found; is this a Watchcast node`},
		{"no answer", []string{"--http", mute.Addr().String(), "--timeout", "50ms"}, `did not respond within 50ms; is it starting, stuck`},
		{"off", []string{"--http", "off"}, `--http is off, so the node accepts no requests`},
		{"any port", []string{"--http", "127.0.0.1:0"}, `--http is "127.0.0.1:0"; pass the host:port`},
		{"empty port", []string{"--http", "localhost:"}, `--http is "localhost:"; pass the host:port`},
		{"malformed host", []string{"--http", "a b:1"}, `--http is "a b:1"; pass the host:port`},
		{"unknown flag", []string{"--htp", "x"}, `unknown flag --htp.*; see node health --help`},
		{"malformed time", []string{"--timeout", "long"}, `--timeout`},
		{"no time", []string{"--timeout", "0s"}, `--timeout is 0s; pass a positive duration, such as 3s; see node health --help`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			p := clitest.StartProcess(t, nil, append([]string{"health"}, c.args...)...)
			if code := p.Wait(); code != cli.Failed {
				t.Errorf("exit code %d, want %d", code, cli.Failed)
			}
			said := p.Stderr.String()
			if strings.Count(said, "\n") != 1 || !strings.HasPrefix(said, "node health: ") || !regexp.MustCompile(c.want).MatchString(said) {
				t.Errorf("stderr %q; want one line that starts with node health: and contains %q", said, c.want)
			}
		})
	}
}

// awaitUnready waits until the node at addr reports this reason for not being ready.
func awaitUnready(t *testing.T, addr, reason string) {
	t.Helper()
	wait.Eventually(t, "the node at "+addr+" is not ready: "+reason, func() bool {
		resp, err := http.Get("http://" + addr + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		said, err := io.ReadAll(resp.Body)
		return err == nil && strings.Contains(string(said), reason)
	})
}

// TestReportsWhileNATSIsSilent: the comparison of the clusters does not keep a command from
// reporting on a node.
func TestReportsWhileNATSIsSilent(t *testing.T) {
	t.Parallel()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(t.TempDir())...)
	n.AwaitReady()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections, but never responds
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mute.Close() })
	env := []string{"WATCHCAST_HTTP=" + n.HTTPAddr(), "WATCHCAST_SERVER=" + mute.Addr().String()}
	clitest.MustRun(t, env, cli.OK, "health", "--timeout", "15s")
	clitest.MustRun(t, env, cli.OK, "status")
}
