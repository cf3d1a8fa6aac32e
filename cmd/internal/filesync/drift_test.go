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
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// A poll inspects a part of a large directory, and reads no file whose stamp it knows. Reading
// takes many allocations.
func TestDriftInALargeDirectory(t *testing.T) {
	const keys = 3 * driftFiles
	dir := t.TempDir()
	name := func(i int) string { return fmt.Sprintf("k%04d", i) }
	m, err := fanout.NewMirror(t.Context(), func(ctx context.Context, w *fanout.MirrorWriter) error {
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
	defer m.Close()
	for i := range keys { // sync adopts them, which saves an fsync for each
		clitest.WriteFile(t, filepath.Join(dir, name(i)), "1")
	}
	written := time.Now()
	d := &syncedDir{path: dir, dir: dir, scope: mirror.One("app.>"), mode: 0o600, repairs: newRepairer(func() bool { return false }, t.Logf)}
	d.opener = new(sealing.Opener)
	write := func(want string) {
		t.Helper()
		if done, err := d.write(t.Context(), m.State(), "cluster"); err != nil || !strings.HasSuffix(done, want) {
			t.Fatalf("write = %q, %v; want %q", done, err, want)
		}
	}
	poll := func() (paths []string) {
		for i := 0; i < driftPolls && paths == nil; i++ {
			paths = d.drift(driftInterval, func() bool { return false })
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
	d.drift(driftInterval, func() bool { return false })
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
