package deploy_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func TestDeployUndoesNobodysChangeUnasked(t *testing.T) {
	t.Parallel()
	const second = "{a: 2, b: 2, c: 1, d: 1, added: 1}"
	for name, c := range map[string]struct {
		byHand []string // commands; UNDO reverts the second deploy, and a document is imported
		tree   string
		code   int
		named  string
	}{
		"a put":                     {[]string{"put app.c x -m down"}, second, cli.Conflict, `app.c \(revision \d+ by .*: "down"\)`},
		"a new key":                 {[]string{"put app.new x"}, second, cli.Conflict, "app.new.*out of the prefix"},
		"a delete":                  {[]string{"delete app.c"}, second, cli.Conflict, "app.c"},
		"a purge":                   {[]string{"delete app.c --purge"}, second, cli.Conflict, "app.c"},
		"a put and then a new type": {[]string{"put app.c 5 -m down", "{c: '5'}"}, second, cli.Conflict, `"down"`},
		"a committed fix":           {[]string{"put app.c x"}, "{a: 3, b: 2, c: x, d: 1, added: 1}", cli.OK, "^"},
		"a key that the tree edits": {[]string{"put app.c x"}, "{a: 2, b: 2, c: y, d: 1, added: 1}", cli.Conflict, "app.c"},
		"a key that the tree drops": {[]string{"put app.c x"}, "{a: 2, b: 2, d: 1, added: 1}", cli.Conflict, "app.c"},
		"half of a deletion":        {[]string{"delete app.c", "delete app.d"}, "{a: 2, b: 2, d: 1, added: 1}", cli.Conflict, `deploy: app.d \(`},
		"a revert and its fix":      {[]string{"UNDO"}, "{a: 3, b: 2, c: 1, d: 1, added: 1}", cli.Conflict, "app.a, app.added, app.b"},
		"a committed revert":        {[]string{"UNDO"}, "{a: 1, b: 1, c: 2, d: 1}", cli.OK, "^"},
		"a withdrawn put":           {[]string{"put app.c x", "put app.c 1"}, "{a: 2, b: 2, c: 2, d: 1, added: 1}", cli.OK, "^"},
		"a TTL":                     {[]string{"put app.c x --ttl=1h", "put app.d x --ttl=1h", "delete app.d"}, second, cli.Conflict, "app.c .*app.d"},
		"a type":                    {[]string{"{c: '1'}"}, second, cli.OK, "^"},
		"an empty prefix":           {[]string{"delete --all app.>"}, second, cli.OK, "^"},
		"an unreadable record":      {[]string{"put app.c x", "put locks.app.deploy.record.app ["}, second, cli.OK, "^"},
		"another cluster's record":  {[]string{"put app.c x", `put locks.app.deploy.record.app {"cluster":"0","revision":2}`}, second, cli.OK, "^"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startPipeline(t, "{a: 1, b: 1, c: 1, d: 1}")
			deployed := p.Deploy(cli.OK, second)
			for _, command := range c.byHand {
				switch flags, document, isImport := strings.Cut(command, "{"); {
				case command == "UNDO":
					p.Undo(deployed)
				case isImport && !strings.HasPrefix(command, "put"):
					p.Run(cli.OK, append([]string{"import", clitest.TempFile(t, "fix.yaml", "{"+document), "--prefix=app"}, strings.Fields(flags)...)...)
				default:
					p.Run(cli.OK, strings.Fields(command)...)
				}
			}
			before := p.Run(cli.OK, "history", ">")
			if plan := p.Deploy(cli.OK, c.tree, "--dry-run"); strings.Contains(plan, "(undoes revision") != (c.named != "^") {
				t.Errorf("the plan is:\n%s", plan)
			}
			out := p.Deploy(c.code, c.tree)
			p.Want(out, c.named)
			if c.named == "^" && strings.Contains(out, "somebody") {
				t.Errorf("it names a change that does not count:\n%s", out)
			}
			if c.code != cli.OK {
				if p.Run(cli.OK, "history", ">") != before {
					t.Error("a refused deploy has written")
				}
				p.Unstick(out)
				p.Want(p.Deploy(cli.OK, c.tree), "replaced what somebody")
			}
			p.Deploy(cli.OK, c.tree, "--dry-run", "--exit-code")
		})
	}
}

