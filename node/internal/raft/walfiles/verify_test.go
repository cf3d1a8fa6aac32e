package walfiles

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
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

// verifyLog is like [Verify], but also fails if the log has lost an entry after the end of a
// snapshot.
func verifyLog(dir string, mark datadir.LogMark, snapshot uint64) (*Verified, error) {
	found, err := Verify(dir, mark)
	if err == nil && found.Lost > snapshot {
		return nil, found.Damage
	}
	return found, err
}

// threeSegments stores entries 1 to 13 one at a time, five per segment, and returns the directory
// and its mark.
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

// TestOnlyCoveredEntriesMayBeCorrupt corrupts each entry in turn. The log opens only if a snapshot
// covers that entry. It then has all later entries.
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
			log, err = open(0)
			must(t, err)
			for i := bad + 1; i <= 14; i++ {
				var l raft.Log
				if err := log.GetLog(i, &l); err != nil || !bytes.Equal(l.Data, entry(i, 1, 900).Data) {
					t.Errorf("entry %d = %.10q, %v; want what was stored", i, l.Data, err)
				}
			}
			must(t, errors.Join(log.SetUint64([]byte(CurrentTerm), 2), log.Close()))
		})
	}
}

// TestOutdatedMarkIsHarmless: a new leader replaces entries that the mark includes, and the node
// crashes before the next mark.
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

// TestLostEndNeedsAMark: the log is truncated before its first entry. A snapshot covers that entry,
// but only a mark can show that it also covers the last one.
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

// TestTornBatchThatContainsALog: intact batches inside a value do not make a torn write look like
// corruption.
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

// TestCorruptListWithoutChecksum: the metadata of an older release is also rejected before a
// segment is deleted.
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

// TestLostTransactionIsDetected: if its newest root is corrupt, the database falls back to the
// state before the last vote.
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

// TestScanContinuesAfterAReadError: a bad sector costs only its own entries, but never passes for a
// torn write.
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
	info.SealTime = time.Now() // the list of segments then shows which entries are lost
	must(t, (&scan{base: 1}).read(unreadablePage{file, 8192}, 1<<20, info))
}

// TestCorruptOffsetsInMetadata: a wrong offset or length is rejected before the database follows it
// out of its page.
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

// wantError fails unless err contains want, or is nil if want is empty.
func wantError(t *testing.T, what string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("%s: error = %v, want %q", what, err, want)
	}
}

func openVerified(t *testing.T, dir string, mark datadir.LogMark) Log {
	t.Helper()
	found, err := Verify(dir, mark)
	must(t, err)
	log, err := found.Open(walfs.New(), smallSegment, hclog.NewNullLogger(), func(err error) { t.Error(err) })
	must(t, err)
	t.Cleanup(func() { must(t, log.Close()) })
	return log
}

// pathOf returns the file that holds an entry of [threeSegments].
func pathOf(dir string, index uint64) string {
	return filepath.Join(dir, segment.FileName(segmentOf(index)))
}

// inContent is an offset within an entry's frame that is past all headers.
const inContent = 100

// flipBit corrupts an entry of [threeSegments], at an offset within its frame.
func flipBit(t *testing.T, dir string, index uint64, offset uint32) {
	t.Helper()
	found, err := scanSegment(dir, segmentOf(index))
	must(t, err)
	editFile(t, pathOf(dir, index), func(data []byte) []byte {
		data[found.offsets[index-found.base]+offset] ^= 0x10
		return data
	})
}

// TestLostFilesAreNotANewLog: a node that forgot its entries or its vote must not start, unless the
// mark is another log's.
func TestLostFilesAreNotANewLog(t *testing.T) {
	t.Parallel()
	orphaned := datadir.LogMark{Orphaned: true, Segment: 2, Last: 20}
	for name, c := range map[string]struct {
		remove string // a pattern
		term   uint64
		mark   datadir.LogMark
		want   string
	}{
		"no metadata":                       {metadb.FileName, 1, datadir.LogMark{}, "open "},
		"only a mark":                       {"*", 1, datadir.LogMark{Last: 13}, "open "},
		"only an orphaned mark":             {"*", 1, orphaned, ""},
		"an orphaned mark beside a new log": {"none", 1, orphaned, ""},
		"an orphaned mark of a used log":    {"none", 2, orphaned, "lacks entry 20"},
		"no segment, and no mark":           {"*.wal", 1, datadir.LogMark{Segment: 2}, "is missing"},
		"no segment, and an outdated mark":  {"*.wal", 1, datadir.LogMark{Segment: 1, Last: 10}, "is missing"},
		"no segment, but a snapshot of all": {"*.wal", 1, datadir.LogMark{Segment: 2, Last: 13}, ""},
	} {
		dir, mark := threeSegments(t, &metadata{})
		log := openVerified(t, dir, mark)
		must(t, errors.Join(log.DeleteRange(1, 10), log.SetUint64([]byte(CurrentTerm), c.term), log.Close()))
		paths, err := filepath.Glob(filepath.Join(dir, c.remove))
		must(t, errors.Join(err, datadir.RemoveAll(paths)))
		_, err = verifyLog(dir, c.mark, 13)
		wantError(t, name, err, c.want)
	}

	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, metadb.FileName), nil, 0o640))
	_, err := Verify(dir, datadir.LogMark{})
	wantError(t, "empty metadata", err, "is empty")
}

// TestFlippedBitIsFound: the intact batch that follows shows that it is no torn write, even beyond
// the mark.
func TestFlippedBitIsFound(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	flipBit(t, dir, 12, inContent)
	mark.Last = 11
	_, err := verifyLog(dir, mark, 0)
	wantError(t, "Verify", err, "lacks entry 12")
}

