package walfiles

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestVerifySyncsBeforeItReads: the page cache may hold data that never reached the disk. The null
// device stands in for a file whose sync fails.
func TestVerifySyncsBeforeItReads(t *testing.T) {
	t.Parallel()
	for _, name := range []string{metadb.FileName, segment.FileName(segmentOf(13))} {
		dir, mark := threeSegments(t, &metadata{})
		path := filepath.Join(dir, name)
		must(t, errors.Join(os.Remove(path), os.Symlink(os.DevNull, path)))
		if _, err := Verify(dir, mark); !errors.Is(err, datadir.ErrUnsynced) {
			t.Errorf("%s: Verify = %v, want ErrUnsynced", name, err)
		}
	}
}

// TestDroppedFileIsReadFromTheDisk: otherwise a node that restarts after a failed sync appends
// behind a hole.
func TestDroppedFileIsReadFromTheDisk(t *testing.T) {
	runtime.LockOSThread() // reads are counted per thread
	defer runtime.UnlockOSThread()
	file, err := os.Create(filepath.Join(t.TempDir(), "segment"))
	must(t, err)
	defer file.Close()
	_, err = file.Write(make([]byte, pieceBytes))
	must(t, err)
	readsDisk := func() bool {
		var before, after unix.Rusage
		must(t, unix.Getrusage(unix.RUSAGE_THREAD, &before))
		_, err := os.ReadFile(file.Name())
		must(t, errors.Join(err, unix.Getrusage(unix.RUSAGE_THREAD, &after)))
		return after.Inblock > before.Inblock
	}
	must(t, errors.Join(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)))
	onDisk := readsDisk() // false on tmpfs, where the page cache is the only copy
	must(t, dropCache(file.Name()))
	if onDisk && !readsDisk() {
		t.Error("the file was read from the page cache")
	}
}

// TestDeleteDoesNotWaitForTheSpace: compaction returns, and the log accepts entries, while the deleted
// segments still take space. Close leaves none open.
func TestDeleteDoesNotWaitForTheSpace(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	found, err := Verify(dir, mark)
	must(t, err)
	log, err := found.Open(walfs.New(), smallSegment, hclog.NewNullLogger(), func(err error) { t.Error(err) })
	must(t, err)
	deletedButOpen := func() (n int) {
		links, _ := filepath.Glob("/proc/self/fd/*")
		for _, link := range links {
			if path, _ := os.Readlink(link); strings.HasPrefix(path, dir) && strings.HasSuffix(path, "(deleted)") {
				n++
			}
		}
		return n
	}
	slowDisk := make(chan struct{})
	log.(openLog).segments.reclaimer.Shrink = func(*os.File) { <-slowDisk }
	must(t, errors.Join(log.DeleteRange(1, 10), log.StoreLog(entry(14, 1, 900))))
	if got := deletedButOpen(); got != 2 {
		t.Errorf("%d deleted segments are waiting to be freed, want 2", got)
	}
	close(slowDisk)
	must(t, log.Close())
	if got := deletedButOpen(); got != 0 {
		t.Errorf("%d deleted segments are open after Close", got)
	}
}

// TestHardLinkToADeletedSegmentStaysIntact: cp -al is a common way to copy a data directory.
func TestHardLinkToADeletedSegmentStaysIntact(t *testing.T) {
	t.Parallel()
	const size = 10 << 20
	for linked, want := range map[bool]int64{true: size, false: 2 << 20} {
		path := filepath.Join(t.TempDir(), "segment")
		must(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)))
		if linked {
			must(t, os.Link(path, path+".copy"))
		}
		held, err := os.OpenFile(path, os.O_WRONLY, 0)
		must(t, err)
		defer held.Close()
		must(t, os.Remove(path))
		shrinkDeleted(held)
		if info, err := held.Stat(); err != nil || info.Size() != want {
			t.Errorf("with a link: %v: got %+v, %v; want %d bytes", linked, info, err, want)
		}
	}
}

// filesIn keeps all files in one directory, whichever its caller names.
type filesIn struct {
	types.VFS
	dir string
}

func (f filesIn) Create(_, name string, size uint64) (types.WritableFile, error) {
	return f.VFS.Create(f.dir, name, size)
}

func (f filesIn) OpenWriter(_, name string) (types.WritableFile, error) {
	return f.VFS.OpenWriter(f.dir, name)
}

// TestSegmentNameIsSynced: no segment is used if its directory cannot be synced.
func TestSegmentNameIsSynced(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files, missing := &segmentFiles{VFS: filesIn{walfs.New(), dir}, failed: func(error) {}}, filepath.Join(dir, "missing")
	_, err := files.Create(missing, "segment", smallSegment)
	wantError(t, "Create", err, missing)
	_, err = files.OpenWriter(missing, "segment")
	wantError(t, "OpenWriter", err, missing)
}
