//go:build unix

package rollout

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/filesync"
	"github.com/watchcast/watchcast/cmd/internal/run"
	"github.com/watchcast/watchcast/cmd/internal/watch"
	"github.com/watchcast/watchcast/e2e/reportcases"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

type command = func(context.Context, []string, io.Writer, io.Writer) int

func withoutInput(c clitest.ReadingCommand) command {
	return func(ctx context.Context, args []string, stdout, stderr io.Writer) int {
		return c(ctx, args, nil, stdout, stderr)
	}
}

// startConsumer starts a command that reports under the name web.
func startConsumer(t *testing.T, n *node.Node, c command, args ...string) *clitest.Command {
	return clitest.Start(t, c, n.NATSURL(), append([]string{"--report", prefix, "--report-name", "web"}, args...)...)
}

func wantFile(t *testing.T, path, want string) {
	t.Helper()
	if got := clitest.ReadFile(path); got != want {
		t.Fatalf("the consumer is reported as current, but %s contains %q, want %q", filepath.Base(path), got, want)
	}
}

// gate is a shell command that blocks while the gate is closed.
type gate struct {
	t    *testing.T
	path string
}

func newGate(t *testing.T) gate { return gate{t, clitest.TempFile(t, "gate", "open")} }
func (g gate) set(state string) { clitest.WriteFile(g.t, g.path, state) }
func (g gate) String() string {
	return fmt.Sprintf("until grep -q open '%s'; do echo waiting >&2; sleep 0.05; done", g.path)
}

// TestSyncReports: sync is current only once the change has taken effect.
func TestSyncReports(t *testing.T) {
	t.Parallel()
	n, dir, g := clitest.StartNode(t), t.TempDir(), newGate(t)
	loaded := filepath.Join(t.TempDir(), "loaded")
	clitest.Put(t, n, "cfg.a", "1")
	c := startConsumer(t, n, filesync.Sync, "cfg.>", dir, "--settle", "0s", "--check", "! grep typo {}/a",
		"--", "sh", "-c", fmt.Sprintf("%v; ! grep -q crash '%s/a' && cp '%[2]s/a' '%s'", g, dir, loaded))
	wantRollout(t, n, "--wait 1h", cli.OK)
	wantFile(t, loaded, "1")

	g.set("closed")
	clitest.Put(t, n, "cfg.a", "2")
	c.AwaitStderr("waiting")
	wantRollout(t, n, "--wait 2s", cli.Behind)
	g.set("open")
	wantRollout(t, n, "--wait 1h", cli.OK)
	wantFile(t, loaded, "2")

	clitest.Put(t, n, "cfg.a", "a typo")
	wantRollout(t, n, "--wait 1h", cli.Failing, "web  failing", "rejected: the check failed: exit status 1: a typo\n")
	clitest.Put(t, n, "cfg.a", "2") // alters no file
	wantRollout(t, n, "--wait 1h", cli.OK)
	clitest.Put(t, n, "cfg.a", "crash")
	wantRollout(t, n, "--wait 1h", cli.Failing, "rejected: sh failed: exit status 1")
	clitest.Put(t, n, "cfg.a", "3")
	wantRollout(t, n, "--wait 1h", cli.OK)
	clitest.Delete(t, n, "cfg.a")
	wantRollout(t, n, "--wait 1h", cli.Failing, "rejected: sh failed")
	c.Stop()
	wantRollout(t, n, "", cli.NotFound)
}

