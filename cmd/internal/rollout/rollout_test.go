package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/e2e/reportcases"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

func TestMain(m *testing.M) {
	longtest.SetParallel(8)
	os.Exit(m.Run())
}

const prefix = reportcases.Prefix

// wantRollout runs the command, checks its exit code, and checks that its output contains each
// text.
func wantRollout(t *testing.T, n *node.Node, flags string, code int, texts ...string) (stdout string) {
	t.Helper()
	c := clitest.Start(t, Rollout, n.NATSURL(), append(strings.Fields(flags), prefix)...)
	got, output := c.Wait(), c.Stdout.String()+c.Stderr.String()
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
		t.Fatalf("rollout %s: exit code %d, want %d and %q:\n%s", flags, got, code, texts, output)
	}
	return c.Stdout.String()
}

func dial(t *testing.T, url string) *nats.Client {
	t.Helper()
	client, err := nats.Dial(wait.Bounded(t), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// observer is the fleet of a rollout that is waiting, for tests that must act at a known point of
// the wait.
type observer struct {
	*fleet
	t *testing.T
}

func observe(t *testing.T, n *node.Node) observer {
	f, stop := follow(context.Background(), dial(t, n.NATSURL()), connect.NewReporter("rollout", t.Output()), prefix)
	t.Cleanup(stop)
	return observer{f, t}
}

// await waits for the statuses of all consumers, separated by spaces.
func (o observer) await(expect int, statuses string) (s summary) {
	o.t.Helper()
	wait.Eventually(o.t, "the consumers are: "+statuses, func() bool {
		err := o.confirm(o.t.Context(), expect)
		s, _ = o.summarize(expect)
		s.arrange(prefix)
		var got []string
		for _, v := range s.Consumers {
			got = append(got, string(v.Status))
		}
		return err == nil && s.loaded && strings.Join(got, " ") == statuses
	})
	return s
}

// TestVerdicts runs the cases that TestRolloutViewAgreesWithTheCommand runs in the web UI.
func TestVerdicts(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	want := reportcases.Load(t, n)
	var got struct{ Consumers []reportcases.Verdict }
	if err := json.Unmarshal([]byte(wantRollout(t, n, "--json", cli.Failing)), &got); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(got.Consumers, want) {
		t.Errorf("got\n%q\nwant\n%q", got.Consumers, want)
	}
	text := wantRollout(t, n, "", cli.Failing, fmt.Sprintf("5 of %d are current\n", len(want)), "failing    "+want[0].Detail+"\n")
	if lines := strings.Count(text, "\n"); lines != 1+len(want)-5 || strings.ContainsAny(text, "\x1b\u009b\u202e") {
		t.Errorf("want one line of plain text for each consumer that is not current, got %d:\n%q", lines, text)
	}
}

// TestProbationExtendsTheWait: by the longest time that the consumer has announced, and only while it
// is on probation.
func TestProbationExtendsTheWait(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	announce := func(left time.Duration) {
		r := protocol.Report{State: protocol.ReportPending, Reason: "on probation for " + left.String(), ProbationMillis: left.Milliseconds()}
		reportcases.Put(t, n, prefix+".a", string(r.Encode()))
	}
	announce(time.Hour)
	wantRollout(t, n, "", cli.Behind, "is starting: on probation")
	c := clitest.Start(t, Rollout, n.NATSURL(), "--wait", "1ms", prefix)
	c.Await("the wait is extended", func() bool { return strings.Contains(c.Stderr.String(), "waiting up to 1h0m0s longer") })
	reportcases.Report(t, n, "a", "cfg.>")
	if code := c.Wait(); code != cli.OK {
		t.Errorf("exit code %d, want 0:\n%s", code, c.Stdout)
	}

	announce(time.Hour)
	o := observe(t, n)
	o.await(0, "behind")
	announce(time.Millisecond)
	wait.Eventually(t, "the countdown has arrived", func() bool { return strings.HasSuffix(o.await(0, "behind").Consumers[0].Detail, "1ms") })
	if s := o.await(0, "behind"); s.probation != time.Hour {
		t.Errorf("the wait is extended by %v, want 1h", s.probation)
	}
	wantRollout(t, n, "--wait 1ms", cli.Behind)
	reportcases.Expire(t, n, "a")
	if s := o.await(0, "gone"); s.probation != 0 {
		t.Errorf("a lost consumer extends the wait by %v", s.probation)
	}
}

func TestNoReportsIsNoSuccess(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	wantRollout(t, n, "", cli.NotFound, "there are no reports under status.web")
	wantRollout(t, n, "--wait 100ms --json", cli.NotFound, `"consumers":[]`)
	reportcases.Report(t, n, "a", "cfg.>")
	wantRollout(t, n, "", cli.OK, "1 of 1 is current\n")
	wantRollout(t, n, "--wait 100ms --expect 3", cli.Behind, "1 of 3 is current\nno report from 2 of the 3 expected\n")
}

func TestInterruptedWaitIsNoSuccess(t *testing.T) {
	t.Parallel()
	c := clitest.Start(t, Rollout, clitest.StartNode(t).NATSURL(), prefix, "--wait", "1h", "--verbose")
	c.AwaitStderr("connected")
	c.Cancel()
	if c.Wait() != cli.Failed {
		t.Error("want exit code 1")
	}
}

func TestUsageErrors(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"status.>": "not a valid report prefix", "status.": "not a valid report prefix",
		"a --wait=-1s": "--wait is", "a --expect=-1": "--expect is", "a --timeout=0s": "--timeout is",
	} {
		c := clitest.Start(t, Rollout, clitest.StartNode(t).NATSURL(), strings.Fields(args)...)
		if code := c.Wait(); code != cli.Usage || !strings.Contains(c.Stderr.String(), want) {
			t.Errorf("%s: exit code %d: %s", args, code, c.Stderr)
		}
	}
}

// A report that never changes is what a frozen or partitioned consumer leaves.
func TestFrozenConsumerIsNeverCurrent(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*testing.T, *node.Node){
		"put":             func(t *testing.T, n *node.Node) { clitest.Put(t, n, "cfg.a", "2") },
		"deletion":        func(t *testing.T, n *node.Node) { clitest.Delete(t, n, "cfg.a") },
		"all are deleted": func(t *testing.T, n *node.Node) { clitest.Delete(t, n, "cfg.a"); clitest.Delete(t, n, "cfg.b") },
	} {
		t.Run(name, func(t *testing.T) {
			n := clitest.StartNode(t)
			clitest.Put(t, n, "cfg.a", "1")
			clitest.Put(t, n, "cfg.b", "1")
			reportcases.Report(t, n, "frozen", "cfg.>")
			change(t, n)
			reportcases.Report(t, n, "live", "cfg.>")
			wantRollout(t, n, "--wait 100ms", cli.Behind, "1 of 2 is current\nfrozen  behind")
		})
	}
}

