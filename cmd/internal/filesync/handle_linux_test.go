package filesync

import (
	"os"
	"path/filepath"
	"testing"
)

// TestLinkedTargetKeepsNoDirectoryOpen: an open directory would keep its file system from being
// unmounted.
func TestLinkedTargetKeepsNoDirectoryOpen(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err, os.Symlink("shared", dir+"/out"))
	l, err := locate(dir+"/out", &syncedFile{}, t.Logf)
	must(t, err)
	if len(l.links) != 1 {
		t.Fatalf("remembered %d links, want 1", len(l.links))
	}
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	must(t, err)
	for _, fd := range descriptors {
		if path, _ := os.Readlink(fd); path == dir {
			t.Errorf("%s is still open as %s", dir, fd)
		}
	}
}
