package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// colorServer prints its color, creates a file of that name, and keeps running unless the color is
// "bad".
const colorServer = `echo "$COLOR"; : > "$COLOR"; test "$COLOR" != bad || exit 3; exec sleep 1000`

// cachingHost is a host with a cache file for app.>, and the cluster whose first node it uses.
type cachingHost struct {
	*clitest.Cluster
	t      *testing.T
	client *nats.Client
	cache  string
}

// newCachingHost starts a cluster in which app.color is blue, and saves that in the cache file.
func newCachingHost(t *testing.T, nodes int) *cachingHost {
	h := &cachingHost{Cluster: clitest.NewCluster(t, nodes, nil), t: t, cache: filepath.Join(t.TempDir(), "keys")}
	for i := range nodes {
		h.Args[i] = slices.Insert(h.Args[i], 0, "node")
		h.Nodes[i] = clitest.StartProcess(t, h.Env, h.Args[i]...)
	}
	for _, n := range h.Nodes {
		n.AwaitReady()
	}
	var err error
	if h.client, err = nats.NewClient(nats.ClientOptions{Conn: h.Dial(), Timeout: wait.Timeout}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.client.Close)
	h.put("blue")
	h.once("blue", "--cache", h.cache, "--wait", wait.Timeout.String())
	h.awaitCached("blue")
	return h
}

func (h *cachingHost) put(color string) {
	h.t.Helper()
	if _, err := h.client.Put(h.t.Context(), "app.color", []byte(color)); err != nil {
		h.t.Fatal(err)
	}
}

// start starts a command for app.>.
func (h *cachingHost) start(command string, args ...string) *clitest.Process {
	args = slices.Concat([]string{command, "--server", h.NATS[0], "app.>"}, args)
	return clitest.StartProcess(h.t, nil, args...)
}

// run runs a shell script with the cache file, and reports under status. Unless the flags set
// another probation, it is so short that keys are proven after a second.
func (h *cachingHost) run(script string, flags ...string) *clitest.Process {
	if !slices.Contains(flags, "--probation") {
		flags = append(flags, "--probation", "1ms")
	}
	return h.start("run", append(flags, "--cache", h.cache, "--report", "status", "--", "sh", "-c", script)...)
}

// once checks the color that run --once passes to its program.
func (h *cachingHost) once(want string, flags ...string) {
	h.t.Helper()
	p := h.start("run", append(flags, "--once", "--", "printenv", "COLOR")...)
	if code := p.Wait(); code != cli.OK || p.Stdout.String() != want+"\n" {
		h.t.Fatalf("%q: exit code %d, printed %q; want %s", flags, code, p.Stdout, want)
	}
}

func (h *cachingHost) cached() *mirror.Snapshot {
	file, saved := mirror.OpenFile(h.cache, mirror.One("app.>"), wait.Logger(h.t))
	file.Close()
	return saved
}

func (h *cachingHost) awaitCached(color string) {
	h.t.Helper()
	wait.Eventually(h.t, "the cache file holds "+color, func() bool {
		saved := h.cached()
		return saved != nil && saved.Len() > 0 && string(saved.Entry("app.color").Value) == color
	})
}

// awaitReport waits for a report with this state, whose reason contains a text.
func (h *cachingHost) awaitReport(state protocol.ReportState, reason string) {
	h.t.Helper()
	m, err := h.client.Mirror(wait.Bounded(h.t), "status.>")
	if err != nil {
		h.t.Fatal(err)
	}
	defer m.Close()
	wait.Eventually(h.t, "the report is "+string(state)+" "+reason, func() bool {
		return slices.ContainsFunc(slices.Collect(m.State().All()), func(e *fanout.Event) bool {
			r, err := protocol.ParseReport("status", e.Value)
			return err == nil && r.State == state && strings.Contains(r.Reason, reason)
		})
	})
}

// terminate stops run, and checks the colors that its program has printed.
func (h *cachingHost) terminate(p *clitest.Process, want string) {
	h.t.Helper()
	p.AwaitStdout(want + "$")
	p.Signal(syscall.SIGTERM)
	p.Wait()
	// On a busy host, run may first start from the file.
	if strings.TrimPrefix(p.Stdout.String(), "blue\n") != strings.TrimPrefix(want, "blue\n") {
		h.t.Errorf("the program was started with %q, want %q", p.Stdout, want)
	}
}

// TestRunOnceStartsWithoutNodes: --wait shortens the wait for a node. clients/test covers the rules
// that all clients share.
func TestRunOnceStartsWithoutNodes(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.Nodes[0].Kill()
	h.once("blue", "--cache", h.cache, "--wait", "10ms")
	printed := h.start("run", "--cache", h.cache, "--wait", "10ms", "--once")
	if printed.Wait() != cli.OK || !strings.HasSuffix(printed.Stdout.String(), "COLOR=blue\n") {
		t.Errorf("without a program, run printed %q", printed.Stdout)
	}
}

