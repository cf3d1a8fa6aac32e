package deploy_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/deploy"
	"github.com/watchcast/watchcast/cmd/internal/keys"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// pipeline deploys to the prefix app of one node.
type pipeline struct {
	keystest.Terminal
	n *node.Node
}

// startPipeline deploys a first file without waiting.
func startPipeline(t *testing.T, yaml string) pipeline {
	n := clitest.StartNode(t)
	p := pipeline{keystest.Open(t, "-s", n.NATSURL()), n}
	p.Run(cli.OK, "deploy", clitest.TempFile(t, "app.yaml", yaml), "--prefix=app")
	return p
}

// start starts a deploy that waits for the reports under status.
func (p pipeline) start(yaml string, flags ...string) *clitest.Command {
	if !strings.Contains(strings.Join(flags, " "), "--rollout") {
		flags = append(flags, "--rollout=status")
	}
	return clitest.Start(p.T, deploy.Deploy, p.n.NATSURL(), append(flags, clitest.TempFile(p.T, "app.yaml", yaml), "--prefix=app")...)
}

// finish checks a deploy's exit code, and that its output matches each pattern.
func (p pipeline) finish(c *clitest.Command, code int, patterns ...string) (output string) {
	p.Helper()
	got := c.Wait()
	output = c.Stdout.String() + c.Stderr.String()
	if got != code {
		p.Fatalf("exit code %d, want %d:\n%s", got, code, output)
	}
	for _, pattern := range patterns {
		p.Want(output, pattern)
	}
	return output
}

func (p pipeline) wantKeys(want string) {
	p.Helper()
	if got := p.Run(cli.OK, "list", "app.>"); strings.Join(strings.Fields(got), " ") != want {
		p.Fatalf("the keys are %q, want %q", got, want)
	}
}

func (p pipeline) awaitReport(key, text string) {
	p.Helper()
	wait.Eventually(p.T, key+" reports "+text, func() bool { return strings.Contains(p.Run(cli.OK, "list", key+".>"), text) })
}

// host is a reporting consumer that rejects the value bad.
type host struct {
	busy sync.Mutex // while a test holds it, the host applies nothing
	stop func()
	has  atomic.Pointer[fanout.State]
}

// startHost starts a consumer, and waits for its first result. key is the prefix of its reports and
// its name.
func (p pipeline) startHost(key, pattern string) *host {
	p.Helper()
	client, err := nats.Dial(wait.Bounded(p.T), p.n.NATSURL())
	if err != nil {
		p.Fatal(err)
	}
	h, dot := &host{}, strings.LastIndexByte(key, '.')
	reporter, err := client.NewReporter(nats.ReportOptions{Prefix: key[:dot], Name: key[dot+1:]}, pattern)
	if err != nil {
		p.Fatal(err)
	}
	mirror, err := client.Mirror(p.Context(), pattern)
	if err != nil {
		p.Fatal(err)
	}
	var applying sync.WaitGroup
	applying.Go(func() {
		for range mirror.Changes(p.Context()) {
			h.busy.Lock()
			s := mirror.State()
			h.has.Store(s)
			reporter.Applied(pattern, s, rejectBad(s))
			h.busy.Unlock()
		}
	})
	h.stop = sync.OnceFunc(func() { reporter.Close(); mirror.Close(); client.Close() })
	p.Cleanup(func() { h.stop(); applying.Wait() })
	p.awaitReport(key, `"revision"`)
	return h
}

func rejectBad(s *fanout.State) error {
	for e := range s.All() {
		if string(e.Value) == "bad" {
			return errors.New(e.Key + " is bad")
		}
	}
	return nil
}

// freeze stops a host from applying changes until thaw is called, or the test ends.
func (p pipeline) freeze(h *host) (thaw func()) {
	h.busy.Lock()
	thaw = sync.OnceFunc(h.busy.Unlock)
	p.Cleanup(thaw)
	return thaw
}

const waiting = "waiting for the consumers"