// gatedConsumers start consumers of cfg.> that hang on a change while the gate is closed.
var gatedConsumers = map[string]func(*testing.T, *node.Node, gate){
	"sync": func(t *testing.T, n *node.Node, g gate) {
		startConsumer(t, n, filesync.Sync, "cfg.>", t.TempDir(), "--", "sh", "-c", g.String())
	},
	"run": func(t *testing.T, n *node.Node, g gate) {
		startConsumer(t, n, withoutInput(run.Run), "cfg.>", "--kill-after", "1h", "--", "sh", "-c",
			fmt.Sprintf(`trap "%v; exit" TERM; while :; do sleep 0.05; done`, g))
	},
	"watch": func(t *testing.T, n *node.Node, g gate) {
		startConsumer(t, n, watch.Watch, "cfg.>", "--", "sh", "-c", g.String())
	},
	"mirror": func(t *testing.T, n *node.Node, g gate) {
		m, err := nats.OpenMirror(t.Context(), dial(t, n.NATSURL()), "cfg.>", func(*fanout.State) error {
			return proctest.Run(exec.CommandContext(t.Context(), "sh", "-c", g.String()))
		}, nats.MirrorOptions{Report: nats.ReportOptions{Prefix: prefix}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(m.Close)
	},
}

// testBusyConsumers makes each consumer hang on a put of key. undo then brings back the keys of its
// last report.
func testBusyConsumers(t *testing.T, key string, undo func(t *testing.T, n *node.Node, restore func(*node.Node))) {
	for name, start := range gatedConsumers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, g := clitest.StartNode(t), newGate(t)
			clitest.Put(t, n, "cfg.a", "1")
			start(t, n, g)
			reports, err := dial(t, n.NATSURL()).Mirror(t.Context(), prefix+".>")
			if err != nil {
				t.Fatal(err)
			}
			defer reports.Close()
			wantRollout(t, n, "--wait 1h", cli.OK)
			restore := reportcases.Backup(t, n)
			g.set("closed")
			defer g.set("open")
			clitest.Put(t, n, key, "2")
			wait.Eventually(t, "the report is withdrawn", func() bool {
				for e := range reports.State().All() {
					return bytes.Contains(e.Value, []byte("0-ffffffff"))
				}
				return false
			})
			undo(t, n, restore)
			wantRollout(t, n, "", cli.Behind, "has revision")
			g.set("open")
			wantRollout(t, n, "--wait 1h", cli.OK)
		})
	}
}

func TestBusyConsumerIsBehindAfterItsNewKeyIsDeleted(t *testing.T) {
	t.Parallel()
	testBusyConsumers(t, "cfg.b", func(t *testing.T, n *node.Node, _ func(*node.Node)) { clitest.Delete(t, n, "cfg.b") })
}

func TestBusyConsumerIsBehindAfterARestore(t *testing.T) {
	t.Parallel()
	testBusyConsumers(t, "cfg.a", func(_ *testing.T, n *node.Node, restore func(*node.Node)) { restore(n) })
}

// TestRunReports: run is current only once the change has taken effect.
func TestRunReports(t *testing.T) {
	t.Parallel()
	n, g := clitest.StartNode(t), newGate(t)
	loaded := filepath.Join(t.TempDir(), "loaded")
	clitest.Put(t, n, "cfg.a", "1")
	c := startConsumer(t, n, withoutInput(run.Run), "cfg.>", "--settle", "0s", "--probation", "1s", "--kill-after", "1h", "--", "sh", "-c",
		fmt.Sprintf(`[ $A = crash ] && exit 9; trap "%v; exit" TERM; printf $A > '%s'; while :; do sleep 0.05; done`, g, loaded))
	awaitValue := func(value string) {
		wait.Eventually(t, "the program has "+value, func() bool { return clitest.ReadFile(loaded) == value })
	}
	awaitValue("1")
	wantRollout(t, n, "--wait 1h", cli.OK)

	g.set("closed") // the old program takes its time to exit
	clitest.Put(t, n, "cfg.a", "2")
	c.AwaitStderr("waiting")
	wantRollout(t, n, "--wait 2s", cli.Behind)
	g.set("open")
	awaitValue("2")
	wantRollout(t, n, "--wait 1h", cli.OK)

	clitest.Put(t, n, "cfg.a", "\x00")
	wantRollout(t, n, "--wait 1h", cli.Failing, "contains a NUL byte")
	clitest.Put(t, n, "cfg.a", "2") // needs no restart
	wantRollout(t, n, "--wait 1h", cli.OK)
	clitest.Put(t, n, "cfg.a", "crash")
	if code := c.Wait(); code != 9 {
		t.Errorf("exit code %d, want 9", code)
	}
	wantRollout(t, n, "", cli.Failing, "rejected: sh exited with code 9")
}

