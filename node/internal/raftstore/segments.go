package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

// segments manages the files of the Raft log. raft-wal writes them, and this package reads them.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal buffers its reads and can read every entry that it writes.
// Version 0.4.1 reads 64 KiB from the file for each entry, however small, and startup reads every entry. This package
// serves the following entries from the same 64 KiB. Also, raft-wal writes entries over 64 MiB but fails to read them.
type segments struct {
	*segment.Filer // lists and deletes files
	dir            string
	files          *segmentFiles
}

func newSegments(dir string, files *segmentFiles) *segments {
	return &segments{segment.NewFiler(dir, files), dir, files}
}

// Create implements [types.SegmentFiler].
func (s *segments) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	return s.tail(func(f *segment.Filer) (types.SegmentWriter, error) { return f.Create(info) })
}

// RecoverTail implements [types.SegmentFiler].
func (s *segments) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	return s.tail(func(f *segment.Filer) (types.SegmentWriter, error) { return f.RecoverTail(info) })
}

func (s *segments) tail(open func(*segment.Filer) (types.SegmentWriter, error)) (types.SegmentWriter, error) {
	files := *s.files
	w, err := open(segment.NewFiler(s.dir, &files))
	if err != nil {
		return nil, err
	}
	return &tailSegment{Writer: w.(*segment.Writer), entries: pieceReader{file: files.opened}}, nil
}

// Open implements [types.SegmentFiler].
func (s *segments) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	files := *s.files
	r, err := segment.NewFiler(s.dir, &files).Open(info) // checks the header
	if err != nil {
		return nil, err
	}
	return &sealedSegment{
		SegmentReader: r,
		info:          info,
		entries:       pieceReader{file: files.opened},
		offsets:       sync.OnceValues(func() ([]byte, error) { return readIndex(files.opened, info) }),
	}, nil
}

// tailSegment is the segment that raft-wal writes to. When it is full, it stays in use for reading.
type tailSegment struct {
	*segment.Writer
	entries pieceReader
}

// GetLog implements [types.SegmentReader].
func (s *tailSegment) GetLog(index uint64) (*types.PooledBuffer, error) {
	last := s.LastIndex() // later entries may be incomplete in the piece that is read now
	at, err := s.OffsetForFrame(index)
	if err != nil {
		return nil, err
	}
	return s.entries.entry(int64(at), index, last)
}

// sealedSegment is a segment that was already sealed when the log was opened, because it was full or truncated. Its
// entries are followed by an index with a four-byte offset for each.
type sealedSegment struct {
	types.SegmentReader
	info    types.SegmentInfo
	offsets func() ([]byte, error) // the index, which is read once
	entries pieceReader
}

const offsetBytes = 4

// GetLog implements [types.SegmentReader].
func (s *sealedSegment) GetLog(index uint64) (*types.PooledBuffer, error) {
	if index < s.info.MinIndex || index > s.info.MaxIndex {
		return nil, types.ErrNotFound
	}
	offsets, err := s.offsets()
	if err != nil {
		return nil, err
	}
	at := binary.LittleEndian.Uint32(offsets[offsetBytes*(index-s.info.BaseIndex):])
	return s.entries.entry(int64(at), index, s.info.MaxIndex)
}

func readIndex(file types.ReadableFile, s types.SegmentInfo) ([]byte, error) {
	entries := s.MaxIndex + 1 - s.BaseIndex
	if entries > s.IndexStart/frameBytes { // the index comes after all entries
		return nil, fmt.Errorf("%w: segment %s cannot have %d entries", types.ErrCorrupt, segment.FileName(s), entries)
	}
	index := make([]byte, offsetBytes*entries)
	if _, err := file.ReadAt(index, int64(s.IndexStart)); err != nil {
		return nil, fmt.Errorf("the index of segment %s: %w", segment.FileName(s), err)
	}
	return index, nil
}

// segmentFiles opens segment files for raft-wal, and remembers the last one so that [segments] can also read it.
type segmentFiles struct {
	types.VFS
	logger hclog.Logger
	failed func(error) // called if a segment cannot be created; see [metadata]
	opened types.ReadableFile
}

// If clients briefly use up all file descriptors, the log waits up to openFileTimeout for one to create its next
// segment. It retries every openFilePause, which is shorter than the servers' pause before they retry an accept, so
// that they cannot always grab the free descriptor first.
const (
	openFileTimeout = 10 * time.Second
	openFilePause   = 5 * time.Millisecond
)