func TestDeployIsOneRevision(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{old: 1, web: {port: 80}}")
	p.Run(cli.OK, "put", "app.live", "v", "--ttl", "1h")
	clitest.Put(t, p.n, "apple.k", "v")
	deploy := []string{"deploy", clitest.WriteTree(t, "web.yaml", "port: 81", "db/main.json", `{"host": "db1"}`), "--prefix=app"}
	before, keys := p.n.Revision(), p.Run(cli.OK, "history", ">")
	p.Want(p.Run(cli.Differs, append(deploy, "--dry-run", "--exit-code")...), `\+ app.db.main.host .*\n- app.old .*\n~ app.web.port `)
	if p.Run(cli.OK, "history", ">") != keys {
		t.Error("a dry run wrote to the store")
	}
	p.Run(cli.Conflict, append(deploy, "--if-rev=1")...)
	out := p.Run(cli.OK, append(deploy, "--json", "-m", "first\n<b>one</b>", fmt.Sprint("--if-rev=", before))...)
	p.Want(out, `{"written":2,"deleted":1,`)
	p.Want(out, `: created app.db.main.host\n.*: changed app.web.port\n.*: deleted app.old\n`)
	p.Want(p.Run(cli.OK, deploy...), `0 keys written, 0 deleted, 2 unchanged\n$`)
	p.Want(p.Run(cli.OK, "history", "app.>", "--limit=1"), `^revision .*\n  message: first <b>one</b>\n  put .*\n  delete .*\n  put .*\nwatchcast`)
	p.wantKeys("app.db.main.host db1 app.live v app.web.port 81")
	p.Want(p.Run(cli.OK, "list", "apple.>"), `apple.k`)
	p.Undo(out)
	p.wantKeys("app.live v app.old 1 app.web.port 80")
}

// The largest batch has no room for a guard.
func TestDeployWithoutAGuardToleratesALaterChange(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	var fixed atomic.Bool
	term := keystest.Observed(t, n, func(sent []byte) {
		_, afterWrite, _ := bytes.Cut(sent, []byte(`"key":"app.`))
		if bytes.Contains(afterWrite, []byte("PUB kv.")) && !fixed.Swap(true) {
			if _, err := n.Put(t.Context(), "app.hotfix", []byte("v")); err != nil {
				t.Error(err)
			}
		}
	})
	out := term.Run(cli.OK, "deploy", keystest.ConfigFile(t, nats.MaxLargeOperations, "v"), "--prefix=app", "--json")
	revision := regexp.MustCompile(`"revision":(\d+)`).FindStringSubmatch(out)[1]
	term.Want(out, `--only `+revision+`\b`)
	if !fixed.Load() {
		t.Error("no key was changed after the write")
	}
}

func TestDeployRollsBackOnlyItself(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{banner: hello, color: red, gone: '1', same: 1, workers: 4}")
	if err := p.n.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, p.n, "app.untyped", "5")
	before := p.Run(cli.OK, "list", "app.>", "--json")
	thaw := p.freeze(p.startHost("status.web", "app.>"))
	deploy := p.start("{banner: hello, color: blue, new: 1, same: 2, untyped: '5', workers: bad}")
	deploy.AwaitStderr(waiting)
	clitest.Put(t, p.n, "app.banner", "hotfix")
	clitest.Put(t, p.n, "app.color", "green")
	clitest.Put(t, p.n, "app.same", "2")
	thaw()
	p.finish(deploy, cli.Failing, `web  failing .*app.workers is bad\n1 of 1 is current\n`, `keeping app.color, which somebody`)
	p.wantKeys("app.banner hotfix app.color green app.gone 1 app.same 1 app.untyped 5 app.workers 4")
	after := p.Run(cli.OK, "list", "app.>", "--json")
	for _, form := range []string{`"app.gone","value":"1","type":"string"`, `"app.untyped","value":"5","revision"`, `"value":"4","type":"json"`} {
		p.Want(before, form)
		p.Want(after, form)
	}
}

