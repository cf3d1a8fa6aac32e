//go:build unix

package run

import (
	"errors"
	"fmt"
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
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func registered(t *testing.T, n *node.Node) bool {
	_, err := n.Get(t.Context(), "svc.web")
	return err == nil
}

func TestHoldOnlyWhileTheCheckPasses(t *testing.T) {
	// Each function returns a check that fails at first, and a function that switches it.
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
			c.Stop()
			if registered(t, n) {
				t.Error("the key outlived hold")
			}
		})
	}
}

// Only consecutive failures count.
func TestHoldToleratesFailedChecks(t *testing.T) {
	n := clitest.StartNode(t)
	// Each check waits for its status, so the test knows that hold has acted on the previous one.
	started, statuses := make(chan struct{}), make(chan int)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case started <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		select {
		case status := <-statuses:
			w.WriteHeader(status)
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(s.Close)
	c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", "here", "--ttl", "1h",
		"--check", s.URL, "--check-interval", "1ms", "--check-timeout", "1h", "--check-failures", "3")
	wait.Receive(t, "the first check starts", started)
	statuses <- http.StatusOK
	wait.Receive(t, "the second check starts", started)
	c.Await("the key exists", func() bool { return registered(t, n) })
	for i, status := range []int{500, 500, 200, 500, 500} {
		statuses <- status
		wait.Receive(t, "the next check starts", started)
		if !registered(t, n) {
			t.Fatalf("the key is gone after check %d", i)
		}
	}
	statuses <- 500
	c.Await("the third failure deletes the key", func() bool { return !registered(t, n) })
	c.Stop()
}

// A program that starts while the store is full is registered once there is room. Without a
// program, hold exits.
func TestHoldWaitsForRoom(t *testing.T) {
	n := nodetest.Start(t, func(c *node.Config) { c.MaxDataBytes = 1_000_000 })
	value := strings.Repeat("x", 100_000)
	for i := 0; ; i++ {
		if _, err := n.Put(t.Context(), fmt.Sprint("junk.", i), []byte(value)); errors.Is(err, node.ErrQuotaExceeded) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", value); c.Wait() != cli.Failed {
		t.Errorf("without a program, hold did not fail: %s", c.Stderr)
	}
	c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", value, "--ttl", "1h", "--", "sleep", "1000")
	c.AwaitStderr("a held key was rejected; retrying: svc.web")
	clitest.Delete(t, n, "junk.0")
	clitest.Delete(t, n, "junk.1")
	c.AwaitStderr("the held key was accepted: svc.web")
	if !registered(t, n) || strings.Count(c.Stderr.String(), "\n") != 2 {
		t.Errorf("registered = %v, want true and two lines on stderr:\n%s", registered(t, n), c.Stderr)
	}
	c.Cancel()
	c.Wait()
}

// TestHoldAfterTheClusterIsRebuilt: another client's key is also gone if the whole cluster is.
func TestHoldAfterTheClusterIsRebuilt(t *testing.T) {
	t.Parallel()
	at := freeport.Address(t)
	start := func() *node.Node { return nodetest.Start(t, func(c *node.Config) { c.NATS = at }) }
	n := start()
	clitest.Put(t, n, "svc.web", "another client")
	c := clitest.StartReading(t, Hold, nil, n.NATSURL(), "svc.web", "here", "--ttl", "1h")
	c.AwaitStderr("another client changed svc.web")
	conn := natstest.Dial(t, n.NATSURL())
	beacons, err := conn.SubscribeSync(nats.Subjects{Watch: "watch"}.Beacon())
	for range 2 { // the watch has started by then
		if err == nil {
			_, err = beacons.NextMsgWithContext(wait.Bounded(t))
		}
	}
	if err = errors.Join(err, n.Close()); err != nil {
		t.Fatal(err)
	}
	n = start()
	c.Await("the key is held in the new cluster", func() bool { return registered(t, n) })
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
	c.Await("the child is serving", func() bool { return registered(t, n) && c.Stdout.String() != "" })
	c.Cancel()
	c.AwaitStderr("draining for 1h")
	if registered(t, n) {
		t.Error("the key exists during the drain")
	}
	if err := os.WriteFile(finish, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if code := c.Wait(); code != 7 {
		t.Errorf("exit code %d; want the child's exit code", code)
	}
}

func TestHoldRejectsBadChecks(t *testing.T) {
	url := clitest.StartNode(t).NATSURL()
	for flag, want := range map[string]string{
		"--check=localhost:80":      "put http:// or tcp:// before",
		"--check=tcp://::1:80":      "as in [::1]:80",
		"--check=tcp://localhost":   "not a valid address",
		"--check=udp://localhost:1": "not a valid address",
		"--check=http://":           "not a valid address",
		"--check= ":                 "--check is blank",
		"--check-interval=0":        "--check-interval is 0s",
		"--check-timeout=0":         "--check-timeout is 0s",
		"--check-failures=0":        "--check-failures is 0",
		"--drain=-1s":               "--drain is -1s",
	} {
		c := clitest.StartReading(t, Hold, nil, url, "svc.web", "here", flag)
		if code := c.Wait(); code != cli.Usage || !strings.Contains(c.Stderr.String(), want) {
			t.Errorf("%s: exit code %d: %s", flag, code, c.Stderr)
		}
	}
}
