package watch

import (
	"io"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestEveryLoopAdvances: a loop over --every --count 1 gets the current values, and then one whole
// revision per run, including overwritten values.
func TestEveryLoopAdvances(t *testing.T) {
	t.Parallel()
	for _, pattern := range []string{"job.>", "job.*"} {
		n := clitest.StartNode(t)
		s := &script{t: t, node: n, args: pattern + " --every"}
		putBatch(t, n, "job.b")
		putBatch(t, n, "job.a")
		s.expect(1, "job.a job.b")
		putBatch(t, n, "job.c")
		putBatch(t, n, "job.c", "job.a", "other")
		putBatch(t, n, "job.c")
		s.expect(1, "job.c")
		s.expect(1, "job.a job.c")
		s.expect(1, "job.c")
		s.expect(1, "job.x job.y", "job.x", "job.y", "other")
		s.expect(1, "job.z", "job.z")

		s.position = "0"
		s.expect(1, "job.b")
		s.args, s.position = s.args+" --new", ""
		s.expect(1, "job.new", "job.new")
		if want := currentPosition(t, n); s.position != want {
			t.Errorf("position with --new = %s, want %s", s.position, want)
		}
	}
}

// TestEveryResumesWithinTheFirstBatch: a replay from 0 prints only positions that --from accepts.
func TestEveryResumesWithinTheFirstBatch(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	putBatch(t, n, "job.a", "job.b")
	_, positions := changesOf(t, clitest.Start(t, Watch, n.NATSURL(), "job.>", "--every", "--json", "--from", "0", "--count", "2"))
	s := &script{t: t, node: n, args: "job.> --every", position: positions[0]}
	s.expect(2, "job.a job.b")
}

// TestEveryExitsAfterLoss: instead of skipping changes, the watch exits with the reason and the
// remedy.
func TestEveryExitsAfterLoss(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.Ring.Slots = 16 })
	expectExit := func(s *clitest.Command, reason string) {
		t.Helper()
		code, stderr := s.Wait(), s.Stderr.String()
		if code != cli.Failed || s.Stdout.String() != "" || !strings.Contains(stderr, reason) || !strings.Contains(stderr, "start again without --from") {
			t.Errorf("exit code %d, stdout %q, stderr %q; want 1, no change, %q and the remedy", code, s.Stdout.String(), stderr, reason)
		}
	}
	old := currentPosition(t, n)
	for range 40 {
		putBatch(t, n, "a")
	}
	for from, reason := range map[string]string{
		old: "ring", "9999": "ahead", "0-" + n.ClusterID()[:8]: "or pass --from 0 ",
		"1-00000000": "another cluster", "40-00000000": "another cluster", "9999-00000000": "another cluster",
	} {
		expectExit(clitest.Start(t, Watch, n.NATSURL(), "a", "--every", "--from", from), reason)
	}
	s := clitest.Start(t, Watch, n.NATSURL(), "a", "--every", "--new")
	s.AwaitStderr("changes follow")
	restoreOwnBackup(t, n)
	expectExit(s, "restored")
}

// TestEveryExplainsIncompleteValues: the list ends like this once the node has dropped it for a
// reader that paused.
func TestEveryExplainsIncompleteValues(t *testing.T) {
	t.Parallel()
	values := func(yield func(nats.Change, error) bool) {
		yield(nats.Change{}, &nats.Error{Code: nats.CodeUnavailable})
	}
	if err := new(watchSet).forwardValues(t.Context(), values, clusterid.Position{}); err != errValuesIncomplete {
		t.Errorf("the watch ends with %v, want %v", err, errValuesIncomplete)
	}
}

func TestEveryRejectsWhatItWouldIgnore(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	putBatch(t, n, "a")
	for _, args := range []string{"b", "-- true", "--max-keys 5", "--command-timeout=1s", "--report status", "--report-name x"} {
		var stderr clitest.Buffer
		code := Watch(t.Context(), strings.Fields("--every --count 1 -s "+n.NATSURL()+" a "+args), io.Discard, &stderr)
		if text := stderr.String(); code != cli.Usage || strings.Count(text, "\n") != 1 || !strings.Contains(text, "--every") {
			t.Errorf("%s: exit code %d, stderr %q; want 2 and one line about --every", args, code, text)
		}
	}
}

func TestEveryPrintsPreviousValues(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for _, value := range []string{"\xff", "", "b"} {
		if _, err := n.Put(t.Context(), "k", []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	for flag, want := range map[string][]string{
		"--json":    {`"value_base64":"/w==","revision"`, `"value":"","prev_base64":"/w=="`, `"value":"b","prev_value":""`},
		"--verbose": {"\n", "  (was ", "b  (was "},
	} {
		c := clitest.Start(t, Watch, n.NATSURL(), "k", "--every", "--prev", "--from", "0", "--count", "3", flag)
		if code := c.Wait(); code != cli.OK {
			t.Fatalf("exit code %d: %s", code, c.Stderr.String())
		}
		lines := strings.SplitAfter(c.Stdout.String(), "\n")
		for i := range want {
			if !strings.Contains(lines[i], want[i]) {
				t.Errorf("line %d is %q, want %q in it", i+1, lines[i], want[i])
			}
		}
	}
	if code := Watch(t.Context(), []string{"k", "--prev"}, io.Discard, io.Discard); code != cli.Usage {
		t.Errorf("--prev without --every exits with %d, want a usage error", code)
	}
}

// TestStartWaitsInAnOutage: these flags need a reply before the watch can start.
func TestStartWaitsInAnOutage(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	var all []*clitest.Command
	for _, flags := range []string{"--every", "--every --new", "--new"} {
		all = append(all, clitest.Start(t, Watch, broker.ClientURL(), strings.Fields("job.> "+flags)...))
	}
	for _, s := range all {
		s.AwaitStderr("waiting for a node")
	}
	all[2].Stop()
	n := nodetest.Start(t, func(c *node.Config) { c.NATS, c.NATSURL = "", broker.ClientURL() })
	for _, s := range all[:2] {
		s.AwaitStderr("changes follow")
	}
	putBatch(t, n, "job.a")
	for _, s := range all[:2] {
		s.Await("the change", func() bool { return strings.Contains(s.Stdout.String(), "job.a") })
	}
}