func TestExpiryOfAFrozenConsumerIsNoSuccess(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	reportcases.Report(t, n, "frozen", "cfg.>")
	reportcases.Report(t, n, "stopped", "cfg.>")
	clitest.Put(t, n, "cfg.a", "1")
	reportcases.Report(t, n, "live", "cfg.>")
	o := observe(t, n)
	o.await(0, "behind behind current")
	clitest.Delete(t, n, prefix+".stopped")
	reportcases.Expire(t, n, "frozen")
	if s := o.await(0, "gone current"); s.allCurrent() {
		t.Error("allCurrent = true although a consumer is gone")
	}
	// These reports have no uptime, so the later one may come from a replacement.
	if o.await(2, "current").allCurrent() || !o.await(1, "current").allCurrent() {
		t.Error("allCurrent does not depend on the count passed with --expect")
	}
	wantRollout(t, n, "--expect 2", cli.Behind, "no report from 1 of the 2 expected\nthe report frozen expired at 2")
}

// awaitNames waits for the names and statuses of all consumers, as in "web3 gone, web1 current".
func (o observer) awaitNames(want string) {
	o.t.Helper()
	wait.Eventually(o.t, "the consumers are: "+want, func() bool {
		err := o.confirm(o.t.Context(), 0)
		s, _ := o.summarize(0)
		s.arrange(prefix)
		var got []string
		for _, v := range s.Consumers {
			got = append(got, v.Name+" "+string(v.Status))
		}
		return err == nil && strings.Join(got, ", ") == want
	})
}

