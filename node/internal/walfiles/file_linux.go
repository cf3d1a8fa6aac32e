package walfiles

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// dropCache makes the next reads of a file come from the disk. After a failed sync, Linux keeps
// serving pages from its cache that it will never write.
func dropCache(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil { // dirty pages are not dropped
		return datadir.Unsynced(err)
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // a sandbox may forbid it
	return nil
}

// writtenSize returns the size of a file without the preallocated space at its end.
func writtenSize(f *os.File, size int64) int64 {
	for end := int64(0); end < size; {
		data, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return end
		}
		hole, more := f.Seek(data, unix.SEEK_HOLE)
		if err != nil || more != nil || hole <= end {
			break
		}
		end = hole
	}
	return size
}
