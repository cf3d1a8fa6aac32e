package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// shortTTL is for tests in which a lease has to be renewed or to expire. A program that loses its
// lock has an eighth of it to handle SIGTERM.
const shortTTL = "--ttl=10s"

// startOwner starts watchcast hold or lock with a shell command. Unless args set a TTL, it is too
// long to expire.
func startOwner(t *testing.T, dir, url string, args ...string) *runner {
	t.Helper()
	last := len(args) - 1
	args = slices.Concat(args[:last], []string{"--server", url, "--", "sh", "-c"}, args[last:])
	return &runner{startSelf(t, dir, saying(t, func(cmd *exec.Cmd) { cmd.Env = append(cmd.Environ(), "WATCHCAST_TTL=1h") }), args...), t, dir}
}

func dial(t *testing.T, url string) *nats.Client {
	t.Helper()
	c, err := nats.Dial(natstest.Context(t), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// TestHold: a key exists for as long as the program runs, even if a signal stops it. The exit code
// is the program's.
func TestHold(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	c := dial(t, url)
	value := func() string {
		e, _ := c.Get(natstest.Context(t), "svc.web")
		return string(e.Value)
	}
	p := startOwner(t, t.TempDir(), url, "hold", "svc.web", "10.0.0.5:80", `trap 'exit 7' TERM; echo begins > out; while :; do sleep 0.1; done`)
	wait.Eventually(t, "the key exists", func() bool { return value() == "10.0.0.5:80" })
	p.wrote("begins")
	p.send(syscall.SIGTERM)
	p.exits(7)
	if v := value(); v != "" {
		t.Errorf("after the child exited the key is %q, want it deleted", v)
	}
}

// TestHoldWithoutProgram: the key is deleted immediately when a signal stops the command, including
// the signal from a closed terminal.
func TestHoldWithoutProgram(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	c, ctx := dial(t, url), natstest.Context(t)
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGHUP} {
		p := &runner{startSelf(t, t.TempDir(), saying(t, nil), "hold", "svc.web", "10.0.0.5:80", "--server", url), t, ""}
		wait.Eventually(t, "the key exists", func() bool { _, err := c.Get(ctx, "svc.web"); return err == nil })
		p.send(s)
		p.exits(cli.OK)
		if _, err := c.Get(ctx, "svc.web"); !errors.Is(err, nats.ErrNotFound) {
			t.Errorf("get after %v = %v, want ErrNotFound", s, err)
		}
	}
}

// TestHoldReacquiresKey: a held key appears once the first node starts. If another client
// overwrites it, it is held again once that value is gone.
func TestHoldReacquiresKey(t *testing.T) {
	t.Parallel()
	at := freeport.Address(t)
	url := "nats://" + at
	dir := t.TempDir()
	said, err := os.Create(filepath.Join(dir, "said"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { said.Close() })
	p := &runner{startSelf(t, dir, func(cmd *exec.Cmd) { cmd.Stderr = said }, "hold", "svc.web", "10.0.0.5:80", "--server", url, shortTTL, "--", "sh", "-c", `echo begins > out; while :; do sleep 0.1; done`), t, dir}
	p.wrote("begins")
	nodetest.Start(t, func(c *node.Config) { c.NATS = at })
	c, ctx := dial(t, url), natstest.Context(t)
	held := func() bool {
		e, err := c.Get(ctx, "svc.web")
		return err == nil && string(e.Value) == "10.0.0.5:80"
	}
	wait.Eventually(t, "the key exists", held)
	if _, err := c.Put(ctx, "svc.web", []byte("another client")); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the child is notified", func() bool {
		text, err := os.ReadFile(said.Name())
		return err == nil && strings.Contains(string(text), "another client changed svc.web")
	})
	if _, err := c.Delete(ctx, "svc.web"); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the key exists again", held)
}

// TestLock: the programs of several processes run one at a time, and all of them run.
func TestLock(t *testing.T) {
	t.Parallel()
	url, dir := startNode(t), t.TempDir()
	var all []*runner
	for range 3 {
		all = append(all, startOwner(t, dir, url, "lock", "jobs", `mkdir running && echo begins >> out && sleep 0.1 && rmdir running && exit 5`))
	}
	for _, p := range all {
		p.exits(5)
	}
	if text, err := os.ReadFile(filepath.Join(dir, "out")); err != nil || strings.Count(string(text), "begins") != len(all) {
		t.Errorf("%d processes wrote %q, %v; want one start for each", len(all), text, err)
	}
}