// TestExpiredReportFromABackupIsGone runs the cases that
// TestRolloutViewNamesExpiredReportsFromABackup runs in the web UI.
func TestExpiredReportFromABackupIsGone(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	reportcases.Restore(t, n, observe(t, n).awaitNames)
}

// A report from a backup looks like that of a consumer that died during the restore. The verdict is
// the same whether it expires before the command starts or while it waits.
func TestExpectDecidesAfterARestore(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	reportcases.Report(t, n, "left", "cfg.>")
	reportcases.Backup(t, n)(n)
	clitest.Put(t, n, "cfg.a", "1")
	live := protocol.Report{State: protocol.ReportOK, Digests: map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}}
	live.UptimeMillis = time.Hour.Milliseconds() // so it does not count as a replacement
	reportcases.Put(t, n, prefix+".live", string(live.Encode()))
	c := clitest.Start(t, Rollout, n.NATSURL(), prefix, "--wait", "1h", "--expect", "1")
	o := observe(t, n)
	o.await(0, "behind current")
	wantRollout(t, n, "--wait 100ms", cli.Behind, "left  behind")
	reportcases.Expire(t, n, "left")
	o.await(0, "gone current")
	if code := c.Wait(); code != cli.OK {
		t.Errorf("exit code %d, want 0: %s", code, c.Stdout)
	}
	wantRollout(t, n, "", cli.Behind, "gone", "pass the number that should be running as --expect")
	wantRollout(t, n, "--expect 1", cli.OK, "1 of 1 is current")
	wantRollout(t, n, "--expect 2", cli.Behind, "the report left expired at")
}

// An idle consumer renews its report from before a restore indefinitely, and can still be lost.
func TestOldRestoreDoesNotHideALoss(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	reportcases.Report(t, n, "idle", "cfg.>")
	reportcases.Backup(t, n)(n)
	o := observe(t, n)
	o.await(0, "behind")
	o.mu.Lock()
	o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Expire, Key: prefix + ".idle", Time: time.Now().Add(restoreWindow)})
	o.mu.Unlock()
	o.await(1, "gone")
}

// TestLostConsumerIsNamedUntilReplaced runs the cases that TestRolloutViewNamesLostConsumers runs
// in the web UI.
func TestLostConsumerIsNamedUntilReplaced(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	o := observe(t, n)
	reportcases.Lose(t, n, func(want string) {
		t.Helper()
		for _, expect := range []int{0, 1} {
			var s summary
			wait.Eventually(t, "the consumers are: "+want, func() bool {
				s, _ = o.summarize(expect)
				s.arrange(prefix)
				var got []string
				for _, v := range s.Consumers {
					got = append(got, v.Name+" "+string(v.Status))
				}
				return s.loaded && strings.Join(got, ", ") == want
			})
			if s.allCurrent() == strings.Contains(want, "gone") {
				t.Fatalf("with --expect %d and %s, success = %v", expect, want, s.allCurrent())
			}
		}
	})
}

func TestConsumerThatHasCrashedTwice(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	report := func(id string) {
		digests := map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}
		r := protocol.Report{Name: "web", State: protocol.ReportOK, Digests: digests, UptimeMillis: 1}
		reportcases.Put(t, n, prefix+".web."+id, string(r.Encode()))
	}
	clitest.Put(t, n, "cfg.a", "1")
	for _, id := range []string{"1", "2"} {
		report(id)
		reportcases.Expire(t, n, "web."+id)
	}
	report("3")
	wantRollout(t, n, "", cli.OK, "1 of 1 is current")
}

