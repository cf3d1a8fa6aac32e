package filesync

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

func plantSideFile(t *testing.T, dir, kind, file, content string) {
	t.Helper()
	path := filepath.Join(dir, sideName(kind, file))
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	clitest.WriteFile(t, path, content)
}

// listFiles is a shell command that appends the names of all regular files in dir to log.
func listFiles(dir, log string) string {
	return "cd '" + dir + "' && find . -maxdepth 1 -type f >> '" + log + "'"
}

// TestReaderSeesOnlySyncedFiles: during the check and the command, and after a rejection.
func TestReaderSeesOnlySyncedFiles(t *testing.T) {
	t.Parallel()
	for _, target := range []string{"", "a.env"} {
		n, dir, log := clitest.StartNode(t), t.TempDir(), filepath.Join(t.TempDir(), "log")
		if target != "" {
			clitest.WriteFile(t, dir+"/a.env", "MINE=1\n")
		}
		list := listFiles(dir, log)
		for _, value := range []string{"good", "typo", "fine"} {
			clitest.Put(t, n, "app.a.env", value)
			syncOnce(t, n, "app.>", dir+"/"+target, "--check", list+" && ! grep -q typo a.env", "--", "sh", "-c", list)
		}
		if got := clitest.ReadFile(log); got != strings.Repeat("./a.env\n", 5) {
			t.Errorf("with the target %q, three checks and two commands saw %q; want only a.env", target, got)
		}
	}
}

// TestLegacySideFilesAreAdopted: saved copies are kept, an interrupted check is rolled back, and a
// pending command runs.
func TestLegacySideFilesAreAdopted(t *testing.T) {
	t.Parallel()
	const undo = `{"restore":[{"Name":"a.env","Data":"MQ==","Mode":384}]}`
	for name, c := range map[string]struct {
		target string
		files  map[string]string
		saved  string
	}{
		"0.3": {"a.env", map[string]string{"old-a.env": "mine", "due-a.env": "", "undo-a.env.mark": undo}, "saved=mine "},
		"0.19": {"a.env", map[string]string{
			"old-a.env.saved": "mine", "old-a.env.2.saved": "later", "due-a.env.mark": "", "undo-a.env.mark": undo,
		}, "saved=mine saved.2=later "},
		"directory": {"", map[string]string{"files": "{}", "cluster": "", "due": "", "undo": undo}, "cluster= files={} "},
	} {
		n, dir, log := clitest.StartNode(t), t.TempDir(), filepath.Join(t.TempDir(), "log")
		clitest.WriteFile(t, dir+"/a.env", "unchecked")
		for file, content := range c.files {
			clitest.WriteFile(t, dir+"/.watchcast-"+file, content)
		}
		code, output := syncOnce(t, n, "app.>", dir+"/"+c.target, "--", "sh", "-c", listFiles(dir, log)) // no key matches
		side := files(t, filepath.Join(dir, sideName("", c.target)))
		if code != cli.Failed || files(t, dir) != "a.env=1 " || clitest.ReadFile(log) != "./a.env\n" || side != c.saved {
			t.Errorf("%s: exit code %d, stderr %q, files %q, side files %q; the command saw %q", name, code, output, files(t, dir), side, clitest.ReadFile(log))
		}
	}
}

// The owner of a release can delete it, even if root has run sync there.
func TestSideDirectoryHasItsParentsAccess(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	check := share(t, dir, 0o750)
	mustSync(t, n, "app.>", dir)
	moved := filepath.Join(t.TempDir(), "side")
	must(t, os.Rename(filepath.Join(dir, sideName("", "")), moved), os.RemoveAll(dir), os.Rename(moved, dir))
	check()
}

func TestSideFilesStayInTheirDirectory(t *testing.T) {
	t.Parallel()
	n, dir, outside := clitest.StartNode(t), t.TempDir(), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	must(t, os.Symlink(outside, filepath.Join(dir, sideName("", "a.env"))))
	if code, output := syncOnce(t, n, "app.>", dir+"/a.env", "--", "true"); code != cli.Failed || files(t, outside) != "" {
		t.Errorf("exit code %d, stderr %q, files behind the link %q; want a failure and none", code, output, files(t, outside))
	}
}

func TestOnlyTheClusterRecordRemains(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", dir+"/a.env", "--check", "true", "--", "true")
	if entries, err := os.ReadDir(filepath.Join(dir, sideName("", "a.env"))); err != nil || len(entries) != 1 {
		t.Errorf("the side directory contains %v, %v; want only the cluster's record", entries, err)
	}
}
