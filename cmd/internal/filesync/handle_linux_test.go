package filesync

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLinkedTargetKeepsNoDirectoryOpen: an open directory would keep its file system from being unmounted.
func TestLinkedTargetKeepsNoDirectoryOpen(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink("shared", dir+"/out"))
	l, err := locate(dir+"/out", &syncedFile{})
	must(t, err)
	if len(l.links) != 1 {
		t.Fatalf("remembered %d links, want 1", len(l.links))
	}
	_, _, unsupported := unix.NameToHandleAt(unix.AT_FDCWD, dir, 0) // not fileHandle, which is under test
	for _, link := range l.links {
		if open, want := link.held != nil, unsupported != nil; open != want {
			t.Errorf("the directory is open = %v, want %v", open, want)
		}
	}
}
