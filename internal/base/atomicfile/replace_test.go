package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func content(path string) string {
	data, _ := os.ReadFile(path)
	return string(data)
}

// writers are the ways to replace a file.
var writers = map[string]func(t *testing.T, path, text string) error{
	"WriteFile": func(_ *testing.T, path, text string) error { return WriteFile(path, []byte(text), 0o600) },
	"Replace": func(t *testing.T, path, text string) error {
		return Replace(t.Context(), filepath.Dir(path), []File{{Name: filepath.Base(path), Data: []byte(text), Mode: 0o600}}, RandomTemp)
	},
}

// The content is synced before the rename, and the directory after it.
func TestSyncOrder(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot fsync a directory")
	}
	defer func() { fsync = (*os.File).Sync }()
	for name, write := range writers {
		dir := t.TempDir()
		path := filepath.Join(dir, "app.conf")
		must(t, os.WriteFile(path, []byte("old"), 0o600))
		var got []string
		fsync = func(f *os.File) error {
			if matches, _ := filepath.Glob(filepath.Join(dir, "*.conf")); len(matches) != 1 {
				t.Errorf("%s: *.conf matches %q", name, matches)
			}
			got = append(got, content(f.Name())+"|"+content(path))
			return f.Sync()
		}
		must(t, write(t, path, "new"))
		if want := []string{"new|old", "|new"}; !slices.Equal(got, want) {
			t.Errorf("%s: synced file|destination were %q, want %q", name, got, want)
		}
	}
}

// A mark survives a power failure only if it, its directory and a new directory's parent are synced.
func TestMarkIsSynced(t *testing.T) {
	dir, err := Lock(t.TempDir())
	must(t, err)
	defer dir.Close()
	name := filepath.Join("state", "due")
	var synced sync.Map
	defer func() { fsync = (*os.File).Sync }()
	fsync = func(f *os.File) error {
		synced.Store(filepath.Clean(f.Name()), dir.Exists(name))
		return nil
	}
	must(t, dir.MarkNested(name), dir.MarkNested(name))
	want := []string{name, "state", ""}
	if runtime.GOOS == "windows" { // which cannot fsync a directory
		want = want[:1]
	}
	for _, name := range want {
		if withMark, _ := synced.Load(dir.Path(name)); withMark != true {
			t.Errorf("%s was not synced after the mark was created", dir.Path(name))
		}
	}
}

func TestContainsComparesTheWholeFile(t *testing.T) {
	dir, err := Lock(t.TempDir())
	must(t, err)
	defer dir.Close()
	text := strings.Repeat("a", 200_000)
	must(t, dir.WriteFile("a", []byte(text+"b"), 0o600))
	for end, want := range map[string]bool{"b": true, "c": false, "": false, "bb": false} {
		if got := dir.Contains(File{Name: "a", Data: []byte(text + end)}); got != want {
			t.Errorf("Contains with the end %q = %v", end, got)
		}
	}
}

func TestErrorsReferToTheDestination(t *testing.T) {
	for name, write := range writers {
		dir := t.TempDir()
		must(t, os.Mkdir(filepath.Join(dir, "sub"), 0o700))
		for path, want := range map[string]error{filepath.Join(dir, "missing", "app.yaml"): fs.ErrNotExist, filepath.Join(dir, "sub"): fs.ErrExist} {
			if err := write(t, path, ""); !errors.Is(err, want) || !strings.HasPrefix(err.Error(), "write "+path+": ") {
				t.Errorf("%s: %s: got %v, want %v", name, path, err, want)
			}
		}
		if files, err := os.ReadDir(dir); err != nil || len(files) != 1 {
			t.Errorf("%s left %v, %v", name, files, err)
		}
	}
}

func TestReplaceAfterChangesNothingIfFirstFails(t *testing.T) {
	dir, err := Lock(t.TempDir())
	must(t, err)
	defer dir.Close()
	err = dir.ReplaceAfter(t.Context(), func() error { return fs.ErrPermission }, []File{{Name: "a", Mode: 0o600}})
	if files, _ := os.ReadDir(dir.Name()); !errors.Is(err, fs.ErrPermission) || len(files) > 0 {
		t.Errorf("got %v, and the directory contains %v", err, files)
	}
}

func TestFailedBatchChangesNothing(t *testing.T) {
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	must(t, os.WriteFile(a, []byte("old"), 0o600), os.WriteFile(b, []byte("old"), 0o600))
	err := Replace(t.Context(), dir, []File{{Name: "a", Data: []byte("new"), Mode: 0o600}, {Name: "missing/c", Mode: 0o600}}, RandomTemp)
	if files, _ := os.ReadDir(dir); err == nil || len(files) != 2 || content(a) != "old" || content(b) != "old" {
		t.Errorf("got %v; the directory contains %v, with %q and %q", err, files, content(a), content(b))
	}
}
