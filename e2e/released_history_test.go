//go:build released

package e2e

import (
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/nats"
)

// retention runs watchcast retention and returns its output, whatever the exit code.
func retention(http string, args ...string) string {
	out, _ := proctest.CombinedOutput(exec.Command(filepath.Join(bin, "watchcast"), append([]string{"retention", "--http", http}, args...)...))
	return string(out)
}

func (n node) mustPut(key, value string) {
	n.t.Helper()
	if _, err := n.client().Put(n.t.Context(), key, []byte(value)); err != nil {
		n.t.Fatal(err)
	}
}

// wantHistory compares the values in the history of a key, newest first.
func (n node) wantHistory(key string, want ...string) {
	n.t.Helper()
	versions, err := n.client().History(n.t.Context(), key)
	var got []string
	for _, v := range versions {
		got = append(got, string(v.Value))
	}
	if !slices.Equal(got, want) {
		n.t.Errorf("the history of %s is %q, %v; want %q", key, got, err, want)
	}
}

// TestMigrationToHistory takes the data of a release to the latest format. Until history is
// enabled, writes with authors and purges leave the data readable by that release.
func TestMigrationToHistory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := startProgram(t, released(t, "node"), dir)
	fill(old, "")
	if _, err := old.client().History(t.Context(), "app.color"); !errors.Is(err, &nats.Error{Code: nats.CodeOldMember}) {
		t.Errorf("the history at a released node: %v", err)
	}
	old.stop()

	now := startNode(t, dir)
	mustMatch(t, "after the upgrade", retention(httpURL(now)), `history is off`)
	now.mustPut("app.color", "red")
	if _, err := now.client().Delete(t.Context(), "b.1", nats.Purge()); err != nil {
		t.Fatal(err)
	}
	want := now.holds()
	wantData := func(n node, when string) {
		t.Helper()
		if got := n.holds(); !slices.Equal(got, want) {
			t.Fatalf("%s the keys are\n%s\nwant\n%s", when, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
	now.stop()
	if release(t) > v01 { // there is no rollback to 0.1
		old = startProgram(t, released(t, "node"), dir)
		wantData(old, "after a rollback")
		old.stop()
	}

	now = startNode(t, dir)
	mustMatch(t, "enabling history", retention(httpURL(now), "on"), `history is on`)
	wantData(now, "with history")
	now.mustPut("app.color", "rde")
	now.stop()

	if release(t) > v01 { // 0.1 skips log entries that it does not understand instead of stopping
		tooOld := start(t, released(t, "node"), "--data", dir, "--nats", "127.0.0.1:0", "--http", "127.0.0.1:0")
		if code := tooOld.exit(); code == 0 {
			t.Error("the release accepts a newer format")
		}
		mustMatch(t, "the released node", tooOld.output(), `newer version`)
	}
	now = startNode(t, dir)
	now.wantHistory("app.color", "rde", "red")
	run(t, filepath.Join(bin, "watchcast"), "revert", "app.color", "-s", now.url)
	now.wantHistory("app.color", "red", "rde", "red")
}

// TestReleasedHistorySurvives: the versions that a release recorded survive an upgrade, a rollback,
// and a restore of its backup.
func TestReleasedHistorySurvives(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := startProgram(t, released(t, "node"), dir)
	fill(old, "")
	backup := filepath.Join(t.TempDir(), "backup")
	run(t, released(t, "node"), "backup", backup, "--http", strings.TrimPrefix(httpURL(old), "http://"))
	old.stop()

	now := startNode(t, dir)
	now.wantHistory("app.color", "green", "blue")
	run(t, filepath.Join(bin, "watchcast"), "revert", "app.color", "-s", now.url)
	now.wantHistory("app.color", "blue", "green", "blue")
	now.stop()

	old = startProgram(t, released(t, "node"), dir)
	old.wantHistory("app.color", "blue", "green", "blue")
	old.stop()

	now = startNode(t, t.TempDir())
	run(t, filepath.Join(bin, "node"), "restore", backup, "--http", strings.TrimPrefix(httpURL(now), "http://"))
	now.wantHistory("app.color", "green", "blue")
}

// TestBootstrapWithAReleasedNode: a new leader must not start in a format that an initial member
// cannot read. If that member predates history, history can be enabled once it is upgraded.
func TestBootstrapWithAReleasedNode(t *testing.T) {
	t.Parallel()
	m := newMachines(t)
	nodes := []node{m.start(filepath.Join(bin, "node"), 0), m.start(filepath.Join(bin, "node"), 1), m.start(released(t, "node"), 2)}
	for i := range nodes {
		m.awaitReady(i)
	}
	m.all().mustPut("k", "1")
	want := []string{"3", "2"}
	if release(t) < v04 {
		mustMatch(t, "with a released member", retention(m.HTTP[0], "on"), `n3 runs an older version`)
	} else {
		want = append(want, "1")
	}
	m.all().mustPut("k", "2")
	if code := nodes[2].stop(); code != 0 {
		t.Errorf("the released node exits with code %d:\n%s", code, nodes[2].output())
	}
	m.start(filepath.Join(bin, "node"), 2)
	m.awaitReady(2)
	eventually(t, "history can be enabled", func() bool { return strings.Contains(retention(m.HTTP[0], "on"), "history is on") })
	m.all().mustPut("k", "3")
	m.all().wantHistory("k", want...)
}
