package deploy_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/keystest"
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
		"a put":                      {[]string{"put app.c x -m down"}, second, cli.Conflict, `app.c \(revision \d+ by .*: "down"\)`},
		"a new key":                  {[]string{"put app.new x"}, second, cli.Conflict, "app.new"},
		"a delete":                   {[]string{"delete app.c"}, second, cli.Conflict, "app.c"},
		"a purge":                    {[]string{"delete app.c --purge"}, second, cli.Conflict, "app.c"},
		"a put and then a new type":  {[]string{"put app.c 5 -m down", "{c: '5'}"}, second, cli.Conflict, `"down"`},
		"a committed fix":            {[]string{"put app.c x"}, "{a: 3, b: 2, c: x, d: 1, added: 1}", cli.OK, "^"},
		"a key that the tree edits":  {[]string{"put app.c x"}, "{a: 2, b: 2, c: y, d: 1, added: 1}", cli.OK, "replaced .*app.c"},
		"a key that the tree drops":  {[]string{"put app.c x"}, "{a: 2, b: 2, d: 1, added: 1}", cli.OK, "replaced .*app.c"},
		"half of a batch":            {[]string{"{c: x, d: x}"}, "{a: 2, b: 2, c: y, d: 1, added: 1}", cli.Conflict, `deploy: app.d \(`},
		"half of a deletion":         {[]string{"delete app.c", "delete app.d"}, "{a: 2, b: 2, d: 1, added: 1}", cli.Conflict, "app.d"},
		"half of a bulk deletion":    {[]string{"--delete {a: 2, b: 2, added: 1}"}, "{a: 2, b: 2, d: 1, added: 1}", cli.Conflict, "app.d"},
		"a revert":                   {[]string{"UNDO"}, "{a: 2, b: 2, c: 2, d: 1, added: 1}", cli.Conflict, "app.a, app.added, app.b"},
		"a revert and its fix":       {[]string{"UNDO"}, "{a: 3, b: 2, c: 1, d: 1, added: 1}", cli.OK, "replaced .*app.a, app.added, app.b"},
		"a partly committed revert":  {[]string{"UNDO"}, "{a: 1, b: 2, c: 1, d: 1, added: 1}", cli.OK, "replaced .*app.added, app.b"},
		"a fix beside another's put": {[]string{"UNDO", "put app.b x"}, "{a: 3, b: 2, c: 1, d: 1, added: 1}", cli.Conflict, `deploy: app.b \(`},
		"a withdrawn put":            {[]string{"put app.c x", "put app.c 1"}, "{a: 2, b: 2, c: 2, d: 1, added: 1}", cli.OK, "^"},
		"a TTL":                      {[]string{"put app.c x --ttl=1h", "put app.d x --ttl=1h", "delete app.d"}, second, cli.OK, "^"},
		"a type":                     {[]string{"{c: '1'}"}, second, cli.OK, "^"},
		"an empty prefix":            {[]string{"delete --all app.>"}, second, cli.OK, "^"},
		"an unreadable record":       {[]string{"put app.c x", "put locks.app.deploy.record.app ["}, second, cli.OK, "^"},
		"another cluster's record":   {[]string{"put app.c x", `put locks.app.deploy.record.app {"cluster":"0","revision":2}`}, second, cli.OK, "^"},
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
				p.Deploy(cli.OK, c.tree, "--force")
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
	p := startPipeline(t, "{a: 1, b: 1}")
	p.startHost("status.web", "app.>")
	p.Run(cli.OK, "put", "app.a", "hotfix", "-m", "mine")
	p.finish(p.start("{a: 1, b: bad}", "--force"), cli.Failing)
	p.Want(p.Deploy(cli.Conflict, "{a: 1, b: 2}"), `app.a .*"mine"`)
}

func TestHotfixDuringADeployStopsItAndTheNextOne(t *testing.T) {
	t.Parallel()
	p := startPipeline(t, "{a: 1, b: 1}")
	term := p.beforeBatch(func() { p.put("app.b", "hotfix") }, `"key":"app.b"`)
	term.Deploy(cli.OK, "{a: 1, b: 2}") // the tree has changed that key
	term = p.beforeBatch(func() { p.put("app.a", "hotfix"); p.put("app.b", "hotfix") }, `"key":"app.b"`)
	term.Deploy(cli.Conflict, "{a: 1, b: 3}")
	p.Deploy(cli.Conflict, "{a: 1, b: 3}")
}