// The program takes its time to start, and to find out that it cannot.
func TestRunReportsItsCheck(t *testing.T) {
	t.Parallel()
	n, g, up := clitest.StartNode(t), newGate(t), filepath.Join(t.TempDir(), "up")
	clitest.Put(t, n, "cfg.a", "1")
	c := startConsumer(t, n, withoutInput(run.Run), "cfg.>", "--settle", "0s", "--probation", "1s",
		"--check", fmt.Sprintf(`grep -qx "$A" '%s' || { echo "no $A"; false; }`, up), "--check-interval", "50ms", "--check-timeout", "1m",
		"--", "sh", "-c", fmt.Sprintf(`%v; [ $A = crash ] && exit 9; printf $A > '%s'; exec sleep 3600`, g, up))
	wantRollout(t, n, "--wait 1h", cli.OK)
	wantFile(t, up, "1")
	o := observe(t, n)
	start := func(value string) {
		t.Helper()
		g.set("closed")
		clitest.Put(t, n, "cfg.a", value)
		wait.Eventually(t, "the failed check is reported", func() bool {
			s, _ := o.summarize(0)
			return len(s.Consumers) == 1 && s.Consumers[0].Detail == "is starting: the check failed: exit status 1: no "+value
		})
		wantRollout(t, n, "", cli.Behind)
		g.set("open")
	}
	start("2")
	wantRollout(t, n, "--wait 1h", cli.OK)
	wantFile(t, up, "2")

	clitest.WriteFile(t, up, "down")
	o.await(0, "failing")
	clitest.WriteFile(t, up, "2")
	o.await(0, "current")

	start("crash")
	wantRollout(t, n, "--wait 1h", cli.Failing, "sh exited with code 9")
	c.Wait()
}

func TestRunChecksAfterItsSignal(t *testing.T) {
	t.Parallel()
	n, loaded := clitest.StartNode(t), clitest.TempFile(t, "loaded", "1")
	clitest.Put(t, n, "cfg.a", "1")
	c := startConsumer(t, n, withoutInput(run.Run), "cfg.>", "--signal", "CONT",
		"--check", fmt.Sprintf(`grep -qx "$A" '%s'`, loaded), "--check-interval", "50ms", "--check-timeout", "1m", "--", "sleep", "3600")
	wantRollout(t, n, "--wait 1h", cli.OK)
	clitest.Put(t, n, "cfg.a", "2")
	c.AwaitStderr("waiting for the check to pass")
	wantRollout(t, n, "", cli.Behind)
	clitest.WriteFile(t, loaded, "2")
	wantRollout(t, n, "--wait 1h", cli.OK)
}

// A command that is stopped while it is disconnected leaves its report behind, as one that is
// killed does.
func TestRestartReplacesItsOwnReport(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		command command
		args    []string
	}{
		"sync":  {filesync.Sync, []string{"cfg.>", t.TempDir()}},
		"run":   {withoutInput(run.Run), []string{"cfg.>", "--", "sleep", "3600"}},
		"watch": {watch.Watch, []string{"cfg.>", "--", "true"}},
		"hold":  {withoutInput(run.Hold), []string{"svc.web", "here", "--check", "true", "--check-timeout", "1m"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			clitest.Put(t, n, "cfg.a", "1")
			link := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
			killed := clitest.Start(t, c.command, link.URL(), append([]string{"--report", prefix, "--report-name", "web"}, c.args...)...)
			o := observe(t, n)
			o.await(0, "current")
			link.Refuse()
			killed.Cancel()
			killed.Wait()
			before := o.await(0, "current").Consumers[0]

			startConsumer(t, n, c.command, c.args...)
			wait.Eventually(t, "the new process reports", func() bool {
				s, _ := o.summarize(2)
				if len(s.Consumers) > 1 {
					t.Fatalf("one consumer is counted twice: %+v", s.Consumers)
				}
				return len(s.Consumers) == 1 && s.Consumers[0].consumer.revision > before.consumer.revision
			})
		})
	}
}

func TestEqualCommandsAreCountedOneByOne(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "cfg.a", "1")
	var workers []*clitest.Command
	for range 3 {
		workers = append(workers, startConsumer(t, n, withoutInput(run.Run), "cfg.>", "--", "sleep", "3600"))
	}
	o := observe(t, n)
	o.await(0, "current current current")
	for i, c := range workers {
		c.Cancel()
		c.Wait()
		o.await(0, strings.TrimSpace(strings.Repeat("current ", 2-i)))
	}
}

