package walfiles

import (
	"cmp"
	"os"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
)

const (
	zeroAhead  = 256 << 10
	largeWrite = 16 << 10 // from this size on, writing everything twice costs more than it saves
	pageBytes  = 4096
)

var zeroPage [pageBytes]byte

// dataFile is a segment whose syncs rarely involve the file system's journal. fsync would store the
// modification time, and even fdatasync has to record the first write to each preallocated block.
// So small writes zero the blocks ahead of them.
//
// That never destroys an entry, for three reasons:
//
//   - The log is append-only. Even a truncation seals the segment at its end, and continues in a
//     new one.
//   - Writes start only after [Verify] has found the last intact batch. All that follows it is
//     zeros, or the remains of a torn write.
//   - Package raftstore stops at the first failed write or sync, so raft-wal's offset is always the
//     end of what is stored.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal does this itself. Version 0.4.1 calls fsync
// on preallocated blocks.
type dataFile struct {
	osFile
	raw        syscall.RawConn
	size       int64 // as preallocated; zeros never extend the file
	zeroed     int64 // the end of the zeros
	smallSince int64 // the offset from which all writes were small
	synced     bool  // the file's metadata is on disk
}

// osFile is a segment that is based on an [os.File].
type osFile interface {
	types.WritableFile
	syscall.Conn
	Name() string
	Stat() (os.FileInfo, error)
}

// withDataSync returns a [dataFile] for a segment whose next write is at offset end. If it cannot,
// file remains correct, only slower.
func withDataSync(file types.WritableFile, end int64) types.WritableFile {
	f, ok := file.(osFile)
	if !ok {
		return file
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return file
	}
	info, err := f.Stat()
	if err != nil {
		return file
	}
	return &dataFile{osFile: f, raw: raw, size: info.Size(), smallSince: end}
}

// WriteAt implements [io.WriterAt].
func (f *dataFile) WriteAt(b []byte, at int64) (int, error) {
	switch end := at + int64(len(b)); {
	case len(b) >= largeWrite:
		f.smallSince = end
	case end > f.zeroed:
		ahead := min(end-f.smallSince, zeroAhead) // less after a large write, because another one would waste the zeros
		if err := f.zero(end, min(end+ahead, f.size)); err != nil {
			return 0, err
		}
	}
	return f.osFile.WriteAt(b, at)
}

// zero clears the whole pages between two offsets. It writes one at a time, because the kernel may
// cache a longer write as one unit, and would then store all of that with each small sync.
func (f *dataFile) zero(from, to int64) error {
	f.zeroed = (from + pageBytes - 1) / pageBytes * pageBytes
	for ; f.zeroed+pageBytes <= to; f.zeroed += pageBytes {
		if _, err := f.osFile.WriteAt(zeroPage[:], f.zeroed); err != nil {
			return err
		}
	}
	return nil
}

// Sync implements [types.WritableFile]. The first one also stores the new file itself.
func (f *dataFile) Sync() error {
	if !f.synced {
		err := f.osFile.Sync()
		f.synced = err == nil
		return err
	}
	var err error = syscall.EINTR
	closed := f.raw.Control(func(fd uintptr) {
		for err == syscall.EINTR {
			err = syscall.Fdatasync(int(fd))
		}
	})
	if err = cmp.Or(closed, err); err != nil {
		return &os.PathError{Op: "sync", Path: f.Name(), Err: err}
	}
	return nil
}
