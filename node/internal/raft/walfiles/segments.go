package walfiles

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// ErrCorruptEntry is wrapped by the error for a log entry that no longer reads as it was written.
var ErrCorruptEntry = errors.New("corrupt entry")

// segments manages the files of the Raft log. raft-wal writes them, and this package reads them.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal buffers its reads and can read every entry
// that it writes. Version 0.4.1 reads 64 KiB from the file for each entry, however small, and
// startup reads every entry. This package serves the following entries from the same 64 KiB. Also,
// raft-wal writes entries over 64 MiB but fails to read them.
type segments struct {
	*segment.Filer // lists and deletes files
	dir            string
	files          *segmentFiles
	scans          map[uint64]*scan // by segment ID, while the log is being opened
	newest         atomic.Pointer[tailSegment]
	reclaimer      datadir.Reclaimer
}

func newSegments(dir string, files *segmentFiles) *segments {
	return &segments{Filer: segment.NewFiler(dir, files), dir: dir, files: files, reclaimer: datadir.Reclaimer{Shrink: shrinkDeleted}}
}

// Create implements [types.SegmentFiler].
func (s *segments) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	return s.tail((*segment.Filer).Create, info, &scan{})
}

// RecoverTail implements [types.SegmentFiler].
func (s *segments) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	found, ok := s.scans[info.ID]
	if !ok {
		return nil, fs.ErrNotExist // mendList has just listed it, and raft-wal creates it
	}
	w, err := s.tail((*segment.Filer).RecoverTail, info, found)
	if err == nil && found.end > 0 && w.LastIndex() != found.last() {
		return nil, errors.Join(fmt.Errorf("segment %s changed while it was read", segment.FileName(info)), w.Close())
	}
	return w, err
}

func (s *segments) tail(
	open func(*segment.Filer, types.SegmentInfo) (types.SegmentWriter, error), info types.SegmentInfo, found *scan,
) (types.SegmentWriter, error) {
	files := *s.files
	files.intact = found.end
	w, err := open(segment.NewFiler(s.dir, &files), info)
	if err != nil {
		return nil, err
	}
	tail := &tailSegment{
		Closer:  files.opened,
		writer:  w.(*segment.Writer),
		info:    info,
		entries: pieceReader{file: files.opened, name: segment.FileName(info)},
		offsets: found.offsets,
		sums:    found.sums,
	}
	tail.last.Store(w.LastIndex())
	s.newest.Store(tail)
	return tail, nil
}

// Open implements [types.SegmentFiler].
func (s *segments) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	name := segment.FileName(info)
	file, err := s.files.OpenReader(s.dir, name)
	if err != nil {
		return nil, err
	}
	return &sealedSegment{file, info, s.scans[info.ID], pieceReader{file: file, name: name}}, nil
}

// Delete implements [types.SegmentFiler].
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal deletes files in the background. Version 0.4.1
// does it under its write lock or in a reader, so each compaction would hold up all writes.
func (s *segments) Delete(baseIndex, id uint64) error {
	name := segment.FileName(types.SegmentInfo{BaseIndex: baseIndex, ID: id})
	return s.reclaimer.Delete(filepath.Join(s.dir, name), func() error { return s.Filer.Delete(baseIndex, id) })
}

// tailSegment is the segment that raft-wal writes to. When it is full, it stays in use for reading.
//
// WORKAROUND(hashicorp/raft-wal): embed the writer when it frees its buffer. Version 0.4.1 keeps
// that of a segment's largest write, rounded up to a power of two, until the segment is deleted, so
// this type drops the writer of a full segment.
type tailSegment struct {
	io.Closer
	info    types.SegmentInfo
	entries pieceReader
	last    atomic.Uint64 // the newest entry on disk; 0 if there is none

	// raft-wal uses these only while it holds its write lock.
	writer     *segment.Writer // nil once the segment is sealed
	indexStart uint64          // set then

	mu            sync.Mutex
	offsets, sums []uint32 // as in [scan]; only appended to
}