func TestDeployWaitsOnlyForAffectedConsumers(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: {port: 80}, worker: {threads: bad}}")
	p.startHost("status.jobs.worker", "app.worker.>")
	thaw := p.freeze(p.startHost("status.site.web", "app.web.>"))
	deploy := p.start("{web: {port: 81}, worker: {threads: bad}}", "--rollout=status.jobs", "--rollout=status.site", "--expect=2")
	deploy.AwaitStderr(waiting)
	thaw()
	p.finish(deploy, cli.OK, `\n1 of 1 is current\n`, `to undo this: .* --only`)

	const same = "{web: {port: 81}, worker: {threads: bad}, unread: 1}"
	p.finish(p.start(same), cli.OK, `no reporting consumer reads a changed key`)
	p.finish(p.start(same, "--rollout=status", "--rollout=status.jobs"), cli.Unconfirmed, ` of 2 .*\nworker  failing`, `was already deployed`)
	p.finish(p.start("{web: {port: 81}, worker: {threads: 1}}"), cli.OK, `1 of 1 is current`)
}

func TestDeployRollsBackIfAConsumerIsLateButNotIfItWasMissing(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: {port: 80}}")
	p.freeze(p.startHost("status.web", "app.web.>"))
	p.finish(p.start("{web: {port: 81}}", "--wait=100ms"), cli.Behind, `(?s)web  behind .*web  behind .*not waiting for`)
	p.wantKeys("app.web.port 80")
	p.finish(p.start("{web: {port: 80}, unread: 1}", "--wait=100ms", "--expect=2"), cli.Unconfirmed, `no report from 1 of the 2 expected`)
	p.wantKeys("app.unread 1 app.web.port 80")
}

func TestDeployReportsAnUnconfirmedRollback(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	thaw := p.freeze(p.startHost("status.web", "app.>"))
	deploy := p.start("{a: bad, b: 1}")
	deploy.AwaitStderr(waiting)
	clitest.Put(t, p.n, "app.b", "bad")
	thaw()
	p.finish(deploy, cli.NoRollback, `app.b is bad`, `not all consumers have confirmed`)
	p.wantKeys("app.a 1 app.b bad")
}

func TestDeployFollowsConsumersThatStopAndStart(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	old := p.startHost("status.old", "app.>")
	p.freeze(old)
	deploy := p.start("{k: 2}")
	deploy.AwaitStderr(waiting)
	old.stop()
	second := p.startHost("status.second", "app.>")
	p.finish(deploy, cli.OK, `1 of 1 is current`)

	p.freeze(second)
	deploy = p.start("{k: bad}")
	deploy.AwaitStderr(waiting)
	third := p.startHost("status.third", "app.>")
	p.finish(deploy, cli.Failing, `third +failing`)
	p.wantKeys("app.k 2")
	third.stop()

	// Nobody is left to confirm this one.
	second.stop()
	deploy = p.start("{k: 3}", "--wait=1ms")
	p.finish(deploy, cli.Unconfirmed, `no consumer of app.> is running`)
	p.wantKeys("app.k 3")
}

