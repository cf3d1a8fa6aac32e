//go:build unix

package filesync

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/node"
)

// startHungCheck starts a sync of db.> whose check hangs until pass is called, and then reads its copy.
func startHungCheck(t *testing.T, n *node.Node, target string) (s *clitest.Command, pass func()) {
	t.Helper()
	signals := t.TempDir()
	check := fmt.Sprintf("cd '%s'; echo yes > started; until test -e pass; do sleep 0.02; done; grep -rq old {}", signals)
	s = startSync(t, n.NATSURL(), "db.>", target, "--once", "--check", check, "--command-timeout", "1h")
	s.Await("the check starts", func() bool { return clitest.ReadFile(signals+"/started") == "yes\n" })
	return s, func() { clitest.WriteFile(t, signals+"/pass", "") }
}

// Without a temporary directory, the copy is next to the files, where the other sync must not sweep it.
func TestHungCheckDelaysNoOtherTarget(t *testing.T) {
	n := clitest.StartNode(t)
	clitest.Put(t, n, "db.pool", "old")
	clitest.Put(t, n, "web.color", "red")
	for _, temp := range []string{t.TempDir(), filepath.Join(t.TempDir(), "missing")} {
		for target, file := range map[string]string{"/db.env": "/db.env", "/": "/pool"} {
			dir := t.TempDir()
			t.Setenv("TMPDIR", temp)
			hung, pass := startHungCheck(t, n, dir+target)
			other := startSync(t, n.NATSURL(), "web.>", dir+"/web.env", "--once")
			other.Await("the other file is written", func() bool { return strings.Contains(clitest.ReadFile(dir+"/web.env"), "COLOR=red") })
			pass()
			if code := hung.Wait(); code != 0 || !strings.Contains(clitest.ReadFile(dir+file), "old") {
				t.Errorf("%s with TMPDIR=%s: exit code %d: %s", target, temp, code, hung.Stderr)
			}
		}
	}
}

// A second writer of the same target waits, or the slow check's keys would replace its newer ones.
func TestCheckOfACopyKeepsItsTargetLocked(t *testing.T) {
	t.Parallel()
	n := clitest.StartNode(t)
	for file, written := range map[string]string{"db.env": "db.env", "": "pool"} {
		dir := t.TempDir() + "/"
		clitest.Put(t, n, "db.pool", "old")
		hung, pass := startHungCheck(t, n, dir+file)
		locked, err := atomicfile.Lock(dir)
		must(t, err)
		if !isBeingChecked(locked, file) {
			t.Errorf("%s is not locked during its check", dir+file)
		}
		locked.Close()
		clitest.Put(t, n, "db.pool", "new")
		second := startSync(t, n.NATSURL(), "db.>", dir+file, "--once")
		pass()
		if hung.Wait() != 0 || second.Wait() != 0 || !strings.Contains(clitest.ReadFile(dir+written), "new") {
			t.Errorf("%s contains %q: %s%s", written, clitest.ReadFile(dir+written), hung.Stderr, second.Stderr)
		}
	}
}
