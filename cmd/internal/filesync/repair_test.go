package filesync

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/node"
)

// repairTest is a sync of the key app.a to file.
type repairTest struct {
	*clitest.Command
	node      *node.Node
	link      *faultnet.Link
	dir, file string
	args      []string
}

// eachTarget runs a test with a directory, a single file and a template.
func eachTarget(t *testing.T, test func(*testing.T, *repairTest)) {
	t.Parallel()
	for name, c := range map[string]struct {
		target, file string
		flags        []string
	}{
		"directory": {"conf/", "conf/a", nil},
		"file":      {"app.json", "app.json", []string{"--check", "test -s {}"}},
		"template":  {"app.conf", "app.conf", []string{"--template", clitest.TempFile(t, "tmpl", `a={{ key "a" }}`)}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &repairTest{node: clitest.StartNode(t), dir: t.TempDir()}
			r.link = faultnet.NewLink(t, strings.TrimPrefix(r.node.NATSURL(), "nats://"))
			r.file, r.args = filepath.Join(r.dir, c.file), append([]string{"app.>", r.dir + "/" + c.target}, c.flags...)
			clitest.Put(t, r.node, "app.a", "first")
			test(t, r)
			r.Stop()
		})
	}
}

// start starts sync with a shell command, in which $1 is the file, and waits until that has run.
func (r *repairTest) start(t *testing.T, command string) {
	t.Helper()
	clitest.WriteFile(t, filepath.Join(r.dir, "runs"), "")
	r.Command = startSync(t, r.link.URL(), slices.Concat(r.args,
		[]string{"--", "sh", "-c", `trap 'printf x >> "$0"' EXIT; ` + command, filepath.Join(r.dir, "runs"), r.file})...)
	r.awaitRuns(1)
}

func (r *repairTest) runs() int { return len(clitest.ReadFile(filepath.Join(r.dir, "runs"))) }

func (r *repairTest) awaitRuns(n int) {
	r.Await(fmt.Sprintf("the command has run %d times", n), func() bool { return r.runs() >= n })
}

func (r *repairTest) wantContent(t *testing.T, text string) {
	t.Helper()
	if got := clitest.ReadFile(r.file); !strings.Contains(got, text) {
		t.Fatalf("content = %q, want it to contain %q", got, text)
	}
}

// edit replaces the file in one step, so that a poll cannot see half of the edit.
func (r *repairTest) edit(t *testing.T) {
	t.Helper()
	if err := atomicfile.WriteFile(r.file, []byte("edited"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestSyncRepairsDrift: without any change of the keys, sync restores its files and runs the
// command.
func TestSyncRepairsDrift(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.start(t, "true")
		r.edit(t)
		r.awaitRuns(2)
		r.wantContent(t, "first")
		r.AwaitStderr("which something else has changed or deleted")
	})
}

// TestSyncRepairsOnlyOnce: a file that is rewritten after each reload causes one extra reload, and
// still follows its key.
func TestSyncRepairsOnlyOnce(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.start(t, `cp "$1" "$0.seen"; printf edited >> "$1"`)
		for i, want := range []string{"first", "second"} {
			clitest.Put(t, r.node, "app.a", want)
			r.Await("sync leaves the file alone", func() bool { return strings.Count(r.Stderr.String(), "alone until") > i })
			if seen := clitest.ReadFile(filepath.Join(r.dir, "runs.seen")); r.runs() != 2+i || !strings.Contains(seen, want) {
				t.Fatalf("the command ran %d times, and last saw %q; want %d times and %q", r.runs(), seen, 2+i, want)
			}
		}
	})
}

// TestMissingFileIsAlwaysRestored: that includes a file that the command removes, which must not run
// it in a loop, and one whose edit was left alone.
func TestMissingFileIsAlwaysRestored(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		restored := func() bool { return strings.Contains(clitest.ReadFile(r.file), "first") }
		r.start(t, `rm "$1"`)
		r.awaitRuns(2)
		r.Await("the file is restored after the second run", restored)
		r.edit(t)
		r.AwaitStderr("alone until")
		must(t, os.Remove(r.file))
		r.Await("the edited file is restored after its deletion", restored)
		if r.runs() != 2 {
			t.Errorf("the command ran %d times, want 2", r.runs())
		}
	})
}

func TestMissingFileIsRestoredWhileTheKeysAreRejected(t *testing.T) {
	t.Parallel()
	n, file := clitest.StartNode(t), filepath.Join(t.TempDir(), "app.env")
	clitest.Put(t, n, "app.a", "good")
	s := startSync(t, n.NATSURL(), "app.>", file, "--check", "! grep -q bad {}")
	s.AwaitStderr("written")
	clitest.Put(t, n, "app.a", "bad")
	s.AwaitStderr("rejected")
	must(t, os.Remove(file))
	s.Await("the last good keys are back", func() bool { return strings.Contains(clitest.ReadFile(file), "A=good") })
	s.Stop()
}

func TestSyncWithoutCommandAlwaysRepairs(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.Command = startSync(t, r.link.URL(), r.args...)
		written := func() bool { return strings.Contains(clitest.ReadFile(r.file), "first") }
		for range 2 {
			r.Await("the file is written", written)
			clitest.WriteFile(t, r.file, "")
		}
		if slices.Contains(r.args, "--check") {
			r.AwaitStderr("alone until")
		} else {
			r.Await("the file is restored again", written)
		}
	})
}