// The change may have killed a consumer, and may kill each successor before that has a result.
func TestDeployWaitsForTheSuccessorOfACrashedConsumer(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	p.startHost("status.big", "app.>")
	small := p.startHost("status.small", "app.>")
	entry, err := p.n.Get(t.Context(), strings.TrimSpace(p.Run(cli.OK, "list", "status.small.>", "--keys")))
	if err != nil {
		t.Fatal(err)
	}
	report := string(entry.Value)
	small.stop()
	crashDuringDeploy := func(flags ...string) *clitest.Command {
		p.Run(cli.OK, "put", "status.small.crashed", report, "--ttl=1h")
		deploy := p.start("{k: 2}", flags...)
		deploy.AwaitStderr(waiting)
		p.Run(cli.OK, "put", "status.small.crashed", report, "--ttl=1s")
		return deploy
	}

	deploy := crashDuringDeploy("--wait=4s")
	client, err := nats.Dial(wait.Bounded(t), p.n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	starting, err := client.NewReporter(nats.ReportOptions{Prefix: "status", Name: "small"}, "app.>")
	if err != nil {
		t.Fatal(err)
	}
	p.finish(deploy, cli.Behind, `(?m)^small`)
	p.wantKeys("app.k 1")
	starting.Close()

	deploy = crashDuringDeploy()
	p.startHost("status.small", "app.>")
	p.finish(deploy, cli.OK, `2 of 2 are current`)
}

// A consumer that has not applied anything yet may be waiting for the first deploy.
func TestDeployWaitsForAStartingConsumerOfItsKeys(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	client, err := nats.Dial(wait.Bounded(t), p.n.NATSURL())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.NewReporter(nats.ReportOptions{Prefix: "status", Name: "web"}, "app.web.>"); err != nil {
		t.Fatal(err)
	}
	p.awaitReport("status.web", "pending")
	p.finish(p.start("{k: 2}"), cli.OK, `no reporting consumer`)
	p.finish(p.start("{k: 2, web: {port: 80}}", "--wait=100ms"), cli.Behind, `web  behind  is starting`)
}

func TestDeployWritesNothingThatItCouldNotJudgeOrUndo(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.Logger = slog.New(slog.DiscardHandler)
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: ci, password: secret, keys: {write: [app, locks.app], read: status}} ] }`)
	})
	term := keystest.Open(t, "-s", n.NATSURL(), "--user=ci", "--password=secret")
	clitest.Put(t, n, "status.web.a.1", `{"state": "ok", "digests": {"app.>": "0-00000000", "shared.>": "0-00000000"}}`)
	clitest.Put(t, n, "status.jobs.a.1", `{"state": "ok", "digests": {"app.>": "0-00000000"}}`)
	deploy := []string{"deploy", clitest.WriteTree(t, "a.yaml", "k: 1"), "--prefix=app", "--rollout=status.jobs"}
	clitest.Put(t, n, "app.large1", "v")
	term.Want(term.Run(cli.Failed, append(deploy, "--rollout=status.wbe")...), `no consumer reports under status.wbe, so nothing was written`)
	term.Want(term.Run(cli.Failed, append(deploy, "--rollout=status.web")...), `nothing was written: cannot read shared.>: permission denied`)
	for _, key := range []string{"app.large1", "app.large2"} {
		clitest.Put(t, n, key, strings.Repeat("v", 600<<10))
	}
	term.Want(term.Run(cli.Usage, deploy...), `a rollback would not fit in one revision`)
	term.Want(term.Run(cli.OK, "list", "--keys", "app.>"), `^app.large1\napp.large2\n$`)
}

func TestDeploysTakeTurnsAndAnInterruptedOnePrintsItsUndo(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	thaw := p.freeze(p.startHost("status.web", "app.>"))
	first := p.start("{a: 2, b: 1}")
	first.AwaitStderr(waiting)
	second := p.start("{a: 2, b: 2}")
	second.AwaitStderr("waiting for the lock locks.app.deploy, which is held by pid")
	p.wantKeys("app.a 2 app.b 1")
	first.Cancel()
	interrupted := p.finish(first, cli.Failed, `interrupted; the tree is deployed`)
	second.AwaitStderr(waiting)
	thaw()
	p.finish(second, cli.OK)
	p.Undo(interrupted)
	p.wantKeys("app.a 1 app.b 2")
}

// beforeBatch returns a terminal for one command, which calls do just before the node receives the
// first batch that contains all of some texts.
func (p pipeline) beforeBatch(do func(), texts ...string) keystest.Terminal {
	var once sync.Once
	return keystest.Observed(p.T, p.n, func(sent []byte) {
		last := sent[max(bytes.LastIndex(sent, []byte("PUB kv.batch")), 0):]
		if bytes.HasPrefix(last, []byte("PUB")) && !slices.ContainsFunc(texts, func(text string) bool { return !bytes.Contains(last, []byte(text)) }) {
			once.Do(do)
		}
	})
}

// put may be called from any goroutine.
func (p pipeline) put(key, value string) {
	if _, err := p.n.Put(p.Context(), key, []byte(value)); err != nil {
		p.Error(err)
	}
}

// breakLock deletes the key of the deploy that holds the lock, as an outage would.
func (p pipeline) breakLock() {
	var stderr strings.Builder
	if keys.Delete(p.Context(), []string{"-s", p.n.NATSURL(), "--all", "locks.app.deploy.lock.*"}, io.Discard, &stderr) != cli.OK {
		p.Error(stderr.String())
	}
}

func TestDeployWritesNothingWithoutItsLock(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	term := p.beforeBatch(p.breakLock)
	term.Want(term.Run(cli.Failed, "deploy", clitest.TempFile(t, "app.yaml", "{a: 2}"), "--prefix=app"), `nothing was written: the lock was lost`)
	p.wantKeys("app.a 1")
}

func TestDeployThatLostItsLockRollsBackOnlyIfNoOtherHasRun(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, web: {b: 1}}")
	web := p.startHost("status.web", "app.>")
	failWithoutLock := func(meanwhile func()) *clitest.Command {
		thaw := p.freeze(web)
		defer thaw()
		deploy := p.start("{a: bad, web: {b: 2}}")
		deploy.AwaitStderr(waiting)
		p.breakLock()
		meanwhile()
		return deploy
	}
	p.finish(failWithoutLock(func() {}), cli.Failing, `taking it again`)
	p.wantKeys("app.a 1 app.web.b 1")
	for prefix, yaml := range map[string]string{"app": "{a: bad, web: {b: 2}}", "app.web": "{b: 2}"} {
		next := func() { p.Run(cli.OK, "deploy", clitest.TempFile(t, "app.yaml", yaml), "--prefix="+prefix) }
		p.finish(failWithoutLock(next), cli.NoRollback, `another one has run since`)
		p.wantKeys("app.a bad app.web.b 2")
		p.finish(p.start("{a: 1, web: {b: 1}}"), cli.OK)
	}
}

func TestRollbackRestoresTTLsAndPlansAgainAfterAConflict(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	p.Run(cli.OK, "put", "app.held", "1", "--ttl=1h")
	p.startHost("status.web", "app.>")
	term := p.beforeBatch(func() { p.put("app.b", "hotfix") }, "rollback of revision", `"key":"app.`)
	out := term.Run(cli.Failing, "deploy", clitest.TempFile(t, "app.yaml", "{a: bad, b: 2, held: 2}"), "--prefix=app", "--rollout=status", "--force")
	p.Want(out, `keeping app.b, which somebody has changed`)
	p.wantKeys("app.a 1 app.b hotfix app.held 1")
	p.Want(p.Run(cli.OK, "list", "app.held", "--json"), `"ttl"`)
}