// TestCorruptCompactedEntryLosesNothing: raft-wal would take it for the end of the newest segment.
func TestCorruptCompactedEntryLosesNothing(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	log := openVerified(t, dir, mark)
	must(t, errors.Join(log.DeleteRange(1, 12), log.Close()))
	found, err := Verify(dir, mark)
	must(t, err)
	must(t, found.Damage)

	flipBit(t, dir, 12, 0)
	found, err = verifyLog(dir, mark, 0)
	must(t, err)
	wantError(t, "Damage", found.Damage, "corrupt before entry 13")
	must(t, openVerified(t, dir, mark).GetLog(13, new(raft.Log)))
}

// TestReplacedSegmentIsNotTakenForItsSuccessor: both start at the same index, but only one has the
// new leader's entries.
func TestReplacedSegmentIsNotTakenForItsSuccessor(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	old, err := os.ReadFile(pathOf(dir, 11))
	must(t, err)
	log := openVerified(t, dir, mark)
	must(t, errors.Join(log.DeleteRange(11, 13), log.StoreLog(entry(11, 2, 900)), log.Close()))
	editFile(t, filepath.Join(dir, segment.FileName(types.SegmentInfo{ID: 3, BaseIndex: 11})), func([]byte) []byte { return old })
	_, err = Verify(dir, mark)
	wantError(t, "Verify", err, "content of another segment")
	for l := range IntactEntries(dir, 10) {
		t.Errorf("entry %d of term %d can be salvaged, although it was replaced", l.Index, l.Term)
	}
}

// TestRemainsOfAnOverwrittenWriteAreIgnored: an intact batch counts after corrupt bytes only if
// those held an entry.
func TestRemainsOfAnOverwrittenWriteAreIgnored(t *testing.T) {
	t.Parallel()
	dir, _ := threeSegments(t, &metadata{})
	for name, gap := range map[string][frameBytes]byte{"zeros": {}, "an empty batch": {segment.FrameCommit}} {
		found, err := scanSegment(dir, segmentOf(11))
		must(t, err)
		last := found.last()
		editFile(t, pathOf(dir, 11), func(data []byte) []byte {
			return slices.Insert(data[:found.end], int(found.offsets[last-11]), gap[:]...)
		})
		if found, err = scanSegment(dir, segmentOf(11)); err != nil || found.last() != last-1 {
			t.Errorf("with %s before entry %d, the segment ends at %d, %v; want %d", name, last, found.last(), err, last-1)
		}
	}
}

func TestSegmentThatChangesDuringTheStartIsRejected(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	found, err := Verify(dir, mark)
	must(t, err)
	flipBit(t, dir, 13, inContent)
	_, err = found.Open(walfs.New(), smallSegment, hclog.NewNullLogger(), nil)
	wantError(t, "Open", err, "changed while it was read")
}

// TestInconsistentListOfSegments: raft-wal would delete the files that such a list omits, or serve
// the wrong entries.
func TestInconsistentListOfSegments(t *testing.T) {
	type log struct {
		sealed, tail types.SegmentInfo
		files        map[uint64]uint64
	}
	for name, corrupt := range map[string]func(*log){
		"an unlisted, newer file":      func(l *log) { l.files[2] = 11 },
		"a file with another base":     func(l *log) { l.files[1] = 7 },
		"base 0":                       func(l *log) { l.sealed.BaseIndex = 0 },
		"a start before the base":      func(l *log) { l.sealed.MinIndex = 0 },
		"a sealed tail":                func(l *log) { l.tail.SealTime = l.sealed.SealTime },
		"two tails":                    func(l *log) { l.sealed.SealTime = time.Time{} },
		"IDs out of order":             func(l *log) { l.sealed.ID = 4 },
		"a gap at the start of a tail": func(l *log) { l.tail.MinIndex++ },
	} {
		l := log{
			types.SegmentInfo{ID: 0, BaseIndex: 1, MinIndex: 1, MaxIndex: 5, SealTime: time.Now()},
			types.SegmentInfo{ID: 1, BaseIndex: 6, MinIndex: 6},
			map[uint64]uint64{1: 6},
		}
		check := func() error {
			return checkList(types.PersistentState{NextSegmentID: 2, Segments: []types.SegmentInfo{l.sealed, l.tail}}, l.files)
		}
		must(t, check())
		corrupt(&l)
		wantError(t, name, check(), metadb.FileName)
	}
}

// TestIntactEntriesOmitReplacedOnes: a new leader replaced the entries from 4, but the old files
// and list are still there.
func TestIntactEntriesOmitReplacedOnes(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	later, name := t.TempDir(), segment.FileName(types.SegmentInfo{ID: 3, BaseIndex: 4})
	must(t, os.CopyFS(later, os.DirFS(dir)))
	log := openVerified(t, later, mark)
	must(t, errors.Join(log.DeleteRange(4, 13), log.StoreLog(entry(4, 2, 900)), log.Close()))
	must(t, os.Rename(filepath.Join(later, name), filepath.Join(dir, name)))
	flipBit(t, dir, 2, inContent)
	var got [][2]uint64
	for l := range IntactEntries(dir, 0) {
		got = append(got, [2]uint64{l.Index, l.Term})
	}
	if want := [][2]uint64{{1, 1}, {3, 1}, {4, 2}}; !slices.Equal(got, want) {
		t.Errorf("the indexes and terms are %v, want %v", got, want)
	}
}
