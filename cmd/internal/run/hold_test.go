//go:build unix

package run

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/node"
)

func registered(t *testing.T, n *node.Node) bool {
	_, err := n.Get(t.Context(), "svc.web")
	return err == nil
}

func TestHoldOnlyWhileTheCheckPasses(t *testing.T) {
	// Each returns a check that fails at first, and a function that switches it.
	for name, setup := range map[string]func(*testing.T) (string, func(bool)){
		"http": func(t *testing.T) (string, func(bool)) {
			var healthy atomic.Bool
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if !healthy.Load() {
					w.WriteHeader(http.StatusInternalServerError)
				}
			}))
			t.Cleanup(s.Close)
			return s.URL, healthy.Store
		},
		"command": func(t *testing.T) (string, func(bool)) {
			file := filepath.Join(t.TempDir(), "state")
			return "grep -q up < '" + file + "'", func(up bool) { clitest.WriteFile(t, file, map[bool]string{true: "up"}[up]) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := clitest.StartNode(t)
			check, set := setup(t)
			c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", "here", "--ttl", "1h", "--check", check, "--check-interval", "20ms", "--check-timeout", "1m")
			c.AwaitStderr("waiting for the check to pass")
			if registered(t, n) {
				t.Error("registered before the check passed")
			}
			for _, up := range []bool{true, false, true} {
				set(up)
				c.Await("the key follows the check", func() bool { return registered(t, n) == up })
			}
			if c.Stop(); registered(t, n) {
				t.Error("the key outlived hold")
			}
		})
	}
}

func TestHoldTCPCheck(t *testing.T) {
	n := clitest.StartNode(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", "here", "--ttl", "1h", "--check", "tcp://"+l.Addr().String(), "--check-interval", "50ms")
	c.Await("the key exists", func() bool { return registered(t, n) })
	l.Close()
	c.Await("the key is gone", func() bool { return !registered(t, n) })
	c.Stop()
}

func TestHangingCheckFails(t *testing.T) {
	c := clitest.StartReading(t, Hold, nil, clitest.StartNode(t).NATSURL(), "svc.web", "here", "--check", "sleep 1000", "--check-timeout", "50ms")
	c.AwaitStderr("no result within 50ms")
	c.Stop()
}

// The key is deleted first, and the program is left running for the drain time.
func TestHoldDrains(t *testing.T) {
	n, dir := clitest.StartNode(t), t.TempDir()
	finish := filepath.Join(dir, "finish")
	c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", "here", "--ttl", "1h", "--drain", "1h", "--",
		"sh", "-c", `echo started; until test -e "$0"; do sleep 0.05; done; exit 7`, finish)
	c.Await("it serves", func() bool { return registered(t, n) && c.Stdout.String() != "" })
	c.Cancel()
	c.AwaitStderr("draining for 1h")
	if registered(t, n) {
		t.Error("the key exists during the drain")
	}
	if err := os.WriteFile(finish, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if code := c.Wait(); code != 7 {
		t.Errorf("exit code %d; want the program's own", code)
	}
}

func TestHoldRejectsBadChecks(t *testing.T) {
	url := clitest.StartNode(t).NATSURL()
	for flag, want := range map[string]string{
		"--check=localhost:80":      "put http:// or tcp:// before",
		"--check=tcp://localhost":   "not a valid address",
		"--check=udp://localhost:1": "not a valid address",
		"--check=http://":           "not a valid address",
		"--check= ":                 "--check is blank",
		"--check-interval=0":        "--check-interval is 0s",
		"--check-timeout=0":         "--check-timeout is 0s",
		"--drain=-1s":               "--drain is -1s",
	} {
		c := clitest.StartReading(t, Hold, nil, url, "svc.web", "here", flag)
		if code := c.Wait(); code != cli.Usage || !strings.Contains(c.Stderr.String(), want) {
			t.Errorf("%s: exit code %d: %s", flag, code, c.Stderr)
		}
	}
}