// Create implements [types.VFS].
func (f *segmentFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	file, err := f.VFS.Create(dir, name, size)
	deadline := time.Now().Add(openFileTimeout)
	for datadir.IsTooManyFiles(err) && time.Now().Before(deadline) {
		f.logger.Error("too many open files; the Raft log is waiting to create its next segment; "+datadir.Remedy(err), "error", err)
		time.Sleep(openFilePause)
		file, err = f.VFS.Create(dir, name, size)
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

// OpenWriter implements [types.VFS]. raft-wal calls it to open its newest segment. It syncs the file, because the last
// entries may have been written but not synced before a kill, and the node acknowledges them from now on.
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

// recoveredFile is the newest segment while the log is being opened. It reads ahead as raft-wal scans the entries
// before its first write. After that, only [tailSegment] reads the file.
type recoveredFile struct {
	types.WritableFile
	pieces pieceReader
}

// ReadAt implements [io.ReaderAt].
func (f *recoveredFile) ReadAt(b []byte, at int64) (int, error) { return f.pieces.ReadAt(b, at) }

// pieceReader reads a file in pieces and caches the last one. It is safe for concurrent use, but goroutines at
// different offsets evict each other's pieces, so that each read goes to the file, as in raft-wal.
type pieceReader struct {
	file types.ReadableFile

	mu      sync.Mutex         // held while the piece is in use
	buffer  []byte             // allocated by the first read
	piece   []byte             // the part of buffer that the last read filled
	at      int64              // offset of piece
	result  types.PooledBuffer // reused by every call of entry, to avoid allocations
	entries uint64             // entries up to this index were fully written when the piece was read
}

const (
	pieceBytes = 64 << 10

	// Each entry is stored in a frame: a type byte, three zero bytes, a four-byte length, and the content.
	frameBytes = 8
	frameEntry = 1

	// maxEntryBytes caps the allocation if a length is corrupt. No release has written a larger entry: the largest is a
	// batch with 64 MiB of values, plus its keys.
	maxEntryBytes = 65 << 20
)

// entry returns the content of the entry whose frame starts at offset at. newest is the last fully written entry. Other
// readers block until the caller closes the result.
func (r *pieceReader) entry(at int64, index, newest uint64) (*types.PooledBuffer, error) {
	r.mu.Lock()
	if index > r.entries { // the piece may hold only part of it
		r.piece, r.entries = nil, newest
	}
	ahead := pieceBytes
	if index >= newest {
		ahead = 2 * cachedBytes // the entries after it are incomplete
	}
	content, err := r.content(at, index, ahead)
	if err != nil || len(content) > pieceBytes {
		r.mu.Unlock()
		return &types.PooledBuffer{Bs: content}, err
	}
	if r.result.CloseFn == nil {
		r.result.CloseFn = r.mu.Unlock
	}
	r.result.Bs = content
	return &r.result, nil
}

// content is entry for callers that hold the lock. An entry larger than a piece gets its own allocation.
func (r *pieceReader) content(at int64, index uint64, ahead int) ([]byte, error) {
	head, err := r.part(at, frameBytes, ahead)
	if err != nil {
		return nil, fmt.Errorf("the segment cannot be read at entry %d: %w", index, err)
	}
	size := binary.LittleEndian.Uint32(head[4:])
	if head[0] != frameEntry || size > maxEntryBytes {
		return nil, fmt.Errorf("%w: offset %d has no valid header of entry %d", types.ErrCorrupt, at, index)
	}
	content, err := r.part(at+frameBytes, int(size), ahead)
	if err != nil {
		return nil, fmt.Errorf("the segment cannot be read within entry %d: %w", index, err)
	}
	return content, nil
}

// part returns n bytes at an offset. If they are not cached, it reads at least ahead bytes. The caller holds r.mu.
func (r *pieceReader) part(at int64, n, ahead int) ([]byte, error) {
	if n > pieceBytes {
		b := make([]byte, n)
		_, err := io.ReadFull(io.NewSectionReader(r.file, at, int64(n)), b)
		return b, err
	}
	if at < r.at || at+int64(n) > r.at+int64(len(r.piece)) {
		if r.buffer == nil {
			r.buffer = make([]byte, pieceBytes)
		}
		have, err := r.file.ReadAt(r.buffer[:max(n, ahead)], at)
		r.at, r.piece = at, r.buffer[:have]
		if have < n {
			return r.piece, err
		}
	}
	return r.piece[at-r.at:][:n], nil
}

// ReadAt implements [io.ReaderAt].
func (r *pieceReader) ReadAt(b []byte, at int64) (int, error) {
	if len(b) > pieceBytes {
		return r.file.ReadAt(b, at)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	part, err := r.part(at, len(b), pieceBytes)
	return copy(b, part), err
}