// TestRunStartsDuringBadPush: keys that cannot be variables, or with which the program fails, are
// reported and never replace the last good ones, whether run is starting or running.
func TestRunStartsDuringBadPush(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, value, reason, starts string
		flags                       []string
	}{
		{name: "no variable", value: "a\x00b", reason: "NUL byte", starts: "blue\n"},
		{name: "crash", value: "bad", reason: "sh exited with code 3", starts: "bad\nblue\n"},
		{
			name: "check", value: "ill", reason: "the --probation", starts: "ill\nblue\n",
			flags: []string{
				"--check", `until test -e "$COLOR"; do sleep 0.05; done; test "$COLOR" != ill`, "--check-timeout", "10m", "--probation", "2s",
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newCachingHost(t, 1)
			first := h.run(colorServer, c.flags...)
			h.awaitReport(protocol.ReportOK, "")
			h.put(c.value)
			h.awaitReport(protocol.ReportFailing, c.reason)
			first.AwaitStdout(c.starts + "$")
			first.Signal(syscall.SIGTERM)
			first.Wait()
			h.awaitCached("blue")

			second := h.run(colorServer, c.flags...)
			second.AwaitStderr(c.reason + `.*(starting|keeps its current values)`)
			second.AwaitStdout(c.starts + "$")
			h.awaitReport(protocol.ReportFailing, c.reason)
			h.put("green")
			second.AwaitStdout("green")
			h.awaitReport(protocol.ReportOK, "")
			h.awaitCached("green")
		})
	}
}

// TestRunSavesOnlyProvenKeys: new keys with which the program seems to work do not replace the file
// during their probation, so it does not matter that run is killed together with the program. Only
// a first file is written early.
func TestRunSavesOnlyProvenKeys(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.put("green")
	p := h.run(`echo "$COLOR"; exec sleep 1000`, "--probation", "1h", "--check", "true")
	h.awaitReport(protocol.ReportOK, "")
	h.terminate(p, "green\n") // which completes any write
	if got, _ := h.cached().Get("app.color"); string(got) != "blue" {
		t.Errorf("the file holds %s, want blue", got)
	}
	os.Remove(h.cache)
	h.run(colorServer, "--probation", "1h")
	h.awaitCached("green")
}

// TestDeployWaitsForTheProbation: the program fails only after it has outlived its first second.
// The saved keys need no probation, so the rollback is confirmed.
func TestDeployWaitsForTheProbation(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	crash := filepath.Join(t.TempDir(), "crash")
	h.run(`test "$COLOR" = blue && exec sleep 1000; until test -e `+crash+`; do sleep 0.05; done; exit 3`, "--probation", "1h")
	h.awaitReport(protocol.ReportOK, "")
	tree := clitest.TempFile(t, "app.yaml", "color: bad")
	deploy := clitest.StartProcess(t, nil, "deploy", "--server", h.NATS[0], tree, "--prefix", "app", "--rollout", "status", "--wait", wait.Timeout.String())
	h.awaitReport(protocol.ReportPending, "on probation for at most 59m")
	rollout := clitest.StartProcess(t, nil, "rollout", "--server", h.NATS[0], "status", "--wait", "1ms")
	rollout.AwaitStderr(`waiting up to \S+ longer`)
	clitest.WriteFile(t, crash, "")
	if code := deploy.Wait(); code != cli.Failing {
		t.Errorf("exit code %d, want %d:\n%s%s", code, cli.Failing, deploy.Stdout, deploy.Stderr)
	}
}

// TestRunIsCurrentAfterTheProbation: nothing but its end causes that report.
func TestRunIsCurrentAfterTheProbation(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.put("green")
	h.run(colorServer, "--probation", "2s")
	h.awaitCached("green")
	h.awaitReport(protocol.ReportOK, "")
}

// TestRunWithSignalReportsNoProbation: it was started with other keys than the saved ones.
func TestRunWithSignalReportsNoProbation(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.put("green")
	h.run(colorServer, "--probation", "1h", "--signal", "WINCH")
	h.awaitReport(protocol.ReportOK, "")
}

// TestRunSavesCheckedKeysAtACleanStop: run is stopped during the probation.
func TestRunSavesCheckedKeysAtACleanStop(t *testing.T) {
	t.Parallel()
	const ready = `until test -e "$COLOR"; do sleep 0.05; done; `
	for _, c := range []struct{ name, check, onStop, failure, want string }{
		{name: "clean", check: "true", onStop: "exit 0", want: "green"},
		{
			name: "draining", check: `test ! -e stop || { printf x >> stop; false; }`,
			onStop: `: > stop; until grep -q xxxxx stop; do sleep 0.05; done; exit 0`, want: "green",
		},
		{name: "no check", onStop: "exit 0", failure: "on probation", want: "blue"},
		{name: "failed check", check: "false", onStop: "exit 0", failure: "the check failed", want: "blue"},
		{name: "failed exit", check: "true", onStop: "exit 1", want: "blue"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newCachingHost(t, 1)
			h.put("green")
			flags := []string{"--probation", "1h", "--kill-after", "1h"}
			if c.check != "" {
				flags = append(flags, "--check", ready+c.check, "--check-timeout", "10m", "--check-interval", "100ms")
			}
			p := h.run(`test "$COLOR" = blue || trap '`+c.onStop+`' TERM; echo "$COLOR"; : > "$COLOR"; while :; do sleep 0.1; done`, flags...)
			if c.failure == "" {
				h.awaitReport(protocol.ReportOK, "")
			} else {
				h.awaitReport(protocol.ReportPending, c.failure)
			}
			h.terminate(p, "green\n")
			if got, _ := h.cached().Get("app.color"); string(got) != c.want {
				t.Errorf("the file holds %s, want %s", got, c.want)
			}
		})
	}
}

