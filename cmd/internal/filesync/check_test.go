//go:build unix

package filesync

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
)

// A rejected update leaves no trace: changed and deleted files are back with their modes, new ones
// are gone, and the command does not run. A restart does not put the rejected files in place again.
func TestCheckKeepsTheLastGoodFiles(t *testing.T) {
	t.Parallel()
	for _, checked := range []string{"conf", "{}"} {
		n, root := clitest.StartNode(t), t.TempDir()
		dir, log := filepath.Join(root, "conf"), filepath.Join(root, "log")
		args := []string{"app.>", dir + "/", "--settle", "0", "--check", fmt.Sprintf("cd '%s'; echo check >> log; ! grep -rq typo %s", root, checked),
			"--", "sh", "-c", `echo reload >> "$0"`, log}
		clitest.Put(t, n, "app.a", "1")
		clitest.Put(t, n, "app.b", "2")
		clitest.Put(t, n, "app.same", "3")
		mustSync(t, n, args...)
		if err := os.Chmod(dir+"/b", 0o640); err != nil {
			t.Fatal(err)
		}
		s := startSync(t, n.NATSURL(), args...)
		clitest.Put(t, n, "app.same", "4")
		s.Await("the second reload", func() bool {
			due, _ := commandDue(dir, "")
			return strings.Count(clitest.ReadFile(log), "reload") == 2 && !due
		})

		clitest.Put(t, n, "app.a", "typo")
		clitest.Delete(t, n, "app.b")
		clitest.Put(t, n, "app.new", "5")
		a, _ := n.Get(t.Context(), "app.a")
		last, _ := n.Get(t.Context(), "app.new")
		s.AwaitStderr(fmt.Sprintf("rejected revision %d and kept %s/ as it was: the check failed: exit status 1; changed keys: app.new (revision %[1]d), app.a (revision %[3]d), app.b (deleted)\n", last.Revision, dir, a.Revision))
		s.Stop()
		before := clitest.ReadFile(log)
		s = startSync(t, n.NATSURL(), args...)
		s.AwaitStderr("rejected the same files earlier; newest keys: app.new")
		info, err := os.Stat(dir + "/b")
		if got := files(t, dir); got != "a=1 b=2 same=4 " || err != nil || info.Mode().Perm() != 0o640 {
			t.Fatalf("%s: the files are %s; b: %v, %v", checked, got, info, err)
		}
		if got := clitest.ReadFile(log); got != before || strings.Count(got, "reload") != 2 {
			t.Errorf("%s: want two reloads and no further commands; the commands that ran:\n%s", checked, got)
		}

		clitest.Put(t, n, "app.a", "fixed")
		s.AwaitStderr("match the keys again")
		if got := files(t, dir); got != "a=fixed new=5 same=4 " || !strings.HasSuffix(clitest.ReadFile(log), "check\nreload\n") {
			t.Errorf("%s: after the fix the files are %s, and the log is %q", checked, got, clitest.ReadFile(log))
		}
		s.Stop()
	}
}

