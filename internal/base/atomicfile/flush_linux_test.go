package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
)

// Many files are on disk before the first gets its name: by one sync of the file system, or by their
// own if that would wait for other programs.
func TestManyFilesAreSyncedBeforeAnyRename(t *testing.T) {
	defer func(info string, all func(*os.File) error) {
		memoryInfo, syncFileSystem, fsync = info, all, (*os.File).Sync
	}(memoryInfo, syncFileSystem)
	memoryInfo = filepath.Join(t.TempDir(), "meminfo")
	var files []File
	for i := range minShared {
		files = append(files, File{Name: fmt.Sprint(i, ".conf"), Data: []byte("new"), Mode: 0o600})
	}
	for _, c := range []struct {
		name, memory string
		together     bool
		failure      error
	}{
		{"idle", "\nDirty: 12 kB\nWriteback: 0 kB\n", true, nil},
		{"failing disk", "\nDirty: 12 kB\nWriteback: 0 kB\n", true, syscall.EIO},
		{"busy writer", "\nDirty: 12 kB\nWriteback: 90000 kB\n", false, nil},
		{"unknown", "", false, nil},
	} {
		dir := t.TempDir()
		self, err := os.Open(dir)
		must(t, err, os.WriteFile(memoryInfo, []byte(c.memory), 0o600))
		wantTogether := c.together && isSyncfsReliable(self)
		self.Close()
		var synced atomic.Int64
		record := func(path string) {
			if named, _ := filepath.Glob(filepath.Join(dir, "*.conf")); len(named) == 0 && content(path) == "new" {
				synced.Add(1)
			}
		}
		together := false
		fsync = func(f *os.File) error { record(f.Name()); return c.failure }
		syncFileSystem = func(*os.File) error {
			staged, err := os.ReadDir(dir)
			for _, f := range staged {
				record(filepath.Join(dir, f.Name()))
			}
			together = true
			return errors.Join(err, c.failure)
		}
		err = Replace(t.Context(), dir, files, RandomTemp)
		left, _ := os.ReadDir(dir)
		switch {
		case !errors.Is(err, c.failure), err != nil && len(left) > 0:
			t.Errorf("%s: got %v and %d files", c.name, err, len(left))
		case err == nil && synced.Load() != minShared, together != wantTogether:
			t.Errorf("%s: %d files were synced before a rename; together: %v, want %v", c.name, synced.Load(), together, wantTogether)
		}
	}
}

// A sync of the file system also reports a bad sector under another program's file.
func TestOnlyOwnWriteErrorsCount(t *testing.T) {
	defer func(info string, all func(*os.File) error) { memoryInfo, syncFileSystem = info, all }(memoryInfo, syncFileSystem)
	memoryInfo, syncFileSystem = filepath.Join(t.TempDir(), "meminfo"), func(*os.File) error { return syscall.EIO }
	must(t, os.WriteFile(memoryInfo, []byte("\nDirty: 0 kB\nWriteback: 0 kB\n"), 0o600))
	var files []File
	for i := range minShared {
		files = append(files, File{Name: fmt.Sprint(i, ".conf"), Data: []byte("new"), Mode: 0o600})
	}
	dir := t.TempDir()
	must(t, Replace(t.Context(), dir, files, RandomTemp))
	if left, _ := os.ReadDir(dir); len(left) != minShared || content(filepath.Join(dir, "0.conf")) != "new" {
		t.Errorf("the directory has %d files, want %d", len(left), minShared)
	}
}
