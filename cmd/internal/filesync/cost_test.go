package filesync

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/client/sealing"
)

// A change does not visit every file, which would take many allocations for each. Local edits are
// still reverted although changes interrupt every poll, and immediately once the list shows that someone else has changed the
// directory.
func TestChangeCostIsIndependentOfDirectorySize(t *testing.T) {
	const keys = 8000
	dir, ready := t.TempDir(), make(chan *fanout.MirrorWriter)
	revision := uint64(1)
	m, err := fanout.NewMirror(t.Context(), func(ctx context.Context, w *fanout.MirrorWriter) error {
		for i := range keys {
			w.Apply(&fanout.Event{Op: fanout.Put, Key: fmt.Sprintf("app.k%04d", i), Revision: 1})
		}
		w.Commit(1)
		ready <- w
		<-ctx.Done()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	w := <-ready
	for i := range keys { // sync adopts them, which saves an fsync for each
		clitest.WriteFile(t, filepath.Join(dir, fmt.Sprintf("k%04d", i)), "")
	}
	d := &syncedDir{opener: new(sealing.Opener), path: dir, dir: dir, scope: mirror.One("app.>"), mode: 0o600, repairs: newRepairer(func() bool { return false }, t.Logf)}
	change := func(op fanout.Op, name string) (allocations uint64) {
		t.Helper()
		revision++
		w.Apply(&fanout.Event{Op: op, Key: "app." + name, Value: fmt.Append(nil, revision), Revision: revision})
		w.Commit(revision)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := d.write(t.Context(), m.State(), "cluster")
		runtime.ReadMemStats(&after)
		data, missing := os.ReadFile(filepath.Join(dir, name))
		if err != nil || (missing != nil) != (op == fanout.Delete) || op == fanout.Put && string(data) != fmt.Sprint(revision) {
			t.Fatalf("%v %s: %v; the file contains %q, %v", op, name, err, data, missing)
		}
		return after.Mallocs - before.Mallocs
	}
	change(fanout.Put, "first")
	for name, op := range map[string]fanout.Op{"k0007": fanout.Put, "k4000 é": fanout.Put, "k0008": fanout.Delete, "k7999": fanout.Delete} {
		if n := change(op, name); n > keys {
			t.Errorf("%v %s took %d allocations with %d files", op, name, n, keys)
		}
	}
	locked, err := atomicfile.Lock(dir)
	if err != nil {
		t.Fatal(err)
	}
	own, _, err := d.list(locked)
	locked.Close()
	if err != nil || len(own) != keys || !own["k4000 é"] || own["k0008"] {
		t.Errorf("the list contains %d files, %v; want %d", len(own), err, keys)
	}

	edited := filepath.Join(dir, "k7000")
	clitest.WriteFile(t, edited, "edited")
	pending := func() bool { return true }
	cursor := d.index.cursor
	if d.drift(driftInterval, pending); d.index.cursor != cursor {
		t.Errorf("a poll made a change wait for %d files", d.index.cursor-cursor)
	}
	if d.drift(driftInterval/100, pending); d.index.cursor-cursor > driftFiles/100+1 {
		t.Errorf("a poll that was behind made a change wait for %d files", d.index.cursor-cursor)
	}
	for range driftPolls {
		d.drift(driftInterval, pending)
	}
	change(fanout.Put, "first")
	if got := clitest.ReadFile(edited); got != "" {
		t.Errorf("the edit was never reverted: %q", got)
	}
	if err := errors.Join(os.Remove(filepath.Join(dir, listName)), os.Remove(edited), os.Remove(filepath.Join(dir, "first"))); err != nil {
		t.Fatal(err)
	}
	change(fanout.Put, "first")
	if clitest.ReadFile(edited) != "" {
		t.Error("after the list was removed, a missing file was not restored")
	}

	for i := range keys / 2 { // as if somebody ran rm k[0-3]*
		os.Remove(filepath.Join(dir, fmt.Sprintf("k%04d", i)))
	}
	change(fanout.Put, "first")
	if _, err := os.Stat(filepath.Join(dir, "k3999")); err != nil {
		t.Errorf("the command would run with half of the files missing: %v", err)
	}
}