// TestRunOnceStartsItsProgramOnce: it tries neither the stored keys again, nor the saved ones.
func TestRunOnceStartsItsProgramOnce(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.put("bad")
	p := h.start("run", "--once", "--cache", h.cache, "--", "sh", "-c", `echo "$COLOR"; exit 3`)
	if code := p.Wait(); code != 3 || strings.Count(p.Stdout.String(), "\n") != 1 {
		t.Errorf("with --once: exit code %d, printed %q; want 3 and one start", code, p.Stdout)
	}
}

// TestRunDoesNotBlameKeysForSignal: if a forwarded signal kills the program during its probation,
// run exits as it does without a cache.
func TestRunDoesNotBlameKeysForSignal(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	h.put("green")
	p := h.run(colorServer, "--probation", "1h")
	p.AwaitStdout("green")
	p.Signal(syscall.SIGUSR1)
	if code, want := p.Wait(), 128+int(syscall.SIGUSR1); code != want {
		t.Errorf("exit code %d, want %d", code, want)
	}
}

// TestRunWithSignalRejectsDeletion: with --signal, a child that was started with keys that have
// since been deleted does not count as current.
func TestRunWithSignalRejectsDeletion(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 1)
	if _, err := h.client.Delete(t.Context(), "app.color"); err != nil {
		t.Fatal(err)
	}
	p := h.run(colorServer, "--signal", "WINCH")
	p.AwaitStderr("no keys match .* keeps its current values")
	h.awaitReport(protocol.ReportFailing, "no keys match")
	h.terminate(p, "blue\n")
}

// TestStartWithoutQuorum: with --stale, run and sync start from the remaining node, but its keys
// never replace newer ones.
func TestStartWithoutQuorum(t *testing.T) {
	t.Parallel()
	h := newCachingHost(t, 3)
	h.put("green")
	wait.Eventually(t, "the first node applies the change", func() bool {
		_, value, _ := clitest.Run(t, "get", "--stale", "--server", h.NATS[0], "app.color")
		return value == "green\n"
	})
	h.Nodes[1].Kill()
	h.Nodes[2].Kill()
	stale := []string{"--stale", "--wait", wait.Timeout.String()}
	dir := t.TempDir()
	newer, fresh, newerDir := filepath.Join(dir, "newer.env"), filepath.Join(dir, "fresh.env"), t.TempDir()
	clitest.WriteFile(t, newer, "COLOR=red\n")
	clitest.WriteFile(t, filepath.Join(newerDir, "color"), "red")
	clitest.WriteFile(t, filepath.Join(newerDir, ".watchcast-files"), `{"pattern":"app.>","files":["color"]}`)
	following := h.start("sync", append(stale, newer)...)
	var syncs []*clitest.Process
	for _, path := range []string{fresh, dir + "/fresh/", newerDir} {
		syncs = append(syncs, h.start("sync", append(stale, path, "--once")...))
	}
	h.once("green", stale...)
	following.AwaitStderr("may be newer")
	for _, p := range syncs {
		if code := p.Wait(); code != cli.OK {
			t.Errorf("%q: exit code %d, want 0", p.Cmd.Args, code)
		}
	}

	wait.InTime(t, "run", mirror.StartTimeout, func() (time.Duration, error) {
		began := time.Now()
		p := h.start("run", "--stale", "--cache", h.cache, "--once")
		if code := p.Wait(); code != cli.OK || !strings.HasSuffix(p.Stdout.String(), "COLOR=green\n") {
			return time.Since(began), fmt.Errorf("exit code %d and output %q; want the node's keys instead of older cached ones", code, p.Stdout)
		}
		return 0, nil
	})
	h.awaitCached("green")
	file, saved := mirror.OpenFile(h.cache, mirror.One("app.>"), wait.Logger(t))
	file.Save(mirror.One(">").State(saved.Revision()+1000, []*fanout.Event{{Op: fanout.Put, Key: "app.color", Value: []byte("red")}}), saved.Cluster)
	file.Close()
	p := h.run(colorServer, "--stale")
	p.AwaitStdout("^red\n")
	for path, want := range map[string]string{
		fresh: "# key: color\nCOLOR=green\n", dir + "/fresh/color": "green", newer: "COLOR=red\n", newerDir + "/color": "red",
	} {
		if got := clitest.ReadFile(path); got != want {
			t.Errorf("%s contains %q, want %q", path, got, want)
		}
	}

	h.Restart(1) // a state that a leader confirms wins, even with a lower revision
	p.AwaitStdout("^red\ngreen\n")
	h.awaitCached("green")
	wait.Eventually(t, "sync catches up", func() bool { return strings.Contains(clitest.ReadFile(newer), "green") })
}
