package raftstore

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// segmentFiles opens the files of segments for raft-wal, and remembers the last one, so that
// [segments] can read it, too.
type segmentFiles struct {
	types.VFS
	logger hclog.Logger
	failed func(error) // called if a segment cannot be created; see [metadata]
	opened types.ReadableFile
}

// If clients use all file descriptors for a moment, the log waits up to filePatience for one to
// create its next segment. It tries again every filePause. Servers wait longer before they try
// again to accept a connection, so they cannot always take the free descriptor first.
const (
	filePatience = 10 * time.Second
	filePause    = 5 * time.Millisecond
)

// Create implements [types.VFS].
func (f *segmentFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	file, err := f.VFS.Create(dir, name, size)
	for end := time.Now().Add(filePatience); datadir.IsNoFileLeft(err) && time.Now().Before(end); file, err = f.VFS.Create(dir, name, size) {
		f.logger.Error("too many open files; the Raft log is waiting to create its next segment; "+datadir.Remedy(err), "error", err)
		time.Sleep(filePause)
	}
	if err != nil {
		f.failed(fmt.Errorf("create its next segment, %s of %d bytes: %w", name, size, err))
	}
	f.opened = file
	return file, err
}

// OpenReader implements [types.VFS].
func (f *segmentFiles) OpenReader(dir, name string) (types.ReadableFile, error) {
	file, err := f.VFS.OpenReader(dir, name)
	f.opened = file
	return file, err
}

// OpenWriter implements [types.VFS]. raft-wal calls it to open its newest segment. OpenWriter syncs
// the file, because the last entries may have been written just before a kill, and the node
// acknowledges them from now on.
func (f *segmentFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	file, err := f.VFS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(file.Sync(), datadir.SyncDir(dir)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	f.opened = file
	return &recoveredFile{WritableFile: file, pieces: pieceReader{file: file}}, nil
}

// recoveredFile is the newest segment of a log that is being opened. raft-wal scans its entries
// before it writes to it, and recoveredFile reads ahead meanwhile. After that only [tailSegment]
// reads the file.
type recoveredFile struct {
	types.WritableFile
	pieces pieceReader
}

// ReadAt implements [io.ReaderAt].
func (f *recoveredFile) ReadAt(b []byte, at int64) (int, error) { return f.pieces.ReadAt(b, at) }
