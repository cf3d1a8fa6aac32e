package walfiles

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/datadir"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func editFile(t *testing.T, path string, edit func([]byte) []byte) {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	must(t, os.WriteFile(path, edit(data), 0o640))
}

// verifyLog is like [Verify], but also fails if the log has lost an entry after the end of a snapshot.
func verifyLog(dir string, mark datadir.LogMark, snapshot uint64) (*Verified, error) {
	found, err := Verify(dir, mark)
	if err == nil && found.Lost > snapshot {
		return nil, found.Damage
	}
	return found, err
}

// threeSegments stores entries 1 to 13 one at a time, five per segment, and returns the directory and its mark.
func threeSegments(t *testing.T, meta types.MetaStore) (string, datadir.LogMark) {
	t.Helper()
	dir := t.TempDir()
	log, err := openSegments(dir, quiet(walfs.New()), meta, smallSegment)
	must(t, err)
	for i := range uint64(13) {
		must(t, log.StoreLog(entry(i+1, 1, 900)))
	}
	must(t, errors.Join(log.SetUint64([]byte(CurrentTerm), 1), log.Close()))
	stored, err := readMetadata(dir)
	must(t, err)
	return dir, datadir.LogMark{Transaction: stored.transaction, Segment: 2, Last: 13}
}

func segmentOf(index uint64) types.SegmentInfo {
	return types.SegmentInfo{ID: (index - 1) / 5, BaseIndex: (index-1)/5*5 + 1}
}

// TestOnlyCoveredEntriesMayBeCorrupt corrupts each entry in turn. The log opens only if a snapshot covers that entry. It
// then has all later entries, also for raft-wal's own reader, as after a rollback to an older release.
func TestOnlyCoveredEntriesMayBeCorrupt(t *testing.T) {
	t.Parallel()
	for bad := uint64(1); bad <= 13; bad++ {
		t.Run(fmt.Sprint(bad), func(t *testing.T) {
			dir, mark := threeSegments(t, &metadata{})
			name := segment.FileName(segmentOf(bad))
			editFile(t, filepath.Join(dir, name), func(data []byte) []byte {
				at := bytes.Index(data, entry(bad, 1, 900).Data)
				clear(data[at-13 : at+100]) // includes the frame's header
				return data
			})
			open := func(snapshot uint64) (*wal.WAL, error) {
				found, err := verifyLog(dir, mark, snapshot)
				if err != nil {
					return nil, err
				}
				return found.open(newSegments(dir, quiet(walfs.New())), &metadata{}, smallSegment)
			}
			if _, err := open(bad - 1); err == nil || !strings.Contains(err.Error(), name) {
				t.Fatalf("without a snapshot of the entry, error = %v; want one about %s", err, name)
			}
			log, err := open(bad)
			must(t, err)
			must(t, errors.Join(log.StoreLog(entry(14, 1, 900)), log.Close()))
			for _, reopen := range []func() (*wal.WAL, error){
				func() (*wal.WAL, error) { return wal.Open(dir) },
				func() (*wal.WAL, error) { return open(0) },
			} {
				log, err := reopen()
				must(t, err)
				for i := bad + 1; i <= 14; i++ {
					var l raft.Log
					if err := log.GetLog(i, &l); err != nil || !bytes.Equal(l.Data, entry(i, 1, 900).Data) {
						t.Errorf("entry %d = %.10q, %v; want what was stored", i, l.Data, err)
					}
				}
				must(t, errors.Join(log.SetUint64([]byte(CurrentTerm), 2), log.Close()))
			}
		})
	}
}

// TestOutdatedMarkIsHarmless: a new leader replaces entries that the mark includes, and the node crashes before the next mark.
func TestOutdatedMarkIsHarmless(t *testing.T) {
	t.Parallel()
	for _, from := range []uint64{1, 7, 11, 12} {
		dir, mark := threeSegments(t, &metadata{})
		log, err := openSegments(dir, quiet(walfs.New()), &metadata{}, smallSegment)
		must(t, err)
		must(t, errors.Join(log.DeleteRange(from, 13), log.Close()))
		if _, err := verifyLog(dir, mark, 0); err != nil {
			t.Errorf("after the entries from %d were deleted: %v", from, err)
		}
	}
}

// TestLostEndNeedsAMark: the log is truncated before its first entry. A snapshot covers that entry, but only a mark can
// show that it also covers the last one.
func TestLostEndNeedsAMark(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	log, err := openSegments(dir, quiet(walfs.New()), &metadata{}, smallSegment)
	must(t, err)
	name := segment.FileName(segmentOf(13))
	must(t, errors.Join(log.DeleteRange(1, 11), log.Close(), os.Truncate(filepath.Join(dir, name), 1200)))
	if _, err := verifyLog(dir, datadir.LogMark{}, 13); err == nil || !strings.Contains(err.Error(), name) {
		t.Errorf("without a mark, error = %v; want one about %s", err, name)
	}
	if _, err := verifyLog(dir, mark, 13); err != nil {
		t.Errorf("with a mark: %v", err)
	}
}