// A command that fails after it has moved its file can succeed only if each retry finds the file
// again.
func TestRetriedCommandFindsItsFile(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.start(t, `mv "$1" "$0.live" && grep -q xxx "$0"`)
		r.AwaitStderr("sh succeeded")
	})
}

func TestRepairIsPermittedAgainAfterTenMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRepairer(func() bool { return false }, t.Logf)
		early, late := clitest.TempFile(t, "early", ""), clitest.TempFile(t, "late", "")
		r.repaired[early], r.repaired[late] = time.Now(), time.Now()
		time.Sleep(10*time.Minute - time.Second)
		r.selectRepairs([]string{early})
		time.Sleep(time.Second)
		if got := r.selectRepairs([]string{early, late}); !slices.Equal(got, []string{late}) {
			t.Errorf("files that may be repaired = %q, want only the one that changed after ten minutes", got)
		}
	})
}

// A change of another key keeps an edited file that is left alone.
func TestSyncLeavesFilesAloneOneByOne(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), t.TempDir()
	for _, key := range []string{"app.a", "app.b", "app.c"} {
		clitest.Put(t, n, key, "1")
	}
	s := startSync(t, n.NATSURL(), "app.>", dir, "--", "sh", "-c", `cd "$0"; grep -q 2 c || { printf edited > a; rm -f b; }`, dir)
	s.AwaitStderr("a alone until")
	clitest.Put(t, n, "app.c", "2")
	s.Await("only the edit is kept", func() bool { return files(t, dir) == "a=edited b=1 c=2 " })
	s.Stop()
}

// TestSyncRepairsNothingWhileStale: neither a poll nor the retry of a failing command undoes an
// edit during an outage.
func TestSyncRepairsNothingWhileStale(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.start(t, `test -e "$0.healthy"`)
		r.link.Refuse()
		r.AwaitStderr("may be out of date")
		r.edit(t)
		r.AwaitStderr("not restoring")
		clitest.WriteFile(t, filepath.Join(r.dir, "runs.healthy"), "")
		r.AwaitStderr("sh succeeded")
		r.wantContent(t, "edited")
		r.link.Allow()
		r.Await("the file is restored", func() bool { return strings.Contains(clitest.ReadFile(r.file), "first") })
	})
}

// share gives a path a mode and, if this process may, another owner. It returns a function that
// checks both.
func share(t *testing.T, path string, mode os.FileMode) (check func()) {
	t.Helper()
	access := func() string {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(info.Mode(), atomicfile.OwnerOf(info))
	}
	err := os.Chmod(path, mode)
	if os.Geteuid() == 0 {
		err = errors.Join(err, os.Chown(path, 1234, 5678))
	}
	if err != nil {
		t.Fatal(err)
	}
	want := access()
	return func() {
		t.Helper()
		if got := access(); got != want {
			t.Errorf("the mode and owner of %s are %s, want %s", path, got, want)
		}
	}
}

// TestRestoredFileKeepsItsAccess: a file that sync restores keeps its mode and owner.
func TestRestoredFileKeepsItsAccess(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		mustSync(t, r.node, r.args...)
		check := share(t, r.file, 0o644)
		clitest.Put(t, r.node, "app.a", "second")
		r.start(t, "true")
		if err := os.Remove(r.file); err != nil {
			t.Fatal(err)
		}
		r.awaitRuns(2)
		r.wantContent(t, "second")
		check()
	})
}

// The access is changed while sync is running, and then the whole directory disappears.
func TestRestoredDirectoryKeepsItsAccess(t *testing.T) {
	t.Parallel()
	n, dir := clitest.StartNode(t), filepath.Join(t.TempDir(), "conf")
	clitest.Put(t, n, "app.a", "1")
	clitest.Put(t, n, "app.b", "1")
	s := startSync(t, n.NATSURL(), "app.>", dir+"/")
	s.AwaitStderr("2 written")
	checkDir, checkFile := share(t, dir, 0o755), share(t, filepath.Join(dir, "a"), 0o640)
	if err := os.Remove(filepath.Join(dir, "b")); err != nil { // its repair shows that a poll has seen the new access
		t.Fatal(err)
	}
	s.AwaitStderr("1 written")
	if err := os.Rename(dir, dir+".moved"); err != nil {
		t.Fatal(err)
	}
	s.Await("the file is restored", func() bool { return clitest.ReadFile(filepath.Join(dir, "a")) == "1" })
	checkDir()
	checkFile()
	s.Stop()
}

// TestWrongFileIsFailing: sync does not repair a file twice, and reports that until it is right.
func TestWrongFileIsFailing(t *testing.T) {
	eachTarget(t, func(t *testing.T, r *repairTest) {
		r.args = append(r.args, "--report", "status")
		r.start(t, "true")
		good := clitest.ReadFile(r.file)
		r.edit(t)
		r.awaitRuns(2)
		r.edit(t)
		r.awaitReport(t, "again after it was restored")
		must(t, atomicfile.WriteFile(r.file, []byte(good), 0o600))
		r.awaitReport(t, "1 of 1")
	})
}