func TestDeployAfterAnInterruptedOneIsUnconfirmedUntilItsConsumersAreCurrent(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: 1, db: 1, jobs: bad}")
	p.startHost("status.web", "app.web")
	p.startHost("status.jobs", "app.jobs") // no deploy changes its keys
	thaw := p.freeze(p.startHost("status.db", "app.db"))
	canceled := p.start("{web: 1, db: bad, jobs: bad}")
	canceled.AwaitStderr(waiting)
	canceled.Cancel()
	p.finish(canceled, cli.Failed)
	thaw()
	p.awaitReport("status.db", "failing")
	rerun := p.finish(p.start("{web: 1, db: bad, jobs: bad}"), cli.Unconfirmed)
	p.finish(p.start("{web: 2, db: bad, jobs: bad}"), cli.Unconfirmed, `db +failing`, `to undo the unconfirmed deploy`)
	p.finish(p.start("{web: bad, db: bad, jobs: bad}"), cli.Failing)
	p.Run(cli.OK, "deploy", clitest.TempFile(t, "app.yaml", "{web: 3, db: bad, jobs: bad}"), "--prefix=app")
	p.finish(p.start("{web: 4, db: bad, jobs: bad}"), cli.Unconfirmed)
	p.Undo(rerun)
	p.wantKeys("app.db 1 app.jobs bad app.web 4")
	p.finish(p.start("{web: 5, db: 1, jobs: bad}"), cli.OK, `2 of 2 are current`)
	p.finish(p.start("{web: 6, db: 1, jobs: bad}"), cli.OK, `1 of 1 is current`)
}