// A supervisor restarts the program under the same name, and an orchestrator under new ones.
func TestRolloutDoesNotWaitForACrashLoop(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"web", "web", "web"}, {"pod1", "pod2", "pod3"}} {
		t.Run(names[0], func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			start := func(name string) *clitest.Command {
				return clitest.Start(t, withoutInput(run.Run), n.NATSURL(), "cfg.>", "--report", prefix, "--report-name", name,
					"--", "sh", "-c", `[ $A = crash ] && exit 9; exec sleep 3600`)
			}
			clitest.Put(t, n, "cfg.a", "crash")
			start(names[0]).Wait()
			start(names[1]).Wait()
			clitest.Put(t, n, "cfg.a", "1")
			wantRollout(t, n, "", cli.Behind, "0 of 1 are current\n"+names[1]+"  gone  failed at revision")
			start(names[2])
			wantRollout(t, n, "--wait 1h --expect 1", cli.OK, "1 of 1 is current")
		})
	}
}

func TestNewConsumerReplacesALostOne(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "cfg.a", "1")
	start := func(name string) {
		clitest.Start(t, filesync.Sync, n.NATSURL(), "cfg.>", t.TempDir(), "--report", prefix, "--report-name", name)
	}
	start("early")
	wantRollout(t, n, "--wait 1h", cli.OK)
	reportcases.Report(t, n, "lost", "cfg.>")
	clitest.Put(t, n, "cfg.a", "2")
	o := observe(t, n)
	o.await(1, "behind current")
	reportcases.Expire(t, n, "lost")
	o.await(1, "gone current")
	start("late")
	o.await(1, "current current")
}

func TestSyncIsNotCurrentUntilItHasRepairedAFile(t *testing.T) {
	t.Parallel()
	n, dir, g := clitest.StartNode(t), t.TempDir(), newGate(t)
	clitest.Put(t, n, "cfg.a", "1")
	startConsumer(t, n, filesync.Sync, "cfg.>", dir, "--", "sh", "-c", g.String())
	o := observe(t, n)
	o.await(0, "current")
	g.set("closed")
	clitest.WriteFile(t, filepath.Join(dir, "a"), "2")
	o.await(0, "behind")
	g.set("open")
	o.await(0, "current")
	wantFile(t, filepath.Join(dir, "a"), "1")
}

// TestWatchReports: watch is current only once the change has taken effect.
func TestWatchReports(t *testing.T) {
	t.Parallel()
	n, dir, g := clitest.StartNode(t), t.TempDir(), newGate(t)
	c := startConsumer(t, n, watch.Watch, "cfg.>", "cfg.a", "more.*", "--", "sh", "-c",
		fmt.Sprintf(`%v; [ "$WATCHCAST_VALUE" != bad ] && cat > '%s'/$WATCHCAST_KEY`, g, dir))
	wantRollout(t, n, "--wait 1h", cli.OK) // without keys

	g.set("closed")
	clitest.Put(t, n, "cfg.a", "1")
	c.AwaitStderr("waiting")
	wantRollout(t, n, "--wait 2s", cli.Behind)
	clitest.Put(t, n, "more.a", "2")
	g.set("open")
	wantRollout(t, n, "--wait 1h", cli.OK)
	wantFile(t, filepath.Join(dir, "cfg.a"), "1")
	wantFile(t, filepath.Join(dir, "more.a"), "2")

	clitest.Put(t, n, "cfg.a", "bad")
	clitest.Put(t, n, "cfg.b", "3") // a success for another key does not repair cfg.a
	wantRollout(t, n, "--wait 1h", cli.Failing, "rejected: sh failed for cfg.a: exit status 1")
	clitest.Delete(t, n, "cfg.a")
	wantRollout(t, n, "--wait 1h", cli.OK)
}

func TestHoldReportsItsHealth(t *testing.T) {
	t.Parallel()
	n, health := clitest.StartNode(t), clitest.TempFile(t, "health", "no database")
	c := startConsumer(t, n, withoutInput(run.Hold), "svc.web", "here", "--check", fmt.Sprintf("! grep no '%s'", health),
		"--check-interval", "50ms", "--check-timeout", "1m")
	o := observe(t, n)
	if s := o.await(0, "failing"); s.rejected {
		t.Error("a service that is still starting counts as a rejection")
	}
	wantRollout(t, n, "", cli.Failing, "web  failing  unhealthy: exit status 1: no database")
	clitest.WriteFile(t, health, "")
	wantRollout(t, n, "--wait 1h", cli.OK)
	clitest.WriteFile(t, health, "no disk")
	o.await(0, "failing")
	wantRollout(t, n, "", cli.Failing, "no disk")
	c.Stop()
	wantRollout(t, n, "", cli.NotFound)
}