// With {}, the live file is untouched during the check, and the copy has the same name and
// neighbors.
func TestCheckOfACopy(t *testing.T) {
	n, dir, temp := clitest.StartNode(t), t.TempDir(), filepath.Join(t.TempDir(), "it's $odd")
	if err := os.Mkdir(temp, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", temp)
	t.Chdir(dir)
	clitest.Put(t, n, "app.a", "new")
	clitest.WriteFile(t, "app.properties", "a=old\n")
	clitest.WriteFile(t, "included", "neighbor\n")
	code, output := syncOnce(t, n, "app.>", "app.properties", "--check", `{ basename {}; cat "{}" "$(dirname {})/included" app.properties; } > seen; false`)
	if got := clitest.ReadFile("seen"); code != cli.Failed || got != "app.properties\na=new\nneighbor\na=old\n" || clitest.ReadFile("app.properties") != "a=old\n" {
		t.Errorf("exit code %d: %s; the check saw %q", code, output, got)
	}
	if left, _ := os.ReadDir(temp); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// The copy has the mode of the live file, or --mode if there is none yet, so a script can check
// itself.
func TestCopyHasTheFileMode(t *testing.T) {
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "#!/bin/sh\n")
	clitest.Put(t, n, "app.b", "#!/bin/sh\n")
	mustSync(t, n, "app.>", dir, "--mode", "0700", "--check", "{}/a && {}/b")
	clitest.Put(t, n, "app.a", "#!/bin/sh\ntrue\n")
	clitest.Put(t, n, "app.new", "data")
	mustSync(t, n, "app.>", dir, "--check", "{}/a && {}/b && test ! -x {}/new")
}

// A rejection can have a cause outside the files, so they are checked again soon, without a change
// to the keys.
func TestRejectedFilesAreCheckedAgain(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	s := startSync(t, n.NATSURL(), "app.>", dir+"/conf/", "--check", fmt.Sprintf("cd '%s'; echo >> runs; test $(wc -l < runs) -ge 3", dir))
	s.AwaitStderr("match the keys again")
	if got := files(t, dir+"/conf"); got != "a=1 " || strings.Count(s.Stderr.String(), "rejected") != 1 {
		t.Errorf("files = %s, want a=1 and one rejection in the log:\n%s", got, s.Stderr)
	}
}

func TestRecheckDelayDoubles(t *testing.T) {
	t.Parallel()
	c := new(checker)
	for _, update := range []string{"first", "second"} {
		for _, seconds := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
			if got, want := c.nextDelay([]byte(update)), seconds*time.Second; got < want/2 || got > want*3/2 {
				t.Errorf("the %s update is checked again after %v; want about %v", update, got, want)
			}
		}
	}
}

// A check that hangs, or is stopped together with sync, has not passed.
func TestUnfinishedCheckRollsBack(t *testing.T) {
	t.Parallel()
	n, path := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.properties")
	clitest.Put(t, n, "app.a", "new")
	clitest.WriteFile(t, path, "a=old\n")
	s := startSync(t, n.NATSURL(), "app.>", path, "--check", "trap 'exit 0' TERM; echo checking >&2; while :; do sleep 0.1; done")
	s.AwaitStderr("checking")
	s.Stop()
	if clitest.ReadFile(path) != "a=old\n" {
		t.Errorf("after a stop the file contains %q, want the old content", clitest.ReadFile(path))
	}
	if code, output := syncOnce(t, n, "app.>", path, "--check", "sleep 1000", "--command-timeout", "50ms"); code != cli.Failed || clitest.ReadFile(path) != "a=old\n" {
		t.Errorf("after a timeout: exit code %d: %s; the file contains %q", code, output, clitest.ReadFile(path))
	}
}

func TestUndoStaysInItsDirectory(t *testing.T) {
	t.Parallel()
	n, root := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	mustSync(t, n, "app.>", root+"/conf/")
	clitest.WriteFile(t, root+"/outside", "kept")
	plantSideFile(t, root+"/conf", undoFile, "", `{"remove": ["../outside"]}`)
	if code, output := syncOnce(t, n, "app.>", root+"/conf/"); code != cli.Failed || !strings.Contains(output, "corrupt") || clitest.ReadFile(root+"/outside") != "kept" {
		t.Errorf("exit code %d: %s", code, output)
	}
}