func TestDeployFindsHotfixesWithoutAHistory(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	if err := p.n.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.startHost("status.web", "app.>")
	p.finish(p.start("{a: bad, new: 1}"), cli.Failing)
	p.Deploy(cli.OK, "{a: 2, new: 1}")
	p.put("app.a", "hotfix")
	p.Want(p.Deploy(cli.Conflict, "{a: 3, new: 1}"), `app.a \(revision \d+\)`)
}

func TestHotfixOutlivesTheRollbackOfAForcedDeploy(t *testing.T) {
	t.Parallel()
	for history, want := range map[bool]string{true: `app.a .*"mine".*app.c`, false: `app.a .*app.c`} {
		p := startPipeline(t, "{a: 1, b: 1, c: 1}")
		if !history {
			if err := p.n.DisableHistory(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		p.startHost("status.web", "app.>")
		p.Run(cli.OK, "put", "app.a", "hotfix", "-m", "mine")
		p.Run(cli.OK, "delete", "app.c")
		p.finish(p.start("{a: 1, b: bad, c: 1}", "--force"), cli.Failing)
		p.Want(p.Deploy(cli.Conflict, "{a: 1, b: 2, c: 1}"), want)
	}
}

func TestHotfixDuringADeployStopsItAndTheNextOne(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	term := p.beforeBatch(func() { p.put("app.b", "hotfix") }, `"key":"app.b"`)
	term.Deploy(cli.Conflict, "{a: 1, b: 3}")
	p.Deploy(cli.Conflict, "{a: 1, b: 3}")
}

// A deploy that loses its lock cannot update its record, which then looks as after a crash.
func TestDeployRecognizesTheWriteOfOneThatCrashed(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	p.Want(p.beforeBatch(p.breakLock, `"key":"app.a"`).Deploy(cli.OK, "{a: 2, b: 1}"), `record is not up to date`)
	p.put("app.b", "hotfix")
	p.Want(p.Deploy(cli.Conflict, "{a: 1, b: 1}"), `deploy: app.b \(revision [^)]*\);`)
	p.Deploy(cli.OK, "{a: 1, b: hotfix}")

	p.startHost("status.web", "app.>")
	p.beforeBatch(p.breakLock, "rollback of revision", `"key":"app.`).Deploy(cli.Failing, "{a: bad, b: 2}", "--rollout=status")
	p.Deploy(cli.OK, "{a: 1, b: 2}")

	if err := p.n.DisableHistory(t.Context()); err != nil { // only a rerun of the same tree is then safe
		t.Fatal(err)
	}
	p.beforeBatch(p.breakLock, `"key":"app.a"`).Deploy(cli.OK, "{a: 2, b: 2}")
	p.Deploy(cli.Conflict, "{a: 3, b: 2}")
	p.Deploy(cli.OK, "{a: 2, b: 2}")
}

func TestDeployDeletesOnlyTheSealedKeysOfItsTree(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	recipients := clitest.TempFile(t, "id.pub", identity.Recipient().String())
	entry := func(name string) string { return name + ": " + keystest.SealedValue(t, "app."+name) + "\n" }
	wantKeys := func(want string) {
		t.Helper()
		p.Want(p.Run(cli.OK, "list", "--keys", "app.>"), "^"+want+"$")
	}
	old, rotated := entry("old"), entry("rotated")
	p.Deploy(cli.OK, "a: 1\n"+old+rotated)
	p.Run(cli.OK, "put", "app.own", "secret", "--seal", recipients)
	p.Deploy(cli.OK, "a: 2\n"+old+rotated)
	p.Run(cli.OK, "put", "app.rotated", "new", "--seal", recipients)
	p.startHost("status.web", "app.>")
	p.finish(p.start("a: bad"), cli.Failing)
	wantKeys("app.a\napp.old\napp.own\napp.rotated\n")
	p.Deploy(cli.Differs, "a: 2", "--dry-run", "--exit-code")
	p.Want(p.Deploy(cli.OK, "a: 2"), `keeping 2 sealed keys`)
	wantKeys("app.a\napp.own\napp.rotated\n")

	record, err := p.n.Get(t.Context(), "locks.app.deploy.record.app")
	own, failure := p.n.Get(t.Context(), "app.own")
	if err != nil || failure != nil {
		t.Fatal(err, failure)
	}
	p.put("locks.app.deploy.record.app", fmt.Sprintf(`{"sealed":{"app.own":%d},%s`, own.Revision, record.Value[1:]))
	p.Deploy(cli.OK, "a: 2")
	wantKeys("app.a\napp.own\napp.rotated\n")
}

func TestDeployLeavesALongerPrefixToItsOwnDeploy(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, webhook: 1}")
	service := []string{"deploy", clitest.TempFile(t, "web.yaml", "{host: db1, port: 80}"), "--prefix=app.web"}
	p.Run(cli.OK, service...)
	p.Want(p.Deploy(cli.OK, "{a: 2}", "--force"), `keeping 2 keys under app.web, which has its own deploy`)
	p.wantKeys("app.a 2 app.web.host db1 app.web.port 80")
	p.Want(p.Deploy(cli.Conflict, "{a: 2, web: {port: 80}}"), `app.web.host \(the deploy of app.web\).*remove the tree's entries under app.web`)
	p.Want(p.Deploy(cli.OK, "{a: 2, web: {port: 80, host: db1}}"), `took over app.web`)
	p.Deploy(cli.OK, "{a: 2}")
	p.wantKeys("app.a 2")
	p.Run(cli.OK, service...)
	p.Deploy(cli.OK, "{a: 2, web: {port: 81}}", "--force")
	p.wantKeys("app.a 2 app.web.port 81")
}

func TestFileOfTheOuterDeployStaysBesideALongerPrefix(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	outer := []string{"deploy", clitest.WriteTree(t, "web.py", "pass"), "--prefix=app"}
	p.Run(cli.OK, outer...)
	p.Run(cli.OK, "deploy", clitest.TempFile(t, "web.yaml", "port: 80"), "--prefix=app.web")
	p.wantKeys("app.web.port 80 app.web.py pass")
	p.Want(p.Run(cli.OK, outer...), `keeping 1 key under app.web`)
}

func TestNoteAllowsOnlyWhatWasNamed(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	p.put("app.a", "first")
	out := p.Deploy(cli.Conflict, "{a: 1, b: 1}")
	p.put("app.b", "later")
	p.Unstick(out)
	out = p.Deploy(cli.Conflict, "{a: 1, b: 1}")
	p.Want(out, `deploy: app.b \([^)]*\);`)
	p.Unstick(out)
	p.put("app.a", "second")
	p.Unstick(p.Deploy(cli.Conflict, "{a: 1, b: 1}"))
	p.Deploy(cli.OK, "{a: 1, b: 1}")

	p.Run(cli.OK, "import", keystest.ConfigFile(t, 101, "v"), "--prefix=app.many")
	out = p.Deploy(cli.Conflict, "{a: 1, b: 1}")
	p.Want(out, `--overwrite 'app.many.>@\d+' --server`)
	p.Unstick(out)
	p.Deploy(cli.OK, "{a: 1, b: 1}")

	for flag, code := range map[string]int{
		"--overwrite=app.a": cli.Usage, "--overwrite=other.a@1": cli.Usage, "--overwrite=app.a@99999": cli.Usage, "--retire=app.>": cli.NotFound,
	} {
		p.Run(code, "deploy", "--prefix=app", flag)
	}
	p.Run(cli.NotFound, "deploy", "--prefix=typo", "--overwrite=typo.a@1")
	p.Deploy(cli.Usage, "{a: 1}", "--overwrite=app.a@1")
}

func TestRevertOrphansNoSealedKey(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, password: "+keystest.SealedValue(t, "app.password")+"}")
	removal := p.Deploy(cli.OK, "{a: 2}")
	p.Deploy(cli.OK, "{a: 2, b: 1}")
	p.Undo(removal)
	p.Unstick(p.Deploy(cli.Conflict, "{a: 1, b: 1}"))
	p.Deploy(cli.OK, "{a: 1, b: 1}")
	p.wantKeys("app.a 1 app.b 1")
}

