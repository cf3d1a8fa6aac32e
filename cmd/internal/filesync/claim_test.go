package filesync

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestSecondSyncOfAFileYields: it changes nothing, says why, and takes over when the first exits. A
// sync with --once still writes.
func TestSecondSyncOfAFileYields(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	file := filepath.Join(dir, "app.env")
	holds := func(value string) func() bool {
		return func() bool { return strings.Contains(clitest.ReadFile(file), value) }
	}
	clitest.Put(t, n, "blue.host", "db1")
	clitest.Put(t, n, "green.host", "db2")
	mustSync(t, n, "blue.>", file)
	blue := startSync(t, n.NATSURL(), "blue.>", file, "--report", "blue-status")
	(&repairTest{Command: blue, node: n}).awaitReportUnder(t, "blue-status", "1 of 1")
	green := &repairTest{Command: startSync(t, n.NATSURL(), "green.>", file, "--report", "status"), node: n}
	green.awaitReport(t, "another watchcast sync (blue.>, from cluster "+n.ClusterID()[:8]+") writes")
	if !holds("db1")() || strings.Contains(green.Stderr.String(), "written") {
		t.Fatalf("the second sync wrote the file: %s", green.Stderr)
	}
	mustSync(t, n, "green.>", file)
	blue.AwaitStderr("restoring")
	blue.Await("the first sync has restored its file", holds("db1"))
	blue.Stop()
	green.Await("the second sync takes over", holds("db2"))
	green.awaitReport(t, "1 of 1")
	green.Stop()
	if left, _ := os.ReadDir(filepath.Join(dir, sideName("", "app.env"))); len(left) != 1 {
		t.Errorf("the side directory has %v, want only the cluster's record", left)
	}
}

// Two processes with the same arguments overlap during a restart.
func TestTwinSyncsShareAFile(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.env")
	clitest.Put(t, n, "app.a", "1")
	first := startSync(t, n.NATSURL(), "app.>", file, "--settle", "1h")
	first.AwaitStderr("written")
	clitest.Put(t, n, "app.a", "2")
	second := startSync(t, n.NATSURL(), "app.>", file)
	second.AwaitStderr("written")
	second.Stop()
	first.Stop()
}

func TestSyncFromAnotherClusterIsNoTwin(t *testing.T) {
	t.Parallel()
	production, staging, file := clitest.StartNode(t), clitest.StartNode(t), filepath.Join(t.TempDir(), "app.env")
	clitest.Put(t, production, "app.db", "production")
	clitest.Put(t, staging, "app.db", "staging")
	first := startSync(t, production.NATSURL(), "app.>", file)
	first.AwaitStderr("written")
	second := startSync(t, staging.NATSURL(), "app.>", file)
	second.AwaitStderr("another watchcast sync")
	if strings.Contains(second.Stderr.String(), "written") {
		t.Errorf("the second sync wrote the file: %s", second.Stderr)
	}
	second.Stop()
	first.Stop()
}

func TestTemplatesOfOneNameAreDifferentSources(t *testing.T) {
	f := &syncFlags{Template: "app.tmpl"}
	first := f.source()
	t.Chdir(t.TempDir())
	if f.source() == first {
		t.Errorf("the source is %q in both directories", first)
	}
}

// The list in a directory accepts the same layers in another order.
func TestTwoSyncsStopFlippingADirectory(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "blue.host", "db1")
	clitest.Put(t, n, "green.host", "db2")
	a, b := startSync(t, n.NATSURL(), "blue.>", "green.>", dir), startSync(t, n.NATSURL(), "green.>", "blue.>", dir)
	a.Await("one of them yields", func() bool { return strings.Contains(a.Stderr.String()+b.Stderr.String(), "another watchcast sync") })
	a.Stop()
	b.Stop()
}
