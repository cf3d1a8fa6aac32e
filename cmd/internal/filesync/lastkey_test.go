package filesync

import (
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/node"
)

// TestSyncAppliesDeletionOfLastKey: the report is then current, also after a restart. It does not
// matter that another key went just before, or that a lock remains.
func TestSyncAppliesDeletionOfLastKey(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		target, file string
		args         []string
	}{
		"directory": {"conf/", "conf/b", nil},
		"file":      {"app.env", "app.env", nil},
		"layers":    {"app.json", "app.json", []string{"shared.>"}},
		"template":  {"out", "out", []string{"--template", clitest.TempFile(t, "tmpl", `{{ range keys ">" }}{{ .Value }}{{ end }}`)}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := clitest.StartNode(t), t.TempDir()
			clitest.Put(t, n, "app.a", "alice")
			clitest.Put(t, n, "app.b", "bob")
			_, err := n.Put(t.Context(), "app.jobs.lock.x", nil, node.TTL(time.Hour))
			must(t, err)
			args := append(c.args, "app.>", dir+"/"+c.target)
			s := startSync(t, n.NATSURL(), append(args, "--report", "status")...)
			awaitCurrent := func() {
				s.Await("rollout succeeds", func() bool {
					return rollout.Rollout(t.Context(), []string{"-s", n.NATSURL(), "status", "--expect", "1"}, io.Discard, io.Discard) == cli.OK
				})
			}
			awaitCurrent()
			for _, key := range []string{"app.a", "app.b"} {
				clitest.Delete(t, n, key)
			}
			awaitCurrent()
			if got := clitest.ReadFile(filepath.Join(dir, c.file)); strings.Contains(got, "bob") {
				t.Errorf("the file still holds %q", got)
			}
			s.Stop()
			mustSync(t, n, args...)
		})
	}
}

// TestSyncKeepsKeysThatVanish: nor does the release of a lock, or a restart, pass for the deletion
// of a last key.
func TestSyncKeepsKeysThatVanish(t *testing.T) {
	t.Parallel()
	for name, vanish := range map[string]func(*testing.T, *node.Node) (uint64, error){
		"together": func(t *testing.T, n *node.Node) (uint64, error) {
			return n.Batch(t.Context(), []node.Op{node.OpDelete("app.a"), node.OpDelete("app.b")})
		},
		"expiry": func(t *testing.T, n *node.Node) (uint64, error) {
			clitest.Delete(t, n, "app.a")
			return n.Put(t.Context(), "app.b", []byte("bob"), node.TTL(time.Second))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := clitest.StartNode(t), t.TempDir()
			clitest.Put(t, n, "app.a", "alice")
			clitest.Put(t, n, "app.b", "bob")
			_, err := n.Put(t.Context(), "app.jobs.lock.x", nil, node.TTL(time.Hour))
			must(t, err)
			s := startSync(t, n.NATSURL(), "app.>", dir)
			s.AwaitStderr("written")
			_, err = vanish(t, n)
			must(t, err)
			clitest.Delete(t, n, "app.jobs.lock.x")
			s.AwaitStderr("no key matches")
			s.Stop()
			if code, _ := syncOnce(t, n, "app.>", dir); code != cli.Failed || !strings.Contains(files(t, dir), "b=bob") {
				t.Errorf("after a restart: exit code %d, files %s", code, files(t, dir))
			}
		})
	}
}