func TestRecordOfTheLongestPrefixCounts(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{web: {host: db1}}")
	web := []string{"deploy", clitest.TempFile(t, "web.yaml", "host: db3"), "--prefix=app.web"}
	p.put("app.web.host", "db2")
	p.Unstick(p.Run(cli.Conflict, web...))
	p.Run(cli.OK, web...)
	p.Want(p.Deploy(cli.OK, "{web: {host: db4}}"), `took over app.web`)
	p.Run(cli.OK, "delete", "locks.app.deploy.record.app")
	p.Want(p.Run(cli.OK, web...), `there is no record of an earlier deploy of app.web`)
}

func TestDeployDeletesTheRecordsOfEmptyPrefixes(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	for _, prefix := range []string{"app.closed", "app.open"} {
		p.Run(cli.OK, "deploy", clitest.TempFile(t, "a.yaml", "a: 1"), "--prefix", prefix)
	}
	p.Run(cli.OK, "delete", "--all", "app.closed.>")
	p.Deploy(cli.OK, "{a: 1}")
	p.Want(p.Run(cli.OK, "list", "--keys", "locks.app.deploy.record.>"), `^\S+\.app\n\S+\.app.open\n$`)
}

func TestRecordOfTheLastReleaseCounts(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: bad, password: "+keystest.SealedValue(t, "app.password")+"}")
	const key = "locks.app.deploy.record.app"
	stored, err := p.n.Get(t.Context(), key)
	var fields struct {
		Cluster  string `json:"cluster"`
		Revision uint64 `json:"revision"`
	}
	if err != nil || json.Unmarshal(stored.Value, &fields) != nil {
		t.Fatal(err, stored)
	}
	p.put(key, fmt.Sprintf(`{"cluster":%q,"revision":%d,"initial":%[2]d,"unconfirmed":%[2]d,"interrupted":[%[2]d],"sealed":{"app.password":%[2]d}}`, fields.Cluster, fields.Revision))
	p.put("app.a", "2")
	p.startHost("status.web", "app.b")
	p.Deploy(cli.Conflict, "{a: 1, b: bad}")
	p.finish(p.start("{a: 2, b: bad}"), cli.Unconfirmed, `web +failing`, `to undo the unconfirmed deploy`)
	p.wantKeys("app.a 2 app.b bad")
}