// Running rollout late, or a second time, must not turn a failure into a success.
func TestConsumerThatWasLostBeforeTheStart(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*testing.T, *node.Node){
		"put":      func(t *testing.T, n *node.Node) { clitest.Put(t, n, "cfg.a", "2") },
		"deletion": func(t *testing.T, n *node.Node) { clitest.Delete(t, n, "cfg.a") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			report := func(name string, uptime time.Duration) {
				digests := map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}
				r := protocol.Report{Name: name, State: protocol.ReportOK, Digests: digests, UptimeMillis: uptime.Milliseconds()}
				reportcases.Put(t, n, prefix+"."+name+".1", string(r.Encode()))
			}
			clitest.Put(t, n, "cfg.a", "1")
			report("web2", time.Hour)
			o := observe(t, n)
			o.await(0, "current")
			change(t, n)
			reportcases.Expire(t, n, "web2.1")
			report("web1", time.Hour)
			o.await(0, "gone current")
			for _, flags := range []string{"", "--expect 1", "--expect 2"} {
				wantRollout(t, n, flags, cli.Behind, "1 of 2 is current\nweb2  gone")
			}

			// It may have been retired, which --expect can say for later changes.
			clitest.Put(t, n, "cfg.b", "1")
			report("web1", time.Hour)
			wantRollout(t, n, "", cli.Behind, "1 of 2 is current\nweb2  gone", "as --expect")
			wantRollout(t, n, "--expect 1", cli.OK, "1 of 1 is current")
			wantRollout(t, n, "--expect 2", cli.Behind, "the report web2.1 expired at")

			report("web3", time.Millisecond)
			wantRollout(t, n, "", cli.OK, "2 of 2 are current")
			if out := wantRollout(t, n, "--json --expect 2", cli.OK); strings.Contains(out, "web2") {
				t.Errorf("the replaced consumer is still listed: %s", out)
			}
		})
	}
}

// One new consumer must not hide that two were lost.
func TestOneStartExplainsOnlyOneEarlierLoss(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "cfg.a", "1")
	for _, name := range []string{"web1", "web2", "web3"} {
		digests := map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}
		r := protocol.Report{Name: name, State: protocol.ReportOK, Digests: digests, UptimeMillis: 1}
		reportcases.Put(t, n, prefix+"."+name+".1", string(r.Encode()))
		if name != "web3" {
			o := observe(t, n)
			o.await(0, "current")
			reportcases.Expire(t, n, name+".1")
			o.await(0, "gone")
		}
	}
	wantRollout(t, n, "", cli.Behind, "1 of 2 is current\nweb2  gone")
}

// web2 freezes just before web1 starts, so web1 seems to replace it. --expect shows that it does
// not.
func TestSeeminglyReplacedConsumerIsNamedIfOneIsMissing(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	o := observe(t, n)
	o.await(1, "")
	began := time.Now()
	o.mu.Lock()
	for i, name := range []string{"web2", "web1"} {
		r := protocol.Report{Name: name, State: protocol.ReportOK, UptimeMillis: 1}
		at := began.Add(time.Duration(i) * 10 * time.Millisecond)
		o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Put, Key: prefix + "." + name + ".1", Value: r.Encode(), Time: at})
	}
	o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Expire, Key: prefix + ".web2.1", Time: began.Add(30 * time.Second)})
	o.mu.Unlock()
	for expect, want := range map[int]string{1: "1 of 1 is current\n$", 2: "1 of the 2 expected\nthe report web2.1 expired at "} {
		f := &rolloutFlags{Prefix: prefix, Expect: expect, Timeout: wait.Timeout}
		var out strings.Builder
		s, err := f.await(t.Context(), o.fleet, time.Now())
		if err == nil {
			err = f.print(&out, connect.NewReporter("rollout", &out), s)
		}
		if err != nil || !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("--expect %d printed %q, %v; want %q", expect, &out, err, want)
		}
	}
}

