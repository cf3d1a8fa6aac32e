package walfiles

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// A segment is a header followed by batches, each stored with one sync. A batch is a sequence of
// frames: its entries, an index if it seals the segment, and a commit. A frame is a type byte,
// three zero bytes, a four-byte length, and the content, padded to eight bytes. In place of a
// length, a commit has the checksum of everything since the previous one.
const (
	headerBytes = 32
	headerID    = 16 // offset of the segment's ID
	frameBytes  = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// scan describes the intact batches of a segment.
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal verifies what it reads. Version 0.4.1 checks
// only the last batch, and takes any corrupt frame for the end of the log.
type scan struct {
	base    uint64   // index of the first entry
	offsets []uint32 // of each entry's frame; 0 if its batch is corrupt
	sums    []uint32 // of each entry's content, to verify later reads
	end     int64    // of the last intact batch
	sealed  bool     // that batch has an index
}

// last returns the index of the last intact entry, or the one before the segment.
func (s *scan) last() uint64 { return s.base + uint64(len(s.offsets)) - 1 }

func (s *scan) has(index uint64) bool {
	return index >= s.base && index <= s.last() && s.offsets[index-s.base] != 0
}

// lastLost returns the highest index in a range whose entry is not intact, or 0.
func (s *scan) lastLost(from, to uint64) uint64 {
	for index := to; index >= from && index > 0; index-- {
		if !s.has(index) {
			return index
		}
	}
	return 0
}

// scanSegment reads a segment. Even with an error, it returns what it found.
func scanSegment(dir string, info types.SegmentInfo) (*scan, error) {
	found := &scan{base: info.BaseIndex}
	file, err := os.Open(filepath.Join(dir, segment.FileName(info)))
	if err != nil {
		return found, err
	}
	defer file.Close()
	stat, err := file.Stat()
	if err != nil {
		return found, err
	}
	return found, found.read(file, writtenSize(file, stat.Size()), info)
}

// read finds the intact batches that start within size bytes. After a corrupt one, it tries every
// possible offset.
func (s *scan) read(file types.ReadableFile, size int64, info types.SegmentInfo) error {
	disk := &badSectors{ReadableFile: file}
	r := &pieceReader{file: disk}
	for at := int64(0); at < size && !s.sealed; { // addBatch would also reject whatever follows the index
		intact, err := s.addBatch(r, at)
		switch {
		case err != nil && !errors.Is(err, io.EOF):
			return err
		case !intact:
			at = nextEntryFrame(r, max(at, headerBytes)+frameBytes, size)
			continue
		case at == 0:
			if id, err := r.part(headerID, 8, pieceBytes); err == nil && binary.LittleEndian.Uint64(id) != info.ID {
				*s = scan{base: s.base}
				return fmt.Errorf("%s has the content of another segment", segment.FileName(info))
			}
		}
		at = s.end
	}
	if info.SealTime.IsZero() && disk.end > s.end { // it must not pass for a torn write
		return disk.err
	}
	return nil
}

// nextEntryFrame returns the first offset from at that may start an entry.
func nextEntryFrame(r *pieceReader, at, size int64) int64 {
	for ; at < size; at += frameBytes {
		if head, err := r.part(at, frameBytes, pieceBytes); err != nil || binary.LittleEndian.Uint32(head) == uint32(segment.FrameEntry) {
			break
		}
	}
	return at
}

// addBatch adds the batch at an offset, if it is intact and continues the log.
func (s *scan) addBatch(r *pieceReader, start int64) (intact bool, err error) {
	next, at := *s, max(start, headerBytes)
	for {
		head, err := r.part(at, frameBytes, pieceBytes)
		if err != nil {
			return false, err
		}
		kind, n := head[0], binary.LittleEndian.Uint32(head[4:])
		switch {
		case kind == segment.FrameCommit:
			if sum, err := r.checksum(start, at-start); err != nil || sum != n || at == start {
				return false, err
			}
			next.end = at + frameBytes
			*s = next
			return true, nil
		case n > maxEntryBytes, kind != segment.FrameEntry && kind != segment.FrameIndex:
			return false, nil // the batch's checksum would also fail, after reading much more
		case kind == segment.FrameIndex:
			next.sealed = true
		default:
			content, err := r.part(at+frameBytes, min(int(n), binary.MaxVarintLen64), pieceBytes)
			if err != nil {
				return false, err
			}
			// An entry starts with its index. That tells how many entries corrupt bytes have held,
			// and it exposes what only looks like a batch: part of a value, or the remains of an
			// overwritten write.
			index, _ := binary.Uvarint(content)
			lost, skipped := index-next.last()-1, int64(0)
			if at == start {
				skipped = start - s.end
			}
			if (lost > 0) != (skipped > 0) || lost > uint64(skipped/frameBytes) {
				return false, nil
			}
			sum, err := r.checksum(at+frameBytes, int64(n))
			if err != nil {
				return false, err
			}
			next.offsets = append(append(next.offsets, make([]uint32, lost)...), uint32(at))
			next.sums = append(append(next.sums, make([]uint32, lost)...), sum)
		}
		at += frameBytes + (int64(n)+frameBytes-1)&^(frameBytes-1)
	}
}

// badSectors reads zeros where the disk reports an error, so that a scan can continue after it.
type badSectors struct {
	types.ReadableFile
	end int64 // of the last unreadable page
	err error
}

// ReadAt implements [io.ReaderAt].
func (f *badSectors) ReadAt(b []byte, at int64) (int, error) {
	const page = 4096
	n, err := f.ReadableFile.ReadAt(b, at)
	if !errors.Is(err, syscall.EIO) {
		return n, err
	}
	good := min(len(b), n+page-int((at+int64(n))%page))
	clear(b[n:good])
	f.end, f.err = max(f.end, at+int64(good)), err
	if good == len(b) {
		return good, nil
	}
	n, err = f.ReadAt(b[good:], at+int64(good))
	return good + n, err
}