func TestDeployInParts(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	large := []string{"deploy", keystest.ConfigFile(t, nats.MaxLargeOperations+1, "v"), "--prefix=app", "--in-parts"}
	p.Run(cli.Usage, append(large, "--rollout=status")...)
	p.beforeBatch(func() { p.put("app.k4000", "hotfix") }, `locks.app.deploy.record`).Run(cli.Conflict, large...)
	p.Unstick(p.Run(cli.Conflict, large...))
	p.Run(cli.OK, large...)
	keystest.WantCount(t, p.n, "v", nats.MaxLargeOperations+1)
	p.put("app.k0000", "hotfix")
	p.Want(p.Run(cli.Conflict, large...), `deploy: app.k0000 \([^)]*\);`)
}

func TestDryRunNamesEveryStop(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{base: {k: 1}, prod: {k: 2}}")
	p.startHost("status.web", "app.prod.>")
	p.put("app.base.k", "hotfix")
	out := p.Deploy(cli.OK, "{base: {k: 1}}", "--dry-run", "--rollout=status", "--rollout=typo")
	p.Want(out, `would stop: .*app.base.k.*\n.*would stop: .*under typo.*\n.*would stop: .*every key of app.prod.>`)
	p.Deploy(cli.Usage, "{base: {k: hotfix}}", "--rollout=status")
	p.Deploy(cli.OK, "{base: {k: hotfix}}", "--rollout=status", "--force")
}

func TestFirstDeployNeedsNoReports(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	term.Want(term.Deploy(cli.Unconfirmed, "{a: 1}", "--rollout=status"), `no consumer reports under status yet`)
	term.Deploy(cli.Failed, "{a: 2}", "--rollout=status")
	term.Want(term.Run(cli.OK, "list", "app.>"), `app.a +1`)
}

func TestDeployStopsUnlessItMayUseItsRecord(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.Logger = slog.New(slog.DiscardHandler)
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: ci, password: p, keys: {write: [app, locks.app.deploy]}}
			{user: blind, password: p, keys: {write: [app, locks.app.deploy.lock]}}
			{user: narrow, password: p, keys: {write: [app, locks.app.deploy.lock], read: locks.app.deploy}}
			{user: reviewer, password: p, keys: {read: app}} ] }`)
	})
	as := func(user string) keystest.Terminal {
		return keystest.Open(t, "-s", n.NATSURL(), "--user", user, "--password=p")
	}
	ci := as("ci")
	ci.Deploy(cli.OK, "{a: 1, b: 1}")
	ci.Want(as("blind").Deploy(cli.Failed, "{a: 2, b: 1}"), `nothing was written: .* may not read the deploy's record.*"locks.app.deploy"`)
	ci.Want(as("narrow").Deploy(cli.Failed, "{a: 2, b: 1}"), `nothing was written: .* may not write the deploy's record.*"locks.app.deploy"`)
	keystest.WantCount(t, n, "1", 2)
	clitest.Put(t, n, "app.a", "hotfix")
	ci.Deploy(cli.Conflict, "{a: 1, b: 2}")
	ci.Want(as("reviewer").Deploy(cli.Differs, "{a: 1, b: 2}", "--dry-run", "--exit-code", "--rollout=status"), `(?s)not checking for conflicts.*not checking the consumers`)
	ci.Want(as("narrow").Deploy(cli.OK, "{a: hotfix, b: 2}", "--dry-run"), `would stop, because it may not write the record`)
	as("blind").Deploy(cli.OK, "{a: 1, b: 2}", "--force")
}