// Append implements [types.SegmentWriter]. It is not called again after an error.
func (s *tailSegment) Append(entries []types.LogEntry) error {
	if s.writer == nil {
		return types.ErrSealed
	}
	if err := s.writer.Append(entries); err != nil {
		return err
	}
	offsets, sums := s.offsets, s.sums // there is only one writer
	for _, e := range entries {
		at, err := s.writer.OffsetForFrame(e.Index)
		if err != nil {
			return err
		}
		offsets, sums = append(offsets, at), append(sums, crc32.Checksum(e.Data, castagnoli))
	}
	s.mu.Lock()
	s.offsets, s.sums = offsets, sums
	s.mu.Unlock()
	s.last.Store(s.writer.LastIndex())
	return nil
}

// Sealed implements [types.SegmentWriter]. raft-wal calls it after each Append.
func (s *tailSegment) Sealed() (sealed bool, indexStart uint64, err error) {
	if s.writer != nil {
		if sealed, s.indexStart, err = s.writer.Sealed(); !sealed {
			return false, 0, err
		}
		s.writer = nil
	}
	return true, s.indexStart, nil
}

// ForceSeal implements [types.SegmentWriter].
func (s *tailSegment) ForceSeal() (indexStart uint64, err error) {
	if s.writer != nil {
		_, err = s.writer.ForceSeal()
	}
	if err == nil {
		_, indexStart, err = s.Sealed()
	}
	return indexStart, err
}

// LastIndex implements [types.SegmentWriter].
func (s *tailSegment) LastIndex() uint64 { return s.last.Load() }

// GetLog implements [types.SegmentReader].
func (s *tailSegment) GetLog(index uint64) (*types.PooledBuffer, error) {
	last := s.LastIndex() // later entries may be incomplete in the piece that is read now
	if index < max(s.info.BaseIndex, s.info.MinIndex) || index > last {
		return nil, types.ErrNotFound
	}
	s.mu.Lock()
	at, sum := s.offsets[index-s.info.BaseIndex], s.sums[index-s.info.BaseIndex]
	s.mu.Unlock()
	return s.entries.entry(int64(at), sum, index, last)
}

// sealedSegment is a segment that was already sealed when the log was opened, because it was full
// or truncated.
type sealedSegment struct {
	io.Closer
	info    types.SegmentInfo
	found   *scan
	entries pieceReader
}

// GetLog implements [types.SegmentReader].
func (s *sealedSegment) GetLog(index uint64) (*types.PooledBuffer, error) {
	// raft-wal also checks MinIndex, and an entry that the scan did not find would also fail its
	// verification.
	if index < s.info.MinIndex || index > s.info.MaxIndex || !s.found.has(index) {
		return nil, types.ErrNotFound
	}
	i := index - s.info.BaseIndex
	return s.entries.entry(int64(s.found.offsets[i]), s.found.sums[i], index, s.info.MaxIndex)
}

// segmentFiles opens segment files for raft-wal, and remembers the last one so that [segments] can
// also read it.
type segmentFiles struct {
	types.VFS
	logger hclog.Logger
	failed func(error) // called if a segment cannot be created; see [metadata]
	opened types.ReadableFile
	intact int64 // how much of an existing file raft-wal gets to see
}

// If clients briefly use up all file descriptors, the log waits up to openFileTimeout for one to
// create its next segment. It retries every openFilePause, which is shorter than the servers' pause
// before they retry an accept, so that they cannot always grab the free descriptor first.
const (
	openFileTimeout = 10 * time.Second
	openFilePause   = 5 * time.Millisecond
)

// Create implements [types.VFS].
func (f *segmentFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	var file types.WritableFile
	err := f.retry(func() (err error) {
		file, err = f.VFS.Create(dir, name, size)
		return err
	})
	// raft-wal syncs the name with the first entry. By then it may have stored a term, or deleted
	// all other segments.
	if err == nil {
		if err = f.retry(func() error { return datadir.SyncDir(dir) }); err != nil {
			err = errors.Join(err, file.Close())
		}
	}
	if err != nil {
		f.failed(fmt.Errorf("create its next segment, %s of %d bytes: %w", name, size, err))
	}
	if created, ok := file.(*walfs.File); ok && runtime.GOOS == "windows" {
		file = &created.File // without the wrapper that syncs the directory; see exceptDirSync
	}
	f.opened = file
	return withDataSync(file, 0), err
}

// Delete implements [types.VFS].
func (f *segmentFiles) Delete(dir, name string) error {
	return exceptDirSync(f.VFS.Delete(dir, name), dir)
}

