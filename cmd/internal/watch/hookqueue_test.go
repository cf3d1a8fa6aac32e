package watch

import (
	"context"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestHookGetsTheNewest: a command that cannot keep up gets the newest change of each key, in the
// order in which the keys first changed.
func TestHookGetsTheNewest(t *testing.T) {
	out, stdout := io.Pipe() // a command blocks until its output is read
	h := newHookQueue([]string{"sh", "-c", `printf "$WATCHCAST_KEY$WATCHCAST_REVISION$WATCHCAST_OP "`}, 0, stdout, connect.NewReporter("watch", io.Discard))
	h.start(t.Context())
	read := func(want string) {
		t.Helper()
		got := make([]byte, len(want))
		if _, err := io.ReadFull(out, got); err != nil || string(got) != want {
			t.Fatalf("the command printed %q, %v; want %q", got, err, want)
		}
	}
	add := func(op fanout.Op, key string, revision uint64) {
		if err := h.add(&fanout.Event{Op: op, Key: key, Revision: revision}, clusterid.At(revision, "5f0c2a91")); err != nil {
			t.Fatal(err)
		}
	}
	add(fanout.Put, "a", 1)
	read("a") // the command is running now
	add(fanout.Put, "b", 2)
	add(fanout.Put, "c", 3)
	add(fanout.Put, "b", 4)
	add(fanout.Delete, "b", 5)
	read("1put b5delete c3put ")
	h.finish()
}

// TestMissingCommandIsRejected: a command that does not exist is rejected at startup, not at the
// first change.
func TestMissingCommandIsRejected(t *testing.T) {
	var output strings.Builder
	code := Watch(t.Context(), []string{"k", "--", "./no-such-command"}, io.Discard, &output)
	if code != cli.Usage || !strings.Contains(output.String(), "./no-such-command") {
		t.Errorf("exit code %d, %q", code, output.String())
	}
}

// hookWith returns a queue that holds changes to the keys a, b, … at revisions 1, 2, …
func hookWith(t *testing.T, keys int, command string, limit time.Duration, stdout io.Writer) (*hookQueue, *clitest.Buffer) {
	t.Helper()
	stderr := &clitest.Buffer{}
	h := newHookQueue([]string{"sh", "-c", command}, limit, stdout, connect.NewReporter("watch", stderr))
	for i := range keys {
		if err := h.add(&fanout.Event{Key: string(rune('a' + i)), Op: fanout.Put, Revision: uint64(i + 1)}, clusterid.At(uint64(i+1), "5f0c2a91")); err != nil {
			t.Fatal(err)
		}
	}
	return h, stderr
}

// TestHangingCommand: the watch reports that keys are waiting for a command, and --command-timeout
// stops it so that they get their turn.
func TestHangingCommand(t *testing.T) {
	t.Parallel()
	h, stderr := hookWith(t, 2, `sleep 1000; true`, 0, io.Discard)
	h.slow = time.Millisecond
	ctx, stop := context.WithCancel(t.Context())
	h.start(ctx)
	wait.Eventually(t, "watch reports the pending key", func() bool {
		return stderr.String() == "watch: sh is still running for a, and a changed key is waiting for it; set --command-timeout to limit it\n"
	})
	stop()
	h.finish()

	h, stderr = hookWith(t, 2, `sleep 1000; true`, 200*time.Millisecond, io.Discard)
	h.slow, h.finishing = time.Hour, true
	h.start(t.Context())
	if err := h.finish(); err == nil || err.Error() != "sh has not succeeded for a, b" {
		t.Errorf("finish = %v, want an error that names both keys", err)
	}
	want := "watch: sh failed for a at revision 1: terminated after 200ms, the --command-timeout\n" +
		"watch: sh failed for b at revision 2: terminated after 200ms, the --command-timeout\n"
	if stderr.String() != want {
		t.Errorf("stderr %q; want %q", stderr, want)
	}
}

// TestStopReportsPendingChanges: a stopped watch reports the changes that its command has not
// processed, and how to resume. A command that exits with code 0 on SIGTERM may also have skipped
// its work.
func TestStopReportsPendingChanges(t *testing.T) {
	t.Parallel()
	for _, command := range []string{`echo; exec sleep 1000`, `exec 2>/dev/null; trap "exit 0" TERM; echo; while :; do sleep 0.1; done`} {
		out, stdout := io.Pipe()
		h, stderr := hookWith(t, 5, command, 0, stdout)
		ctx, stop := context.WithCancel(t.Context())
		h.start(ctx)
		if _, err := out.Read(make([]byte, 1)); err != nil { // the command is running now
			t.Fatal(err)
		}
		stop()
		h.finish()
		if want := "watch: stopped before sh was done with a, b, c and 2 more; --from 0-5f0c2a91 resumes there\n"; stderr.String() != want {
			t.Errorf("%s: stderr %q; want %q", command, stderr, want)
		}
	}
}

// TestResumeHintPassesNoLostChange: the hint stays at the watch's position, although only a later
// change is queued.
func TestResumeHintPassesNoLostChange(t *testing.T) {
	t.Parallel()
	for want, reached := range map[string]clusterid.Position{
		"5-a": clusterid.At(5, "a"), "7-a": clusterid.At(7, "a"), "8-a": clusterid.At(12, "a"), "6": clusterid.At(5, ""),
	} {
		h, stderr := hookWith(t, 0, "true", 0, io.Discard)
		h.put(&fanout.Event{Key: "k", Revision: 9}, clusterid.At(5, reached.Cluster))
		h.advance(reached)
		if h.reportDropped(nil); !strings.Contains(stderr.String(), "--from "+want+" resumes") {
			t.Errorf("at position %s, stderr = %q; want --from %s", reached, stderr, want)
		}
	}
}

// TestNestedWatchHidesOuterChange: a command does not inherit the change for which the watch itself
// was run.
func TestNestedWatchHidesOuterChange(t *testing.T) {
	t.Setenv("WATCHCAST_VALUE", "of the outer watch")
	h := newHookQueue([]string{"env"}, 0, io.Discard, connect.NewReporter("watch", io.Discard))
	for _, line := range h.commandFor(&fanout.Event{Key: "k", Value: []byte("a\x00b")}).Env {
		if strings.HasPrefix(line, "WATCHCAST_VALUE=") {
			t.Errorf("the environment contains %s, although the value cannot be passed in a variable", line)
		}
	}
}

// TestFailedCommandIsRetried: a key whose command fails does not hold up others, and is retried
// without a further change.
func TestFailedCommandIsRetried(t *testing.T) {
	t.Parallel()
	n, fixed := clitest.StartNode(t), filepath.Join(t.TempDir(), "fixed")
	clitest.Put(t, n, "app.a", "1")
	c := clitest.Start(t, Watch, n.NATSURL(), "app.>", "--", "sh", "-c", `[ $WATCHCAST_KEY = app.b -o -e "$0" ] && cat`, fixed)
	c.AwaitStderr("sh failed for app.a")
	clitest.Put(t, n, "app.a", "2")
	clitest.Put(t, n, "app.b", "3")
	c.Await("the other key is processed", func() bool { return c.Stdout.String() == "3" })
	clitest.WriteFile(t, fixed, "")
	c.AwaitStderr("sh succeeded for app.a")
	c.Stop()
	if got := c.Stdout.String(); got != "32" {
		t.Errorf("the command printed %q, want 32: the newest value of each key, once", got)
	}
}

func TestFailedCommandShowsInTheExitCode(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "k", "v")
	counted := clitest.Start(t, Watch, n.NATSURL(), "k", "--count", "1", "--", "false")
	stopped := clitest.Start(t, Watch, n.NATSURL(), "k", "--", "false")
	stopped.AwaitStderr("false failed for k")
	stopped.Cancel()
	for _, c := range []*clitest.Command{counted, stopped} {
		if code := c.Wait(); code != cli.Failed || !strings.Contains(c.Stderr.String(), "false has not succeeded for k") {
			t.Errorf("exit code %d: %s", code, c.Stderr)
		}
	}
	stopped.AwaitStderr("stopped before false was done with k; --from")
}

// TestRetriesWaitForNewChanges: keys whose command keeps timing out delay another key by one run at
// most.
func TestRetriesWaitForNewChanges(t *testing.T) {
	t.Parallel()
	h := newHookQueue([]string{"false"}, 0, io.Discard, connect.NewReporter("watch", io.Discard))
	for i, key := range []string{"a", "b"} {
		h.record(&fanout.Event{Key: key, Revision: uint64(i + 1)}, io.EOF)
	}
	h.requeueFailed()
	first, _ := h.next()
	h.put(&fanout.Event{Key: "new", Revision: 3}, clusterid.Position{})
	order := first.Key
	for e, _ := h.next(); e != nil; e, _ = h.next() {
		order += " " + e.Key
	}
	if order != "a new b" {
		t.Errorf("the command runs for %s, want a new b", order)
	}
}