func TestReportFlagErrors(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for _, c := range []struct {
		command    command
		args, want string
	}{
		{filesync.Sync, "> " + t.TempDir(), "matches the reports"},
		{filesync.Sync, "cfg.> --once " + t.TempDir(), "omit --once"},
		{withoutInput(run.Run), "status.> -- true", "matches the reports"},
		{withoutInput(run.Run), "cfg.> --check localhost:80 -- true", "put http:// or tcp://"},
		{withoutInput(run.Hold), "svc.web here", "also pass --check"},
		{watch.Watch, "cfg.> *.web.> -- true", "matches the reports"},
		{watch.Watch, "cfg.>", "put one after --"},
		{watch.Watch, "cfg.> --new -- true", "omit --new"},
	} {
		started := startConsumer(t, n, c.command, clitest.Fields(c.args)...)
		if code := started.Wait(); code != cli.Usage || !strings.Contains(started.Stderr.String(), c.want) {
			t.Errorf("%s: exit code %d: %s", c.args, code, started.Stderr)
		}
	}
	c := clitest.Start(t, withoutInput(run.Run), n.NATSURL(), "cfg.>", "--check", "true", "--", "true")
	if code := c.Wait(); code != cli.Usage || !strings.Contains(c.Stderr.String(), "also pass --report") {
		t.Errorf("--check without --report: exit code %d: %s", code, c.Stderr)
	}
}

func TestReportsWithKeyRights(t *testing.T) {
	t.Parallel()
	users := clitest.TempFile(t, "users.conf", `authorization { users = [
		{user: host, password: p, keys: {read: [cfg], write: [status.web]}}
		{user: mute, password: p, keys: {read: [cfg]}}
		{user: operator, password: p, keys: {read: [cfg, status.web]}}
		{user: outsider, password: p, keys: {read: [status.web]}}
	] }`)
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
	as := func(user string, c command, args ...string) *clitest.Command {
		return clitest.Start(t, c, strings.Replace(n.NATSURL(), "//", "//"+user+":p@", 1), args...)
	}
	want := func(c *clitest.Command, code int, text string) {
		t.Helper()
		if got, output := c.Wait(), c.Stdout.String()+c.Stderr.String(); got != code || !strings.Contains(output, text) {
			t.Errorf("exit code %d, want %d and %q:\n%s", got, code, text, output)
		}
	}
	dir := t.TempDir()
	as("host", filesync.Sync, "cfg.>", t.TempDir(), "--report", prefix)
	mute := as("mute", filesync.Sync, "cfg.>", dir, "--report", prefix)
	mute.AwaitStderr("cannot write the report")
	clitest.Put(t, n, "cfg.a", "1")
	mute.Await("the command works without a report", func() bool { return clitest.ReadFile(filepath.Join(dir, "a")) == "1" })
	want(as("operator", Rollout, prefix, "--wait", "1h"), cli.OK, "1 of 1 is current")
	want(as("operator", Rollout, prefix, "--wait", "4s", "--expect", "2"), cli.Behind, "no report from 1")
	want(as("outsider", Rollout, prefix), cli.Behind, "unknown  cannot read cfg.>")
	outsider := as("outsider", Rollout, prefix, "--wait", "1h")
	const line = `watchcast rollout: cannot read cfg.>: permission denied; add "cfg" to the prefixes that this user may read` + "\n"
	if code, output := outsider.Wait(), outsider.Stdout.String()+outsider.Stderr.String(); code != cli.Failed || output != line {
		t.Errorf("--wait without the right to read the keys: exit code %d, output %q; want %d and %q", code, output, cli.Failed, line)
	}
	want(as("mute", Rollout, prefix), cli.Failed, "cannot read status.web.>")
	if log := mute.Stderr.String(); strings.Count(log, prefix) > 2 || strings.Count(log, "cannot write the report") != 1 {
		t.Errorf("want one warning:\n%s", log)
	}
}
