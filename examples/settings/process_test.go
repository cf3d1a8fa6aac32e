package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

const asService = "SETTINGS_TEST_SERVICE"

func TestMain(m *testing.M) {
	if os.Getenv(asService) != "" {
		main()
		return
	}
	m.Run()
}

// service is this program, running as a process.
type service struct {
	t        *testing.T
	cmd      *exec.Cmd
	out, log natstest.LogBuffer
	kill     func()
}

func startService(t *testing.T, url, cache string) *service {
	s := &service{t: t, cmd: exec.CommandContext(t.Context(), os.Args[0], url, cache)}
	s.cmd.Env, s.cmd.Stdout, s.cmd.Stderr = append(os.Environ(), asService+"=1"), &s.out, &s.log
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	s.kill = sync.OnceFunc(func() {
		s.cmd.Process.Kill()
		s.cmd.Wait()
		t.Logf("the service printed:\n%s%s", s.out.String(), s.log.String())
	})
	t.Cleanup(s.kill)
	return s
}

// prints waits until the service has printed exactly these lines.
func (s *service) prints(lines ...string) {
	s.t.Helper()
	want := strings.Join(lines, "\n") + "\n"
	wait.Eventually(s.t, "the service prints "+want, func() bool { return s.out.String() == want })
}

func (s *service) logs(text string) {
	s.t.Helper()
	wait.Eventually(s.t, "the service logs "+text, func() bool { return strings.Contains(s.log.String(), text) })
}

func putWorkers(t *testing.T, n *node.Node, value string) {
	t.Helper()
	if _, err := n.Put(wait.Bounded(t), "app.workers", []byte(value)); err != nil {
		t.Fatal(err)
	}
}

func awaitReport(t *testing.T, n *node.Node, text string) {
	t.Helper()
	reports, err := n.Mirror(wait.Bounded(t), "status.app.>")
	if err != nil {
		t.Fatal(err)
	}
	defer reports.Close()
	for changes := range reports.Changes(wait.Bounded(t)) {
		for _, e := range changes {
			if strings.Contains(string(e.Value), text) {
				return
			}
		}
	}
	t.Fatalf("no report contains %s", text)
}

// runOnce runs the service until it has saved 8 workers, and kills it.
func runOnce(t *testing.T, n *node.Node) (cache string) {
	cache = filepath.Join(t.TempDir(), "app.keys")
	putWorkers(t, n, "8")
	s := startService(t, n.NATSURL(), cache)
	s.prints("8 workers, level info")
	wait.Eventually(t, "the cache file exists", func() bool {
		_, err := os.Stat(cache)
		return err == nil
	})
	s.kill()
	return cache
}

func TestServiceStartsWhileAllNodesAreDown(t *testing.T) {
	t.Parallel()
	dir, address := t.TempDir(), freeport.Address(t)
	onDisk := func(c *node.Config) { c.InMemory, c.DataDir, c.NATS = false, dir, address }
	n := nodetest.Start(t, onDisk)
	url, cache := n.NATSURL(), runOnce(t, n)
	putWorkers(t, n, "16")
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}

	s := startService(t, url, cache)
	s.prints("8 workers, level info")
	s.logs("no node responds; starting with the keys of revision")

	n = nodetest.Start(t, onDisk)
	s.prints("8 workers, level info", "16 workers, level info")
	putWorkers(t, n, "0")
	awaitReport(t, n, "it must be at least 1")
}

func TestServiceStartsWhileABadValueIsStored(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	cache := runOnce(t, n)
	putWorkers(t, n, "many")
	for range 2 { // the first restart must not have saved the bad value
		s := startService(t, n.NATSURL(), cache)
		s.prints("8 workers, level info")
		s.logs("app.workers")
		awaitReport(t, n, `"state":"failing"`)
		s.kill()
	}

	s := startService(t, n.NATSURL(), cache)
	s.prints("8 workers, level info")
	putWorkers(t, n, "16")
	s.prints("8 workers, level info", "16 workers, level info")
	awaitReport(t, n, `"state":"ok"`)
}

func TestServiceFailsWithoutGoodSettings(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	putWorkers(t, n, "many")
	s := startService(t, n.NATSURL(), filepath.Join(t.TempDir(), "app.keys"))
	wait.Within(t, "the service", s.cmd.Wait)
	if code := s.cmd.ProcessState.ExitCode(); code != 1 || s.out.String() != "" {
		t.Errorf("the service printed %q and exited with %d, want nothing and 1", s.out.String(), code)
	}
	s.logs("were rejected: fanout: ")
}
