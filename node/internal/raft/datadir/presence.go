package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft-wal/metadb"
)

// Presence detects that a data directory was deleted, moved or replaced under a running node.
// Writes do not reveal that, because they go to open files. The zero Presence never reports a loss.
type Presence struct {
	path string
	file fs.FileInfo
}

// Presence must be called once the Raft log is open. It follows the log's index instead of the
// directory, which a snapshot creates again. That file stays open, so no other can get its inode. d
// may be nil.
func (d *Dir) Presence() Presence {
	if d == nil {
		return Presence{}
	}
	path, _ := filepath.Abs(filepath.Join(d.Raft(), metadb.FileName))
	file, _ := os.Stat(path) // nil after either error
	return Presence{path, file}
}

// Lost reports whether a restart would not find the log that the node is writing. It may block if
// the disk hangs.
func (p Presence) Lost() bool {
	if p.file == nil {
		return false
	}
	file, err := os.Stat(p.path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	}
	return !os.SameFile(p.file, file)
}
