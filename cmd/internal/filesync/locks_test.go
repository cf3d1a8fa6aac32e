package filesync

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func putLock(t *testing.T, n *node.Node, key string) {
	t.Helper()
	_, err := n.Put(t.Context(), key, []byte("holder"), node.TTL(time.Hour))
	must(t, err)
}

// TestSyncOmitsLocks: a setting with a similar name stays, and rollout does not wait for the locks.
func TestSyncOmitsLocks(t *testing.T) {
	t.Parallel()
	for name, patterns := range map[string][]string{"one pattern": {"app.>"}, "layers": {"shared.>", "app.>"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := clitest.StartNode(t), t.TempDir()
			for i := range 20 { // too many to look up by name
				putLock(t, n, fmt.Sprint("app.jobs.lock.", i))
			}
			clitest.Put(t, n, "app.db.lock.timeout", "5")
			r := &repairTest{Command: startSync(t, n.NATSURL(), append(patterns, dir, "--report", "status")...), node: n}
			r.awaitReport(t, "1 of 1")
			putLock(t, n, "app.lock.x7")
			clitest.Put(t, n, "app.db.lock.acquireTimeoutInMillis", "6")
			r.awaitReport(t, "1 of 1")
			if got := files(t, dir); got != "db.lock.acquireTimeoutInMillis=6 db.lock.timeout=5 " {
				t.Errorf("the directory has %s", got)
			}
			r.Stop()
		})
	}
}

// TestFindingLocksNeedsNoFurtherRight: the user may list app.>, but not a narrower pattern.
func TestFindingLocksNeedsNoFurtherRight(t *testing.T) {
	t.Parallel()
	users, dir := filepath.Join(t.TempDir(), "users.conf"), t.TempDir()
	must(t, os.WriteFile(users, []byte(`authorization { users = [{user: app, password: p, permissions: {
		publish: ["kv.list.app", "kv.since.app", "kv.stale.list.app", "kv.stale.since.app", "kv.ack.>"]
		subscribe: ["watch.app.>", "_watch.>", "_INBOX_app.>"]
	}}] }`), 0o600))
	n := nodetest.Start(t, func(c *node.Config) { c.NATSConfig = users })
	putLock(t, n, "app.jobs.lock.x7")
	clitest.Put(t, n, "app.db.lock.timeout", "5")
	var stderr strings.Builder
	code := Sync(t.Context(), []string{"-s", strings.Replace(n.NATSURL(), "://", "://app:p@", 1), "--once", "app.>", dir}, io.Discard, &stderr)
	if got := files(t, dir); code != cli.OK || got != "db.lock.timeout=5 " {
		t.Errorf("exit code %d, and the directory has %s; stderr: %s", code, got, &stderr)
	}
}

func TestSyncOmitsTheRecordsOfDeploys(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	clitest.Put(t, n, "locks.app.deploy.record.app.web", "record")
	clitest.Put(t, n, "locks.app.deploy.record.format", "setting")
	for pattern, want := range map[string]string{"locks.>": "app.deploy.record.format=setting ", "locks.app.deploy.record.>": "app.web=record format=setting "} {
		dir := t.TempDir()
		mustSync(t, n, pattern, dir)
		if got := files(t, dir); got != want {
			t.Errorf("with %s, the directory has %s", pattern, got)
		}
	}
}

func TestSyncWritesTheLocksThatItsPatternAsksFor(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	putLock(t, n, "app.jobs.lock.x7")
	mustSync(t, n, "app.*.lock.*", dir)
	if got := files(t, dir); got != "jobs.lock.x7=holder " {
		t.Errorf("the directory has %s", got)
	}
}

// TestSyncOmitsTheFilesOfNeighbors: such a file neither hides a setting of another layer, nor passes
// its form on to one.
func TestSyncOmitsTheFilesOfNeighbors(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	storeFiles(t, n, "base.conf=file", "web.py=file", "web.yaml.example=file", "web/site.conf=1")
	for patterns, want := range map[string]string{
		"app.web.>": "site.conf=1 ", "app.web.py": "py=file ",
	} {
		dir := t.TempDir()
		if mustSync(t, n, append(strings.Fields(patterns), dir)...); files(t, dir) != want {
			t.Errorf("with %s, the directory has %s; want %s", patterns, files(t, dir), want)
		}
	}

	dir := t.TempDir()
	s := startSync(t, n.NATSURL(), "app.base.>", "app.web.>", dir)
	await := func(want string) { s.Await(want, func() bool { return tree(dir) == want }) }
	await("site.conf=1")
	commit(t, n, nats.Operation{Key: "app.base.py", Value: []byte("2")}, nats.Operation{Key: "app.web.conf", Value: []byte("3")})
	await("conf=3 py=2 site.conf=1")
	commit(t, n, nats.Operation{Key: "app.web.py", Value: []byte("4"), Form: form.Fields{Spelling: form.Plain, Place: form.NoPlace}.Form()})
	await("conf=3 py=4 site.conf=1")
	s.Stop()
}