func TestDeployWaitsForAConsumerThatWasDown(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: bad}")
	crash := func(id string) {
		p.Run(cli.OK, "put", "status.worker."+id, `{"name": "worker", "state": "failing", "digests": {"app.k": "0-00000000"}, "exited": true}`, "--ttl=1h")
	}
	crash("1")
	crash("2")
	p.finish(p.start("{k: bad, unread: 1}"), cli.OK, `no reporting consumer reads a changed key`)
	p.finish(p.start("{k: worse}", "--wait=100ms", "--expect=1"), cli.Unconfirmed, `worker.* gone`, `to undo this`)
	p.wantKeys("app.k worse")

	deploy := p.start("{k: bad}")
	deploy.AwaitStderr(waiting)
	restarted := p.startHost("status.worker", "app.k")
	p.finish(deploy, cli.Unconfirmed, `worker +failing`)
	p.wantKeys("app.k bad")
	restarted.stop()

	deploy = p.start("{k: fixed}")
	deploy.AwaitStderr(waiting)
	p.startHost("status.worker", "app.k")
	p.finish(deploy, cli.OK, `1 of 1 is current`)
}

func TestFixIsNotRolledBackWhileItsConsumerIsInACrashLoop(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: bad}")
	const digests = `"name": "worker", "digests": {"app.k": "0-00000000"}`
	p.put("status.worker.1", `{"state": "pending", `+digests+`}`)
	var crashed sync.Once
	term := keystest.Observed(t, p.n, func(sent []byte) {
		if bytes.Contains(sent, []byte("PUB kv.batch")) {
			crashed.Do(func() { p.put("status.worker.1", `{"state": "failing", "exited": true, `+digests+`}`) })
		}
	})
	term.Run(cli.Unconfirmed, "deploy", clitest.TempFile(t, "app.yaml", "{k: fixed}"), "--prefix=app", "--rollout=status", "--wait=1s")
	p.wantKeys("app.k fixed")
}

// The first deploy after an upgrade gives every key a rank.
func TestFirstRanksMakeNoDeployWaitForAFailingConsumer(t *testing.T) {
	t.Parallel()
	for tree, code := range map[string]int{"{web: 2, jobs: bad}": cli.OK, "{web: 1, jobs: bad}": cli.Unconfirmed} {
		n := clitest.StartNode(t)
		p := pipeline{keystest.Open(t, "-s", n.NATSURL()), n}
		client, err := nats.Dial(wait.Bounded(t), n.NATSURL())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := client.Batch(t.Context(), []nats.Operation{
			{Key: "app.web", Value: []byte("1"), Form: form.Form{Type: form.JSON, Spelling: form.Plain}},
			{Key: "app.jobs", Value: []byte("bad"), Form: form.Form{Type: form.String, Spelling: form.Plain}},
		}); err != nil {
			t.Fatal(err)
		}
		p.startHost("status.web", "app.web")
		p.startHost("status.jobs", "app.jobs")
		p.finish(p.start(tree), code, `position of app.jobs`)
	}
}

// backUp returns a file with a backup.
func (p pipeline) backUp() string {
	var backup strings.Builder
	if _, err := p.n.Backup(p.Context(), &backup); err != nil {
		p.Fatal(err)
	}
	return clitest.TempFile(p.T, "state.backup", backup.String())
}

func TestDeployWaitsForTheConsumersOfAHotfixThatTheTreeAdopts(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: a, jobs: a}")
	p.startHost("status.web", "app.web")
	p.startHost("status.jobs", "app.jobs")
	p.put("app.jobs", "bad")
	p.finish(p.start("{web: b, jobs: bad}"), cli.Unconfirmed, `jobs +failing`)
}

