package filesync

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// files returns the names of the files of keys in a directory, with their texts.
func files(t *testing.T, dir string) string {
	t.Helper()
	all, err := os.ReadDir(dir)
	if err != nil {
		return err.Error()
	}
	var b strings.Builder
	for _, file := range all {
		if !strings.HasPrefix(file.Name(), ".") {
			fmt.Fprintf(&b, "%s=%s ", file.Name(), clitest.ReadFile(filepath.Join(dir, file.Name())))
		}
	}
	return b.String()
}

// TestSyncDirectory: a directory has a file for each key, also after a time without sync, and files that belong to no
// key stay.
func TestSyncDirectory(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), filepath.Join(t.TempDir(), "conf")+"/"
	clitest.Put(t, n, "app.a.conf", "1")
	clitest.Put(t, n, "app.b.conf", "2")
	clitest.Put(t, n, "other", "x")
	s := startSync(t, n.NATSURL(), "app.>", dir)
	s.Await("all files", func() bool { return files(t, dir) == "a.conf=1 b.conf=2 " })
	clitest.WriteFile(t, dir+"own.conf", "mine")
	clitest.Put(t, n, "app.c.conf", "3")
	clitest.Delete(t, n, "app.a.conf")
	s.Await("the changes", func() bool { return files(t, dir) == "b.conf=2 c.conf=3 own.conf=mine " })
	s.Stop()

	clitest.Delete(t, n, "app.b.conf")
	clitest.Put(t, n, "app.c.conf", "4")
	clitest.WriteFile(t, dir+".watchcast-tmp-X", "left by a killed process")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "c.conf=4 own.conf=mine " {
		t.Errorf("after a time without sync the directory has %s", got)
	}
	if _, err := os.Stat(dir + ".watchcast-tmp-X"); err == nil {
		t.Error("a temporary file of a killed process is still there")
	}
}

// TestSyncRepairsDirectory: each change makes the whole directory equal to the keys, also files that somebody has edited or
// removed.
func TestSyncRepairsDirectory(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for _, key := range []string{"app.a", "app.b", "app.c"} {
		clitest.Put(t, n, key, "1")
	}
	s := startSync(t, n.NATSURL(), "app.>", dir)
	s.Await("the files", func() bool { return files(t, dir) == "a=1 b=1 c=1 " })
	clitest.WriteFile(t, filepath.Join(dir, "a"), "2")
	if err := os.Remove(filepath.Join(dir, "b")); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, n, "app.c", "3")
	s.Await("all files are as the keys", func() bool { return files(t, dir) == "a=1 b=1 c=3 " })
	s.Stop()
}

// TestSyncKeepsForeignFiles: a file that sync has not written is never replaced, and nothing else changes then. If it has
// the value of its key already, it belongs to the key from then on.
func TestSyncKeepsForeignFiles(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.WriteFile(t, filepath.Join(dir, "b"), "mine")
	clitest.Put(t, n, "app.a", "1")
	clitest.Put(t, n, "app.b", "2")
	code, said := syncOnce(t, n, "app.>", dir)
	if code != cli.Usage || !strings.Contains(said, filepath.Join(dir, "b")+" already exists and differs from the key app.b") {
		t.Errorf("exit code %d, said %q", code, said)
	}
	if got := files(t, dir); got != "b=mine " {
		t.Errorf("the directory has %s", got)
	}
	clitest.Put(t, n, "app.b", "mine")
	mustSync(t, n, "app.>", dir)
	clitest.Put(t, n, "app.b", "3")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "a=1 b=3 " {
		t.Errorf("the directory has %s", got)
	}
	if code, said := syncOnce(t, n, ">", dir); code != cli.Usage || !strings.Contains(said, `holds the keys of "app.>"`) {
		t.Errorf("with another pattern: exit code %d, said %q", code, said)
	}
	clitest.Put(t, n, "app.c.json", "4")
	mustSync(t, n, "app.>", dir)
	if code, said := syncOnce(t, n, ">", filepath.Join(dir, "c.json")); code != cli.Usage || !strings.Contains(said, "c.json is a key's file") {
		t.Errorf("for the file of a key: exit code %d, said %q", code, said)
	}
}

// TestSyncStaysInItsDirectory: no key and no link leads to a file elsewhere.
func TestSyncStaysInItsDirectory(t *testing.T) {
	t.Parallel()
	n, top := clitest.StartNode(t), t.TempDir()
	dir, outside := filepath.Join(top, "conf"), filepath.Join(top, "outside")
	clitest.WriteFile(t, outside, "safe")
	for _, key := range []string{"app.x", "app.../outside", "app./" + outside, "app..", "app.." + ownFiles, "app.a/b", "app.a\nb", `app.a\b`} {
		clitest.Put(t, n, key, "bad")
	}
	mustSync(t, n, "app.>", dir+"/")
	if err := os.Remove(filepath.Join(dir, "x")); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(outside, filepath.Join(dir, "x")); err != nil {
		t.Fatal(err)
	}
	clitest.Put(t, n, "app.x", "worse")
	mustSync(t, n, "app.>", dir)
	if clitest.ReadFile(outside) != "safe" || clitest.ReadFile(filepath.Join(dir, "x")) != "worse" {
		t.Errorf("outside of the directory is %q, inside %q", clitest.ReadFile(outside), clitest.ReadFile(filepath.Join(dir, "x")))
	}
	if all, err := os.ReadDir(top); err != nil || len(all) != 2 {
		t.Errorf("beside the directory are %v, %v", all, err)
	}
	if all, err := os.ReadDir(dir); err != nil || len(all) != 10 {
		t.Errorf("the directory has %v, %v; want 8 keys, the list and the id of the cluster", all, err)
	}
}

// TestSyncRenamesInCase: where Host and host are one file, a key that is renamed keeps its file. Two names of one file stand
// for such a file system.
func TestSyncRenamesInCase(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.Host", "1")
	mustSync(t, n, "app.>", dir)
	if err := os.Link(filepath.Join(dir, "Host"), filepath.Join(dir, "host")); err != nil {
		t.Fatal(err)
	}
	clitest.Delete(t, n, "app.Host")
	clitest.Put(t, n, "app.host", "2")
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "host=2 " {
		t.Errorf("the directory has %s", got)
	}
}

// TestSyncDeletesLater: a file that could not be deleted still belongs to sync, and goes the next time.
func TestSyncDeletesLater(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()+"/"
	clitest.Put(t, n, "app.a", "1")
	clitest.Put(t, n, "app.b", "2")
	mustSync(t, n, "app.>", dir)
	clitest.Delete(t, n, "app.b")
	if err := errors.Join(os.Remove(dir+"b"), os.Mkdir(dir+"b", 0o700)); err != nil { // somebody has put a directory there
		t.Fatal(err)
	}
	clitest.WriteFile(t, dir+"b/inside", "")
	if code, said := syncOnce(t, n, "app.>", dir); code != cli.Failed || !strings.Contains(said, "cannot delete "+dir+"b: ") {
		t.Errorf("exit code %d, said %q", code, said)
	}
	if err := os.Remove(dir + "b/inside"); err != nil {
		t.Fatal(err)
	}
	mustSync(t, n, "app.>", dir)
	if got := files(t, dir); got != "a=1 " {
		t.Errorf("the directory has %s", got)
	}
}
