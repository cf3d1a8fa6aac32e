package archive

import (
	"io"
	"os"

	"github.com/watchcast/watchcast/internal/atomicfile"
)

// Write fills part, and commits it once check has read it back and accepted it. Otherwise it discards part. It returns
// the size of the file.
func Write(part *atomicfile.Pending, fill func(io.Writer) error, check func(io.Reader) error) (size int64, err error) {
	defer part.Discard()
	if err := fill(part); err != nil {
		return 0, err
	}
	if size, err = part.Seek(0, io.SeekCurrent); err != nil {
		return 0, err
	}
	if err := part.Sync(); err != nil { // before check, whose verdict should be recent when the file is renamed
		return size, err
	}
	if err := check(io.NewSectionReader(part, 0, size)); err != nil {
		return size, err
	}
	return size, part.Commit()
}

// syncEvery is how many bytes a [steadyWriter] writes between two syncs.
const syncEvery = 8 << 20

// steadyWriter syncs a file while it is written. A single sync of a long file at the end would delay those of the
// Raft log, if that is on the same disk.
type steadyWriter struct {
	file    *os.File
	written int
}

func (w *steadyWriter) Write(b []byte) (int, error) {
	n, err := w.file.Write(b)
	if w.written += n; err == nil && w.written >= syncEvery {
		w.written = 0
		err = w.file.Sync()
	}
	return n, err
}