func TestDeployAwaitsADeleteByHandOnlyOfItsOwnKey(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: 1, jobs: {a: 1, b: 1}}")
	jobs := p.startHost("status.jobs", "app.jobs.>")
	p.finish(p.start("{web: 1, jobs: {a: 1, b: 1}}"), cli.OK)
	jobs.stop()
	p.Run(cli.OK, "put", "app.jobs.leader", "me", "--ttl=1h")
	p.Run(cli.OK, "delete", "app.jobs.leader")
	p.finish(p.start("{web: 2, jobs: {a: 1, b: 1}}", "--wait=1ms"), cli.OK)
	p.Run(cli.OK, "delete", "app.jobs.b")
	p.finish(p.start("{web: 3, jobs: {a: 1}}", "--wait=1ms"), cli.Unconfirmed)
}

func TestDeployAwaitsADeleteByHandWithoutAHistory(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: 1, jobs: {a: 1, b: 1}}")
	if err := p.n.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	jobs := p.startHost("status.jobs", "app.jobs.>")
	p.finish(p.start("{web: 1, jobs: {a: 1, b: 1}}"), cli.OK)
	jobs.stop()
	p.Run(cli.OK, "delete", "app.jobs.b")
	p.finish(p.start("{web: 2, jobs: {a: 1}}", "--wait=1ms"), cli.Unconfirmed)
}

func TestEntryWithATTLThatIsDeletedDuringTheWaitHasNotExpired(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	thaw := p.freeze(p.startHost("status.web", "app.>"))
	deploy := p.start("{k: 2, banner: {$value: sale, $ttl: 1h}}")
	deploy.AwaitStderr(waiting)
	p.Run(cli.OK, "delete", "app.banner")
	thaw()
	p.finish(deploy, cli.Unconfirmed, `somebody has changed app.banner`)
}

func TestHostThatHadMissedARenewalCausesNoRollback(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	p.Run(cli.OK, "put", "status.dead.1", `{"name": "dead", "state": "ok", "digests": {"app.k": "0-00000000"}}`, "--ttl=15s")
	p.finish(p.start("{k: 2}", "--wait=1ms"), cli.Unconfirmed, `dead`)
	p.wantKeys("app.k 2")
}

func TestRollbackLeavesNothingToConfirmForAStoppedService(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: 1, jobs: 1}")
	p.startHost("status.web", "app.web")
	jobs := p.startHost("status.jobs", "app.jobs")
	p.finish(p.start("{web: 1, jobs: 1}"), cli.OK)
	jobs.stop()
	p.finish(p.start("{web: bad, jobs: 2}"), cli.Failing)
	p.finish(p.start("{web: 2, jobs: 1}", "--wait=20s"), cli.OK)
	p.Unstick(p.finish(p.start("{web: 2, jobs: 2}", "--wait=1ms"), cli.Unconfirmed))
	p.finish(p.start("{web: 2, jobs: 2}"), cli.OK)
}

func TestKeysOfAStoppedServiceMayGoButNotMove(t *testing.T) {
	t.Parallel()
	for tree, code := range map[string]int{"{base: {k: 1}}": cli.OK, "{base: {k: 1}, production: {k: 3}}": cli.Usage} {
		const first = "{base: {k: 1}, prod: {k: 2}}"
		p := startPipeline(t, first)
		service := p.startHost("status.web", "app.prod.>")
		p.finish(p.start(first), cli.OK)
		service.stop()
		if out := p.finish(p.start(tree), code); code != cli.OK {
			p.wantKeys("app.base.k 1 app.prod.k 2")
			p.Unstick(out)
			p.finish(p.start(tree), cli.OK)
		}
	}
}

func TestDeployThatIsRevertedDuringItsWaitIsUnconfirmed(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{k: 1}")
	thaw := p.freeze(p.startHost("status.web", "app.>"))
	deploy := p.start("{k: 2}")
	deploy.AwaitStderr(waiting)
	p.Run(cli.OK, "revert", "app.k")
	thaw()
	p.finish(deploy, cli.Unconfirmed, `somebody has changed app.k during the wait`)
}
