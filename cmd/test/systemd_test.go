package test

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// socketDir returns a temporary directory for a Unix socket. On macOS, t.TempDir leaves too few of
// the path's 104 bytes.
func socketDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// TestSystemdIsNotified: a node notifies systemd that it has started, even while it waits for the
// other initial members, which systemd may start later.
func TestSystemdIsNotified(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(socketDir(t), "s")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { systemd.Close() })
	n1, n2 := freeport.Address(t), freeport.Address(t)
	p := clitest.StartProcess(t, []string{"NOTIFY_SOCKET=" + socket}, clitest.NodeArgs(t.TempDir(), "--id=n1", "--raft="+n1, "--peers=n1="+n1+",n2="+n2)...)
	if err := systemd.SetReadDeadline(time.Now().Add(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	said := make([]byte, 100)
	n, err := systemd.Read(said)
	if err != nil || string(said[:n]) != "READY=1" {
		t.Fatalf("systemd received %q, %v; want READY=1", said[:n], err)
	}
	if out := p.Stdout.String(); out != "" {
		t.Fatalf("the node has a leader without the other initial member: %s", out)
	}
}

// TestServiceRestartsOnlyAfterCrash: the unit restarts a node that crashed, but not one with an
// invalid configuration. Go programs crash with exit code 2.
func TestServiceRestartsOnlyAfterCrash(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../../deploy/watchcast.service")
	if err != nil {
		t.Fatal(err)
	}
	setting := func(name string) string {
		found := regexp.MustCompile("(?m)^" + name + "=(.*)$").FindSubmatch(unit)
		if found == nil {
			t.Fatalf("the unit has no %s", name)
		}
		return string(found[1])
	}
	ends := setting("RestartPreventExitStatus")
	for _, args := range [][]string{{"--natz=x"}, {"--dev", "--nats=no:where"}} {
		if code := clitest.StartProcess(t, []string{setting("Environment")}, args...).Wait(); strconv.Itoa(code) != ends || code == 2 {
			t.Errorf("%s: exit code %d, want the unit's %s", args, code, ends)
		}
		if code := clitest.StartProcess(t, nil, args...).Wait(); code != 2 {
			t.Errorf("%s: exit code %d without the unit's environment, want 2", args, code)
		}
	}
}

// TestServiceRetriesWithLateClock: a certificate that is not valid yet does not end the unit's
// restarts, because the clock may be set after boot. An expired one does.
func TestServiceRetriesWithLateClock(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		from time.Duration
		code int
		text string
	}{{time.Hour, 1, "is not valid yet"}, {-2 * time.Hour, 78, "expired"}} {
		key, err := certs.NewKey()
		if err != nil {
			t.Fatal(err)
		}
		from := time.Now().Add(c.from)
		ca, err := certs.New("CA", key, from, from.Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(t.TempDir(), "n1")
		if err := ca.WriteNode(dir, "n1", "127.0.0.1"); err != nil {
			t.Fatal(err)
		}
		certFile, keyFile, caFile := certs.Files(dir)
		for _, flags := range [][]string{{"--certs", dir}, {"--raft", freeport.Address(t), "--raft-cert", certFile, "--raft-key", keyFile, "--raft-ca", caFile}} {
			p := clitest.StartProcess(t, []string{"WATCHCAST_SUPERVISED=yes"}, clitest.NodeArgs(t.TempDir(), flags...)...)
			if code := p.Wait(); code != c.code || !strings.Contains(p.Stderr.String(), c.text) {
				t.Errorf("%s: exit code %d; want %d and %q: %s", flags[0], code, c.code, c.text, p.Stderr)
			}
		}
	}
}