// A deploy that loses its lock cannot update its record, which then looks as after a crash.
func TestDeployRecognizesTheWriteOfOneThatCrashed(t *testing.T) {
	t.Parallel()
	for _, history := range []bool{true, false} {
		p := startPipeline(t, "{a: 1, b: 1}")
		if !history {
			if err := p.n.DisableHistory(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		p.Want(p.beforeBatch(p.breakLock, `"key":"app.a"`).Deploy(cli.OK, "{a: 2, b: 1}"), `record is not up to date`)
		p.put("app.b", "hotfix")
		p.Want(p.Deploy(cli.Conflict, "{a: 1, b: 1}"), `deploy: app.b \(revision [^)]*\);`)
		p.Deploy(cli.OK, "{a: 1, b: hotfix}")

		p.startHost("status.web", "app.>")
		p.beforeBatch(p.breakLock, "rollback of revision").Deploy(cli.Failing, "{a: bad, b: 2}", "--rollout=status")
		p.Deploy(cli.OK, "{a: 1, b: 2}")
	}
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
	p.Want(p.Deploy(cli.Conflict, "{a: 2, web: {port: 80}}"), `app.web has its own deploy, and this tree would delete app.web.host`)
	p.Want(p.Deploy(cli.OK, "{a: 2, web: {port: 80, host: db1}}"), `took over app.web`)
	p.Deploy(cli.OK, "{a: 2}")
	p.wantKeys("app.a 2")
	p.Run(cli.OK, service...)
	p.Deploy(cli.OK, "{a: 2, web: {port: 81}}", "--force")
	p.wantKeys("app.a 2 app.web.port 81")
}

func TestDeployEmptiesNoLayerByAccident(t *testing.T) {
	t.Parallel()
	const prod = "env/prod.yaml"
	for name, c := range map[string]struct {
		files []string // besides defaults.yaml
		flag  string
		code  int
	}{
		"renamed":          {[]string{"env/production.yaml", "k: 2"}, "", cli.Usage},
		"deleted":          {nil, "", cli.Usage},
		"truncated":        {[]string{prod, ""}, "", cli.Usage},
		"truncated JSON":   {[]string{"env/prod.json", ""}, "", cli.Usage},
		"only a newline":   {[]string{prod, "\n"}, "", cli.Usage},
		"forced":           {[]string{prod, ""}, "--force", cli.OK},
		"an empty map":     {[]string{prod, "{}"}, "", cli.OK},
		"a comment":        {[]string{prod, "# nothing"}, "", cli.OK},
		"a file above":     {[]string{"env.yaml", "test: {k: 1}"}, "", cli.OK},
		"a folder":         {[]string{"env/prod/db.yaml", "{}"}, "", cli.OK},
		"a new empty file": {[]string{prod, "k: 2", "new.yaml", ""}, "", cli.OK},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clitest.StartNode(t)
			term := keystest.Open(t, "-s", n.NATSURL())
			term.Run(cli.OK, "deploy", clitest.WriteTree(t, "defaults.yaml", "k: 1", prod, "k: 2", "single.yaml", "k: 1"), "--prefix=app")
			clitest.Put(t, n, "status.web.1", `{"state": "ok", "exited": true, "digests": {"app.defaults.>": "0-00000000", "app.env.prod.>": "0-00000000"}}`)
			clitest.Put(t, n, "status.jobs.1", `{"state": "ok", "exited": true, "digests": {"app.single.>": "0-00000000"}}`)
			args := []string{"deploy", clitest.WriteTree(t, append(c.files, "defaults.yaml", "k: 1")...), "--prefix=app", "--rollout=status", "--wait=1ms"}
			if c.code == cli.OK { // the consumers are down
				term.Run(cli.Unconfirmed, append(args, strings.Fields(c.flag)...)...)
				return
			}
			term.Run(c.code, args...)
			term.Want(term.Run(cli.OK, "list", "app.env.>"), `app.env.prod.k +2`)
		})
	}
}

func TestDeployNamesSkippedAndBadFiles(t *testing.T) {
	t.Parallel()
	term := keystest.Open(t, "-s", clitest.StartNode(t).NATSURL())
	tree := clitest.WriteTree(t, "a.yaml", "k: [", "b.json", "{", "c.yaml", "k: 1", "worker/.env", "K=1")
	term.Want(term.Run(cli.Usage, "deploy", tree, "--prefix=app"), `^watchcast deploy: .*a.yaml.*\nwatchcast deploy: .*b.json.*\n$`)
	for _, name := range []string{"a.yaml", "b.json"} {
		if err := os.Remove(filepath.Join(tree, name)); err != nil {
			t.Fatal(err)
		}
	}
	term.Want(term.Run(cli.OK, "deploy", tree, "--prefix=app"), `skipping the hidden file .*worker.\.env`)
	term.Want(term.Run(cli.OK, "deploy", keystest.ConfigFile(t, 23, "v"), "--prefix=many"), `\n(.*: created many.*\n){20}.*: created 3 more\n`)
}

// The record needs no right beyond those of the lock, and a user who lacks them deploys without it.
func TestDeployNeedsNoRightForItsRecord(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) {
		c.Logger = slog.New(slog.DiscardHandler)
		c.NATSConfig = clitest.TempFile(t, "users.conf", `authorization { timeout: 30, users = [
			{user: ci, password: p, keys: {write: [app, locks.app.deploy]}}
			{user: narrow, password: p, keys: {write: [app, locks.app.deploy.lock]}}
			{user: reviewer, password: p, keys: {read: app}} ] }`)
	})
	as := func(user string) keystest.Terminal {
		return keystest.Open(t, "-s", n.NATSURL(), "--user", user, "--password=p")
	}
	as("ci").Deploy(cli.OK, "{a: 1, b: 1}")
	clitest.Put(t, n, "app.a", "hotfix")
	as("ci").Deploy(cli.Conflict, "{a: 1, b: 2}")
	as("reviewer").Want(as("reviewer").Deploy(cli.Differs, "{a: 1, b: 2}", "--dry-run", "--exit-code"), `^~ app.a .*\n~ app.b .*\n.* planned at .*\n$`)
	as("narrow").Deploy(cli.OK, "{a: 1, b: 2}")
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

func TestDeployNeedsNoRoomForItsRecord(t *testing.T) {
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
	p.Want(p.Deploy(cli.OK, "{a: 1}"), `record is not up to date`)
	p.wantKeys("app.a 1")
}