// A consumer that started before the lost one's last renewal ran concurrently with it, so it is not
// a replacement.
func TestRenewalRulesOutAReplacement(t *testing.T) {
	t.Parallel()
	for renewed, want := range map[time.Duration]string{10 * time.Second: "current", 30 * time.Second: "gone current"} {
		o := observe(t, clitest.StartNode(t))
		o.await(1, "")
		began, report := time.Now(), []byte(`{"state":"ok","digests":{},"uptime_ms":1}`)
		o.mu.Lock()
		o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Put, Key: prefix + ".a", Value: report, Time: began})
		o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Put, Key: prefix + ".b", Value: report, Time: began.Add(20 * time.Second)})
		o.record(t.Context(), prefix, &fanout.Event{Op: fanout.Expire, Key: prefix + ".a", Time: began.Add(renewed + 30*time.Second)})
		o.mu.Unlock()
		o.await(1, want)
	}
}

// The report in the backup matches the restored keys, but its consumer has applied later ones.
func TestReportFromABackupIsNotTrusted(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "cfg.a", "1")
	reportcases.Report(t, n, "frozen", "cfg.>")
	reportcases.Report(t, n, "idle", "other.>")
	restore := reportcases.Backup(t, n)
	clitest.Put(t, n, "cfg.a", "2")
	reportcases.Report(t, n, "frozen", "cfg.>")
	restore(n)
	wantRollout(t, n, "--timeout 3s", cli.Behind, "0 of 2 are current")

	o := observe(t, n)
	o.await(0, "behind behind")
	o.await(0, "behind behind") // reads the TTLs
	if err := o.client.Renew(t.Context(), prefix+".idle", 2*time.Hour); err != nil {
		t.Fatal(err)
	}
	if s := o.await(0, "behind current"); s.Consumers[0].Name != "frozen" {
		t.Errorf("consumers = %+v, want the frozen one first", s.Consumers)
	}
}

// Deletions make the store forget old revisions, as a restore does, and they keep moving the limit.
func TestIdleConsumerIsCurrent(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	client := dial(t, n.NATSURL())
	clitest.Put(t, n, "cfg.a", "1")
	reportcases.Report(t, n, "idle", "cfg.>")
	churn := func(round int) {
		var puts, deletes []nats.Operation
		for i := range 128 {
			key := fmt.Sprintf("%s.churn.%d.%d", prefix, round, i) // deletes under another prefix would not affect the reports
			puts, deletes = append(puts, nats.Operation{Key: key}), append(deletes, nats.Operation{Key: key, Delete: true})
		}
		for _, batch := range [][]nats.Operation{puts, deletes} {
			if _, err := client.Batch(t.Context(), batch); err != nil {
				t.Fatal(err)
			}
		}
	}
	round := 0
	for ; round < 520; round++ {
		churn(round)
	}
	o := observe(t, n)
	o.await(0, "behind") // the report is too old to be trusted immediately
	o.await(0, "behind")
	churn(round)
	if err := client.Renew(t.Context(), prefix+".idle", 2*time.Hour); err != nil {
		t.Fatal(err)
	}
	o.await(0, "current")
}

func TestWaitEndsWhileKeysKeepChanging(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	reportcases.Report(t, n, "a", "cfg.>")
	clitest.Put(t, n, "cfg.a", "1")
	o := observe(t, n)
	o.await(0, "behind")
	clitest.Put(t, n, "cfg.a", "2")
	between := protocol.Report{State: protocol.ReportOK, Digests: map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}}
	clitest.Put(t, n, "cfg.a", "3")
	reportcases.Put(t, n, prefix+".a", string(between.Encode()))
	o.await(0, "current")
}

// A consumer that has not seen the fix yet has not rejected it.
func TestLaterChangeIsNotBlamed(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	bad := reportcases.Put(t, n, "cfg.a", "bad")
	r := protocol.Report{State: protocol.ReportFailing, Revision: bad, Digests: map[string]string{"cfg.>": reportcases.Digest(t, n, "cfg.>")}}
	reportcases.Put(t, n, prefix+".slow", string(r.Encode()))
	o := observe(t, n)
	o.await(0, "failing")
	reportcases.Put(t, n, "cfg.a", "good")
	reportcases.Report(t, n, "fast", "cfg.>")
	if got := o.await(0, "failing current").Consumers[0].Revision; got != bad {
		t.Errorf("the rejected revision is %d, want %d", got, bad)
	}
}
