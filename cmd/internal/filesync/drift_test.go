package filesync

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestSyncRepairsDrift: without any change of the keys, sync restores its files and runs the command.
func TestSyncRepairsDrift(t *testing.T) {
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
			n, dir := clitest.StartNode(t), t.TempDir()
			file, runs := filepath.Join(dir, c.file), filepath.Join(dir, "runs")
			clitest.Put(t, n, "app.a", "1")
			s := startSync(t, n.NATSURL(), slices.Concat([]string{"app.>", dir + "/" + c.target}, c.flags,
				[]string{"--", "sh", "-c", `printf x >> "$0"`, runs})...)
			s.Await("the command has run", func() bool { return clitest.ReadFile(runs) == "x" })
			want := clitest.ReadFile(file)
			edited := filepath.Join(dir, "edited")
			clitest.WriteFile(t, edited, strings.ReplaceAll(want, "1", "2"))
			for i, damage := range []func() error{
				func() error { return os.Rename(edited, file) },
				func() error { return os.Remove(file) },
			} {
				if err := damage(); err != nil {
					t.Fatal(err)
				}
				s.Await("the command has run again", func() bool { return len(clitest.ReadFile(runs)) == i+2 })
				if got := clitest.ReadFile(file); got != want {
					t.Fatalf("content = %q, want %q", got, want)
				}
			}
			s.AwaitStderr("which something else has changed or deleted")
			s.Stop()
		})
	}
}

// A command that edits or moves a synced file must not run forever, and other changes must still be repaired.
func TestSyncKeepsTheEditsOfItsCommand(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ target, file, edit string }{
		"directory": {"conf/", "conf/a", `printf edited >> "$1"`},
		"file":      {"app.json", "app.json", `mv "$1" "$1.moved"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := clitest.StartNode(t), t.TempDir()
			file, runs := filepath.Join(dir, c.file), filepath.Join(dir, "runs")
			clitest.Put(t, n, "app.a", "1")
			s := startSync(t, n.NATSURL(), "app.>", dir+"/"+c.target, "--", "sh", "-c", c.edit+`; printf x >> "$0"`, runs, file)
			s.AwaitStderr("each time it runs")
			began, want := time.Now(), len(clitest.ReadFile(runs))
			s.Await("two polls are over", func() bool { return time.Since(began) > 2*driftInterval })
			if got := len(clitest.ReadFile(runs)); got != want {
				t.Fatalf("runs = %d, want %d", got, want)
			}
			clitest.WriteFile(t, file, "foreign")
			s.Await("the file is repaired", func() bool { return len(clitest.ReadFile(runs)) > want })
			if got := clitest.ReadFile(file); strings.Contains(got, "foreign") {
				t.Errorf("content = %q, want it restored", got)
			}
			s.Stop()
		})
	}
}

// A poll inspects a part of a large directory, and reads no file whose stamp it knows. Reading takes many allocations.
func TestDriftInALargeDirectory(t *testing.T) {
	const keys = 3 * driftFiles
	dir := t.TempDir()
	name := func(i int) string { return fmt.Sprintf("k%04d", i) }
	mirror, err := fanout.NewMirror(t.Context(), func(ctx context.Context, w *fanout.MirrorWriter) error {
		for i := range keys {
			w.Apply(&fanout.Event{Op: fanout.Put, Key: "app." + name(i), Value: []byte("1"), Revision: 1})
		}
		w.Commit(1)
		<-ctx.Done()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	for i := range keys { // sync adopts them, which saves an fsync for each
		clitest.WriteFile(t, filepath.Join(dir, name(i)), "1")
	}
	written := time.Now()
	d := &syncedDir{path: dir, pattern: "app.>", mode: 0o600}
	write := func(want string) {
		t.Helper()
		if done, err := d.write(t.Context(), mirror.State(), "cluster"); err != nil || !strings.HasSuffix(done, want) {
			t.Fatalf("write = %q, %v; want %q", done, err, want)
		}
	}
	poll := func() (paths []string) {
		for i := 0; i < driftPolls && paths == nil; i++ {
			paths = d.drift()
		}
		return paths
	}
	write("")
	wait.Eventually(t, "the stamps are reliable", func() bool { return time.Since(written) > timestampStep })
	if paths := poll(); paths != nil {
		t.Fatalf("drift = %q, want none", paths)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	d.drift()
	runtime.ReadMemStats(&after)
	if n := after.Mallocs - before.Mallocs; n > 4*driftFiles {
		t.Errorf("a poll took %d allocations with %d files", n, keys)
	}

	// The edit keeps the inode, the size and the modification time.
	edited, removed := filepath.Join(dir, name(5)), filepath.Join(dir, name(keys-5))
	info, err := os.Stat(edited)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.WriteFile(edited, []byte("2"), 0), os.Chtimes(edited, time.Time{}, info.ModTime()), os.Remove(removed)); err != nil {
		t.Fatal(err)
	}
	if paths := poll(); !slices.Equal(slices.Sorted(slices.Values(paths)), []string{edited, removed}) {
		t.Fatalf("drift = %q, want %q and %q", paths, edited, removed)
	}
	write("2 written, 0 deleted")
	if paths := poll(); paths != nil {
		t.Errorf("after the repair, drift = %q, want none", paths)
	}
}
