package walfiles

import (
	"errors"
	"math"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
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
	return datadir.Unsynced(clearFailedWrites(f))
}

// shrinkDeleted frees most of a deleted file in steps, because the disk delays syncs for as long as
// a step takes. A file that still has a name, such as a hard link, stays intact.
func shrinkDeleted(f *os.File) {
	const step = 4 << 20
	var stat unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &stat)
	for size := stat.Size - step; err == nil && stat.Nlink == 0 && size > 0; size -= step {
		err = f.Truncate(size)
	}
}

// clearFailedWrites makes the blocks of failed writes readable again, in a file that has just been
// synced and dropped from the cache. On Linux 7.3, ext4 keeps a new block whose write failed marked
// as awaiting allocation, and fails to read it until the next mount, after which it reads as zeros.
//
// Such a block has never been stored, so it holds nothing that was acknowledged. A bad sector might,
// but it has a location on the disk, and is left alone.
func clearFailedWrites(f *os.File) error {
	for e, ok := nextExtent(f, 0); ok; e, ok = nextExtent(f, e.offset+e.length) {
		if e.flags&extentDelalloc == 0 {
			continue
		}
		if _, err := f.ReadAt(make([]byte, 1), e.offset); !errors.Is(err, unix.EIO) {
			continue
		}
		w, err := os.OpenFile(f.Name(), os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		err = unix.Fallocate(int(w.Fd()), unix.FALLOC_FL_ZERO_RANGE|unix.FALLOC_FL_KEEP_SIZE, e.offset, e.length)
		if err := errors.Join(err, w.Close()); err != nil {
			return &os.PathError{Op: "clear a failed write in", Path: f.Name(), Err: err}
		}
	}
	return nil
}

const (
	ioctlFiemap    = 0xc020660b // FS_IOC_FIEMAP
	extentDelalloc = 0x4        // FIEMAP_EXTENT_DELALLOC
)

// extent has the layout of the kernel's struct fiemap_extent.
type extent struct {
	offset, _, length int64
	_                 [2]uint64
	flags             uint32
	_                 [3]uint32
}

// nextExtent returns the first extent of a file that ends after an offset. It returns false if
// there is none, or if the file system does not report extents.
func nextExtent(f *os.File, after int64) (extent, bool) {
	request := struct { // struct fiemap
		start, length         int64
		_, found, capacity, _ uint32
		extent                extent
	}{start: after, length: math.MaxInt64 - after, capacity: 1}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ioctlFiemap, uintptr(unsafe.Pointer(&request)))
	e := request.extent
	return e, errno == 0 && request.found == 1 && e.offset+e.length > after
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