// Each deploy writes its record twice, so the history soon loses that key's old versions.
func TestHistoryAndRevertOfAllKeysOmitTheRecord(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 0}")
	good := strings.TrimSpace(p.Run(cli.OK, "put", "other", "1"))
	for i := range 6 {
		p.Deploy(cli.OK, fmt.Sprintf("{a: %d}", i+1))
	}
	if listed := p.Run(cli.OK, "history", ">"); strings.Contains(listed, "record") || strings.Contains(listed, "no undo") {
		t.Errorf("the history is affected by the record:\n%s", listed)
	}
	p.Want(p.Run(cli.OK, "history", ">", "--limit=2"), `^revision .*\n  put  app.a .*6\nrevision .*\n  put  app.a .*5\n`)
	p.Want(p.Run(cli.OK, "history", "locks.app.deploy.record.>"), `put  locks.app.deploy.record.app`)
	p.Run(cli.OK, "revert", ">", "--to", good)
	p.wantKeys("app.a 0")
	p.Deploy(cli.Conflict, "{a: 6}")
}

func TestDeployStopsIfItsRecordHasNoRoom(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	n := nodetest.Start(t, func(c *node.Config) {
		c.Logger = slog.New(slog.DiscardHandler)
		c.MaxPrefixBytes = map[string]int64{"locks.app": quota}
	})
	p := pipeline{keystest.Open(t, "-s", n.NATSURL()), n}
	for i, size := 0, quota/2; size > 0; i++ {
		if _, err := n.Put(t.Context(), fmt.Sprint("locks.app.filler", i), make([]byte, size)); err != nil {
			size /= 2
		}
	}
	p.Want(p.Deploy(cli.Failed, "{a: 1}"), `nothing was written: .*locks.app uses`)
	p.wantKeys("")
	p.Want(p.Deploy(cli.OK, "{a: 1}", "--force"), `record is not up to date`)
	p.wantKeys("app.a 1")
}

func TestRecordOfAnotherClusterCountsOnlyWithItsRevisions(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	p.Run(cli.OK, "deploy", clitest.TempFile(t, "old.yaml", "k: 1"), "--prefix=app.old")
	p.put("app.a", "hotfix")
	backup := p.backUp()
	recovered := nodetest.Start(t, func(c *node.Config) { c.FromBackup = backup })
	term := keystest.Open(t, "-s", recovered.NATSURL())
	term.Deploy(cli.Conflict, "{a: 1}")

	// The store cannot tell the deletes since the other record, which must not hide later ones.
	if err := recovered.DisableHistory(t.Context()); err != nil {
		t.Fatal(err)
	}
	term.Deploy(cli.OK, "{a: hotfix, b: 1}")
	term.Run(cli.OK, "delete", "app.b")
	term.Deploy(cli.Conflict, "{a: hotfix, b: 1}")

	restored := clitest.StartNode(t)
	if _, err := restored.Restore(t.Context(), strings.NewReader(clitest.ReadFile(backup))); err != nil {
		t.Fatal(err)
	}
	p.Want(keystest.Open(t, "-s", restored.NATSURL()).Deploy(cli.OK, "{a: 1}"), `there is no record`)
}

func TestHotfixIsNotTakenForAnAnnouncedWrite(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	const key = "locks.app.deploy.record.app"
	var announced string
	p.beforeBatch(func() {
		if stored, err := p.n.Get(t.Context(), key); err == nil {
			announced = string(stored.Value)
		}
		p.Run(cli.OK, "put", "app.a", "3", "-m", "by hand")
	}, `"key":"app.a"`).Deploy(cli.Conflict, "{a: 2}")
	p.Run(cli.OK, "put", key, announced) // as if that deploy had crashed
	p.Deploy(cli.Conflict, "{a: 2}")
}

func TestTreeCanStateThatItHasNoKeys(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1}")
	p.Deploy(cli.Usage, "")
	p.Run(cli.Usage, "deploy", clitest.WriteTree(t, "other.yaml", "{}"), "--prefix=app")
	p.Deploy(cli.OK, "{}")
	p.wantKeys("")
}