// exceptDirSync returns err, unless it only reports that Windows cannot sync dir.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal no longer syncs directories on Windows.
// Version 0.4.1 does.
func exceptDirSync(err error, dir string) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok && runtime.GOOS == "windows" && e.Op == "sync" && e.Path == dir {
		return nil
	}
	return err
}

// retry calls open until a file descriptor is available.
func (f *segmentFiles) retry(open func() error) error {
	err := open()
	for deadline := time.Now().Add(openFileTimeout); datadir.IsTooManyFiles(err) && time.Now().Before(deadline); err = open() {
		f.logger.Error("too many open files; the Raft log is waiting to create its next segment; "+datadir.Remedy(err), "error", err)
		time.Sleep(openFilePause)
	}
	return err
}

// OpenWriter implements [types.VFS]. raft-wal calls it to open its newest segment. It syncs the
// file, because the last entries may have been written but not synced before a kill, and the node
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
	return &recoveredFile{withDataSync(file, f.intact), io.NewSectionReader(&pieceReader{file: file}, 0, f.intact)}, nil
}

// recoveredFile is the newest segment while the log is being opened. It reads ahead as raft-wal
// scans the entries before its first write, and hides a torn write at the end. After that, only
// [tailSegment] reads the file.
type recoveredFile struct {
	types.WritableFile
	pieces io.ReaderAt
}

// ReadAt implements [io.ReaderAt].
func (f *recoveredFile) ReadAt(b []byte, at int64) (int, error) { return f.pieces.ReadAt(b, at) }

// pieceReader reads a file in pieces and caches the last one. It is safe for concurrent use, but
// goroutines at different offsets evict each other's pieces, so that each read goes to the file, as
// in raft-wal.
type pieceReader struct {
	file types.ReadableFile
	name string // of the file, for errors

	mu      sync.Mutex         // held while the piece is in use
	buffer  []byte             // allocated by the first read
	piece   []byte             // the part of buffer that the last read filled
	at      int64              // offset of piece
	result  types.PooledBuffer // reused by every call of entry, to avoid allocations
	entries uint64             // entries up to this index were fully written when the piece was read
}

const (
	pieceBytes = 64 << 10

	// maxEntryBytes caps the allocation if a length is corrupt. No release has written a larger
	// entry: the largest is a batch with 64 MiB of values, plus its keys.
	maxEntryBytes = 65 << 20
)

// entry returns the content of the entry whose frame starts at offset at, if it has the checksum
// sum. newest is the last fully written entry. Other readers block until the caller closes the
// result.
func (r *pieceReader) entry(at int64, sum uint32, index, newest uint64) (*types.PooledBuffer, error) {
	r.mu.Lock()
	if index > r.entries { // the piece may hold only part of it
		r.piece, r.entries = nil, newest
	}
	ahead := pieceBytes
	if index >= newest {
		ahead = 8 << 10 // the entries after it are incomplete
	}
	content, err := r.content(at, sum, ahead)
	if err != nil && !errors.Is(err, fs.ErrClosed) { // compaction can close a segment during a read
		err = fmt.Errorf("%w %d in segment %s: %w", ErrCorruptEntry, index, r.name, err)
	}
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

// content is entry for callers that hold the lock. An entry larger than a piece gets its own
// allocation.
func (r *pieceReader) content(at int64, sum uint32, ahead int) ([]byte, error) {
	head, err := r.part(at, frameBytes, ahead)
	if err != nil {
		return nil, err
	}
	size := binary.LittleEndian.Uint32(head[4:])
	if head[0] != segment.FrameEntry || size > maxEntryBytes {
		return nil, errors.New("its header is invalid")
	}
	content, err := r.part(at+frameBytes, int(size), ahead)
	if err == nil && crc32.Checksum(content, castagnoli) != sum {
		return nil, errors.New("its checksum does not match")
	}
	return content, err
}

// checksum returns the checksum of n bytes at an offset. Like part, it does not lock.
func (r *pieceReader) checksum(at, n int64) (sum uint32, err error) {
	for end := at + n; at < end; at += pieceBytes {
		b, err := r.part(at, int(min(end-at, pieceBytes)), pieceBytes)
		if err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, castagnoli, b)
	}
	return sum, nil
}

// part returns n bytes at an offset. If they are not cached, it reads at least ahead bytes. The
// caller holds r.mu, or is the only user of r.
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