// TestLockReportsWaiting: a user who starts a program by hand sees why nothing is happening. If the
// user closes the terminal, others do not keep waiting for that process.
func TestLockReportsWaiting(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	c := dial(t, url)
	held, err := lock.Acquire(natstest.Context(t), c, "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	const want = "watchcast lock: waiting for the lock jobs\n"
	var p *runner
	// If the node takes 2 s to reply, lock logs that first.
	wait.InTime(t, "the message", 2*time.Second, func() (time.Duration, error) {
		began, said := time.Now(), new(clitest.Buffer)
		p = &runner{startSelf(t, t.TempDir(), func(cmd *exec.Cmd) { cmd.Stderr = io.MultiWriter(said, t.Output()) }, "lock", "jobs", "--server", url, "--", "true"), t, t.TempDir()}
		wait.Eventually(t, "lock logs that it is waiting", func() bool { return strings.Contains(said.String(), want) })
		text, took := said.String(), time.Since(began)
		if text == want {
			return took, nil
		}
		p.send(syscall.SIGHUP)
		p.exits(cli.Failed)
		return took, fmt.Errorf("lock logged %q, want only %q", text, want)
	})
	impatient := &runner{startSelf(t, t.TempDir(), saying(t, nil), "lock", "jobs", "--wait", "100ms", "--server", url, "--", "true"), t, t.TempDir()}
	impatient.exits(cli.Failed)
	p.send(syscall.SIGHUP)
	p.exits(cli.Failed)
	held.Release()
	next, err := lock.Acquire(natstest.Context(t), c, "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	next.Release()
}

// TestLockReportsWaitingAfterAnOutage: the last message does not blame a node that has replied
// since.
func TestLockReportsWaitingAfterAnOutage(t *testing.T) {
	t.Parallel()
	url := startNode(t)
	held, err := lock.Acquire(natstest.Context(t), dial(t, url), "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Release()
	link := faultnet.NewLink(t, strings.TrimPrefix(url, "nats://"))
	link.Refuse()
	c := clitest.Start(t, commandOf("lock"), link.URL(), "jobs", "--", "true")
	c.AwaitStderr("waiting for a node")
	link.Heal()
	c.AwaitStderr("waiting for the lock jobs")
	c.Cancel()
	c.Wait()
}

// TestHoldReportsRejection: the program keeps running, so the command must report immediately that
// its key is missing.
func TestHoldReportsRejection(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.MaxPayload = 64 << 10 })
	dir := t.TempDir()
	said, err := os.Create(filepath.Join(dir, "said"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { said.Close() })
	p := &runner{startSelf(t, dir, func(cmd *exec.Cmd) { cmd.Stderr = said }, "hold", "svc.web", strings.Repeat("x", 70_000), "--server", n.NATSURL(), "--", "sh", "-c", "while ! [ -e end ]; do sleep 0.1; done"), t, dir}
	wait.Eventually(t, "hold logs that the key is not held", func() bool {
		text, err := os.ReadFile(said.Name())
		return err == nil && strings.Contains(string(text), "svc.web is not held: ")
	})
	if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p.exits(0)
}

// TestLostLockEndsProgram: if no node responds, the program is told to stop, and is killed before
// another one acquires the lock.
func TestLostLockEndsProgram(t *testing.T) {
	t.Parallel()
	url, dir := startNode(t), t.TempDir()
	proxy := faultnet.NewLink(t, strings.TrimPrefix(url, "nats://"))
	p := startOwner(t, dir, proxy.URL(), "lock", "jobs", shortTTL, `trap 'echo told >> out' TERM; echo $$ > pid; echo begins >> out; while :; do sleep 1000 & wait; done`)
	p.wrote("begins")
	proxy.Refuse()
	next := startOwner(t, dir, url, "lock", "jobs", `! kill -0 $(cat pid)`)
	p.exits(128 + int(syscall.SIGKILL))
	p.wrote("told")
	next.exits(0)
}

// TestLostLockIsAFailure: if a program exits cleanly because its lock was lost, its work is
// unfinished, and the exit code shows that.
func TestLostLockIsAFailure(t *testing.T) {
	t.Parallel()
	proxy := faultnet.NewLink(t, strings.TrimPrefix(startNode(t), "nats://"))
	p := startOwner(t, t.TempDir(), proxy.URL(), "lock", "jobs", shortTTL, `trap 'exit 0' TERM; echo begins >> out; while :; do sleep 1000 & wait; done`)
	p.wrote("begins")
	proxy.Refuse()
	p.exits(cli.Failed)
}