// TestTornBatchThatContainsALog: intact batches inside a value do not make a torn write look like corruption.
func TestTornBatchThatContainsALog(t *testing.T) {
	t.Parallel()
	for padding := range frameBytes {
		dir, mark := threeSegments(t, &metadata{})
		path := filepath.Join(dir, segment.FileName(segmentOf(13)))
		value, err := os.ReadFile(path)
		must(t, err)
		editFile(t, path, func(data []byte) []byte { return append(append(data, make([]byte, padding)...), value...) })
		if _, err := verifyLog(dir, mark, 0); err != nil {
			t.Errorf("with %d bytes of padding: %v", padding, err)
		}
	}
}

// TestCorruptListWithoutChecksum: the metadata of an older release is also rejected before a segment is deleted.
func TestCorruptListWithoutChecksum(t *testing.T) {
	t.Parallel()
	for old, flipped := range map[string]string{
		`"ID":2`: `"ID":3`, `"BaseIndex":11`: `"BaseIndex":13`, `"MaxIndex":5`: `"MaxIndex":4`, `"Segments"`: `"Segmentr"`,
	} {
		dir, _ := threeSegments(t, &metadb.BoltMetaDB{})
		editFile(t, filepath.Join(dir, metadb.FileName), func(data []byte) []byte { return bytes.ReplaceAll(data, []byte(old), []byte(flipped)) })
		if _, err := verifyLog(dir, datadir.LogMark{}, 0); err == nil || !strings.Contains(err.Error(), metadb.FileName) {
			t.Errorf("with %s, error = %v; want one about %s", flipped, err, metadb.FileName)
		}
	}
}

// TestLostTransactionIsDetected: if its newest root is corrupt, the database falls back to the state before the last vote.
func TestLostTransactionIsDetected(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	editFile(t, filepath.Join(dir, metadb.FileName), func(data []byte) []byte {
		data[int(mark.Transaction%2)*os.Getpagesize()+40] ^= 1
		return data
	})
	if _, err := verifyLog(dir, mark, 0); err == nil || !strings.Contains(err.Error(), "lost its latest changes") {
		t.Errorf("error = %v, want one about the lost changes", err)
	}
}

// unreadablePage is a file with one page that the disk cannot read.
type unreadablePage struct {
	*os.File
	at int64
}

func (f unreadablePage) ReadAt(b []byte, at int64) (int, error) {
	if at >= f.at+4096 || at+int64(len(b)) <= f.at {
		return f.File.ReadAt(b, at)
	}
	n, _ := f.File.ReadAt(b[:max(f.at-at, 0)], at)
	return n, syscall.EIO
}

// TestScanContinuesAfterAReadError: a bad sector costs only its own entries, but never passes for a torn write.
func TestScanContinuesAfterAReadError(t *testing.T) {
	t.Parallel()
	dir, info := t.TempDir(), segmentOf(1)
	log, err := openSegments(dir, quiet(walfs.New()), &metadata{}, 1<<20)
	must(t, err)
	for i := range uint64(12) {
		must(t, log.StoreLog(entry(i+1, 1, 900)))
	}
	must(t, log.Close())
	file, err := os.Open(filepath.Join(dir, segment.FileName(info)))
	must(t, err)
	defer file.Close()
	found := &scan{base: 1}
	if err := found.read(unreadablePage{file, 4096}, 1<<20, info); err != nil || !found.has(4) || found.lastLost(1, 12) != 9 {
		t.Errorf("found the offsets %v, %v; want all but entries 5 to 9", found.offsets, err)
	}
	if err := (&scan{base: 1}).read(unreadablePage{file, 8192}, 1<<20, info); !errors.Is(err, syscall.EIO) {
		t.Errorf("with an unreadable end, error = %v; want %v", err, syscall.EIO)
	}
}

// TestCorruptOffsetsInMetadata: a wrong offset or length is rejected before the database follows it out of its page.
func TestCorruptOffsetsInMetadata(t *testing.T) {
	t.Parallel()
	for _, before := range []int{1, 5, 9} { // the high bytes of the last element's lengths and offset
		dir, _ := threeSegments(t, &metadata{})
		editFile(t, filepath.Join(dir, metadb.FileName), func(data []byte) []byte {
			for at := range data {
				if bytes.HasPrefix(data[at:], checksumKey) {
					data[at-before] ^= 0x10
				}
			}
			return data
		})
		if _, err := readMetadata(dir); err == nil || !strings.Contains(err.Error(), "its structure is corrupt") {
			t.Errorf("error = %v, want one about the structure", err)
		}
	}
}
