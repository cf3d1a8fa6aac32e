//go:build released

package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

func init() {
	if last := 1 + slices.IndexFunc(releases, func(r releaseRow) bool { return r.version == "0.13" }); underTest != 0 && underTest != last {
		deselected = append(deselected, "^TestRollbackIgnoresSavedEvents$") // 0.13 is the last release without that file
	}
}

// TestRollbackIgnoresSavedEvents: the release starts on a directory with the file events, and
// leaves it there. What it purges does not come back from that file after the next upgrade.
func TestRollbackIgnoresSavedEvents(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	startProgram(t, released(t, "node"), dir).stop() // the release chooses the log format
	n := startNode(t, dir, "--max-log-bytes", "1048576")
	n.mustPut("token", "hunter2")
	for range 4 {
		n.mustPut("large", strings.Repeat("x", 500_000))
	}
	eventually(t, "the node has a snapshot", func() bool {
		found, _ := fs.Glob(os.DirFS(dir), "snapshots/*[0-9]")
		return len(found) > 0
	})
	n.stop()
	if file, err := os.ReadFile(filepath.Join(dir, "events")); err != nil || !strings.Contains(string(file), "hunter2") {
		t.Fatalf("the stop has not saved the value: %v", err)
	}

	n = startProgram(t, released(t, "node"), dir)
	if e, err := n.client().Get(t.Context(), "token"); err != nil || string(e.Value) != "hunter2" {
		t.Fatalf("after the rollback, the value is %q, %v", e.Value, err)
	}
	if _, err := n.client().Delete(t.Context(), "token", nats.Purge()); err != nil {
		t.Fatal(err)
	}
	n.stop()

	n = startNode(t, dir)
	p := start(t, filepath.Join(bin, "watchcast"), "watch", "token", "--every", "--from", "0", "--count", "1", "--server", n.url)
	if code := p.exit(); code != 1 || strings.Contains(p.output(), "hunter2") {
		t.Errorf("after the upgrade, a replay exits with code %d and prints %q; want 1 and no value", code, p.output())
	}
}