func TestSyncOwner(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), filepath.Join(t.TempDir(), "conf")+"/"
	clitest.Put(t, n, "app.a", "1")
	for _, bad := range []string{"no-such-user", ":no-such-group", ":", "-5"} {
		if code, output := syncOnce(t, n, "app.>", dir, "--owner="+bad); code != cli.Usage {
			t.Errorf("--owner %s: exit code %d: %s", bad, code, output)
		}
	}
	if os.Geteuid() != 0 {
		if code, output := syncOnce(t, n, "app.>", dir, "--owner", "root"); code != cli.Failed || !strings.Contains(output, "not permitted") {
			t.Errorf("--owner as an unprivileged user: exit code %d, want a permission error: %s", code, output)
		}
		t.Skip("only root can change a file's owner")
	}
	owners := func() (all string) {
		for _, path := range []string{dir, dir + "a"} {
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			all += fmt.Sprint(*atomicfile.OwnerOf(info))
		}
		return all
	}
	for _, step := range [][2]string{{"12:34", "{12 34}{12 34}"}, {":56", "{12 34}{12 56}"}, {"root", "{12 34}{0 56}"}} {
		mustSync(t, n, "app.>", dir, "--owner", step[0])
		if owners() != step[1] {
			t.Errorf("--owner %s: the directory and the file have %s; want %s", step[0], owners(), step[1])
		}
	}
}

func TestUndoOfASingleFileLeavesItsNeighbors(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "1")
	clitest.WriteFile(t, dir+"/neighbor", "kept")
	plantSideFile(t, dir, undoFile, "app.env", `{"remove": ["neighbor"]}`)
	if code, output := syncOnce(t, n, "app.>", dir+"/app.env"); code != cli.Failed || clitest.ReadFile(dir+"/neighbor") != "kept" {
		t.Errorf("exit code %d: %s", code, output)
	}
}

// An operator creates the file of a rejected key by hand. Sync neither overwrites nor deletes it.
func TestRejectedKeyOwnsNoFile(t *testing.T) {
	t.Parallel()
	for _, synced := range []bool{false, true} {
		n, dir := clitest.StartNode(t), t.TempDir()
		clitest.Put(t, n, "app.a", "1")
		if synced {
			mustSync(t, n, "app.>", dir)
		}
		clitest.Put(t, n, "app.extra", "typo")
		if code, output := syncOnce(t, n, "app.>", dir, "--check", "false"); code != cli.Failed {
			t.Fatalf("exit code %d: %s", code, output)
		}
		clitest.WriteFile(t, dir+"/extra", "mine")
		if code, output := syncOnce(t, n, "app.>", dir, "--check", "true"); code != cli.Usage || !strings.Contains(output, "already exists") {
			t.Errorf("exit code %d: %s", code, output)
		}
		clitest.Delete(t, n, "app.extra")
		mustSync(t, n, "app.>", dir, "--check", "true")
		if files(t, dir) != "a=1 extra=mine " {
			t.Errorf("files = %s, want a=1 extra=mine", files(t, dir))
		}
	}
}

func TestRecursiveCheckSeesNoOldContent(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "app.a", "typo")
	mustSync(t, n, "app.>", dir)
	clitest.Put(t, n, "app.a", "fixed")
	mustSync(t, n, "app.>", dir, "--check", fmt.Sprintf("! grep -r typo '%s'", dir))
}

// Earlier releases wrote no padding, and a power failure can leave zeros in it.
func TestUndoAcceptsAnyPadding(t *testing.T) {
	t.Parallel()
	for _, padding := range []string{"", "  ", " \x00"} {
		dir := t.TempDir()
		plantSideFile(t, dir, undoFile, "", `{"restore":[{"Name":"a","Data":"MQ==","Mode":384}]}`+padding)
		if err := undoInterrupted(dir, ""); err != nil || files(t, dir) != "a=1 " {
			t.Errorf("with padding %q: %v; the files are %s", padding, err, files(t, dir))
		}
	}
}

// Each file reserves a block, however small it is. The test is not parallel, because it measures
// the whole process.
func TestUndoPaddingTakesNoMemory(t *testing.T) {
	const blocks = 8192
	dir, err := atomicfile.Lock(t.TempDir())
	must(t, err)
	defer dir.Close()
	plantSideFile(t, dir.Name(), undoFile, "", "{}")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	must(t, padUndo(dir, "", blocks))
	must(t, undo(dir, ""))
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used >= blocks*blockSize {
		t.Errorf("padding for %d files allocated %d bytes", blocks, used)
	}
}
