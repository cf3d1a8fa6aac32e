package walfiles

import (
	"bytes"
	"errors"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// quiet returns segmentFiles that return errors without logging or reporting them.
func quiet(files types.VFS) *segmentFiles {
	return &segmentFiles{VFS: files, logger: hclog.NewNullLogger(), failed: func(error) {}}
}

// openSegments opens a log that has neither snapshots nor a mark.
func openSegments(dir string, files *segmentFiles, meta types.MetaStore, size int) (*wal.WAL, error) {
	found, err := verifyLog(dir, datadir.LogMark{}, 0)
	if err != nil {
		return nil, err
	}
	return found.open(newSegments(dir, files), meta, size)
}

// TestLogIsReadInPieces: startup reads all entries in order. That must read each byte of the files
// only about once, in both sealed segments and the newest one.
func TestLogIsReadInPieces(t *testing.T) {
	t.Parallel()
	const entries, size, segmentBytes = 20_000, 50, 1 << 20
	dir := t.TempDir()
	files := &countedFiles{VFS: walfs.New()}
	open := func() (*wal.WAL, func()) {
		log, err := openSegments(dir, quiet(files), &metadb.BoltMetaDB{}, segmentBytes)
		if err != nil {
			t.Fatal(err)
		}
		return log, func() {
			if err := log.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	log, end := open()
	var logs []*raft.Log
	for i := range uint64(entries) {
		logs = append(logs, entry(i+1, 1, size))
		if len(logs) == 500 {
			if err := log.StoreLogs(logs); err != nil {
				t.Fatal(err)
			}
			logs = nil
		}
	}
	end()

	log, end = open()
	defer end()
	if have := files.read.Load(); have > 2*segmentBytes+4*pieceBytes {
		t.Errorf("opening the log reads %d bytes; want the newest segment twice, %d", have, 2*segmentBytes)
	}
	files.read.Store(0)
	for i := range uint64(entries) {
		var l raft.Log
		if err := log.GetLog(i+1, &l); err != nil || string(l.Data) != string(entry(i+1, 1, size).Data) {
			t.Fatalf("entry %d: %.10q, %v", i+1, l.Data, err)
		}
	}
	const stored = entries * (size + 50) // 50 for the header of raft-wal and its index
	if have := files.read.Load(); have > stored*5/4 {
		t.Errorf("reading %d bytes of entries read %d bytes from the files, want at most a quarter more", stored, have)
	}
}

// TestEntryBeyondTheLimit: an older release without the limit may have stored and acknowledged an
// entry over 64 MiB. It is readable, even from a sealed segment. The short test uses an entry of 4
// MiB.
func TestEntryBeyondTheLimit(t *testing.T) {
	longtest.SkipRace(t, "copies 64 MiB")
	t.Parallel()
	dir := t.TempDir()
	long := bytes.Repeat([]byte("0123456789abcdef"), longtest.Pick(4<<20, segment.MaxEntrySize+200<<10)/16)
	for i := range uint64(2) {
		log, err := openSegments(dir, quiet(walfs.New()), &metadb.BoltMetaDB{}, smallSegment)
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			err = log.StoreLogs([]*raft.Log{entry(1, 1, 10), {Index: 2, Term: 1, Data: long, AppendedAt: time.Now()}, entry(3, 1, 10)})
			if err == nil {
				err = log.StoreLog(entry(4, 1, 10))
			}
		}
		var l raft.Log
		if err := errors.Join(err, log.GetLog(2, &l), log.Close()); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(l.Data, long) {
			t.Fatalf("entry 2 has %d bytes; it differs from the %d stored ones", len(l.Data), len(long))
		}
	}
}

// TestConcurrentLogReaders: the bytes of an entry stay valid until it is decoded, even if other
// goroutines read other entries.
func TestConcurrentLogReaders(t *testing.T) {
	t.Parallel()
	const entries, readers, reads = 1000, 8, 3000
	log, err := openSegments(t.TempDir(), quiet(walfs.New()), &metadb.BoltMetaDB{}, 300<<10)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	for i := uint64(1); i <= entries; i += 100 {
		var logs []*raft.Log
		for j := range uint64(100) {
			logs = append(logs, entry(i+j, 1, 900))
		}
		if err := log.StoreLogs(logs); err != nil {
			t.Fatal(err)
		}
	}
	var all sync.WaitGroup
	for r := range uint64(readers) {
		all.Go(func() {
			for i := range uint64(reads) {
				index := (r*131+i*i)%entries + 1
				var l raft.Log
				if err := log.GetLog(index, &l); err != nil || l.Index != index || string(l.Data) != string(entry(index, 1, 900).Data) {
					t.Errorf("entry %d: index %d, %d bytes, %v", index, l.Index, len(l.Data), err)
					return
				}
			}
		})
	}
	all.Wait()
}

// TestReadDuringPartialWrite reads an entry while the next one is half written. The cached piece
// then holds only part of the next entry, which must not be used later.
func TestReadDuringPartialWrite(t *testing.T) {
	t.Parallel()
	files := &halvedFiles{VFS: walfs.New(), between: func() {}}
	log, err := openSegments(t.TempDir(), quiet(files), &metadb.BoltMetaDB{}, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	wantEntry := func(index uint64) {
		t.Helper()
		var l raft.Log
		if err := log.GetLog(index, &l); err != nil || string(l.Data) != string(entry(index, 1, 700).Data) {
			t.Errorf("entry %d: %d bytes, %v", index, len(l.Data), err)
		}
	}
	for i := range uint64(3) {
		if err := log.StoreLog(entry(i+1, 1, 700)); err != nil {
			t.Fatal(err)
		}
		files.between = func() { wantEntry(i + 1) }
	}
	wantEntry(3)
}

// halvedFiles writes in two halves, and calls between after the first one.
type halvedFiles struct {
	types.VFS
	between func()
}

func (h *halvedFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := h.VFS.Create(dir, name, size)
	return halvedFile{f, h}, err
}

type halvedFile struct {
	types.WritableFile
	files *halvedFiles
}

func (f halvedFile) WriteAt(b []byte, at int64) (int, error) {
	half := len(b) / 2
	if n, err := f.WritableFile.WriteAt(b[:half], at); err != nil {
		return n, err
	}
	f.files.between()
	n, err := f.WritableFile.WriteAt(b[half:], at+int64(half))
	return half + n, err
}

// countedFiles counts the bytes that are read.
type countedFiles struct {
	types.VFS
	read atomic.Int64
}

func (c *countedFiles) OpenReader(dir, name string) (types.ReadableFile, error) {
	f, err := c.VFS.OpenReader(dir, name)
	return countedReader{f, c}, err
}

func (c *countedFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := c.VFS.OpenWriter(dir, name)
	return countedWriter{f, c}, err
}

type countedReader struct {
	types.ReadableFile
	files *countedFiles
}

func (r countedReader) ReadAt(b []byte, at int64) (int, error) {
	n, err := r.ReadableFile.ReadAt(b, at)
	r.files.read.Add(int64(n))
	return n, err
}

type countedWriter struct {
	types.WritableFile
	files *countedFiles
}

func (w countedWriter) ReadAt(b []byte, at int64) (int, error) {
	n, err := w.WritableFile.ReadAt(b, at)
	w.files.read.Add(int64(n))
	return n, err
}

// TestFullSegmentDropsItsWriter: the writer keeps a buffer for its largest write. The segment stays
// readable without it.
func TestFullSegmentDropsItsWriter(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	found, err := verifyLog(dir, datadir.LogMark{}, 0)
	must(t, err)
	s := newSegments(dir, quiet(walfs.New()))
	log, err := found.open(s, &metadb.BoltMetaDB{}, 1<<20)
	must(t, err)
	defer log.Close()
	must(t, log.StoreLog(entry(1, 1, 10)))
	writer := weak.Make(s.newest.Load().writer)
	must(t, log.StoreLog(entry(2, 1, 2<<20)))
	must(t, log.StoreLog(entry(3, 1, 10)))
	if runtime.GC(); writer.Value() != nil {
		t.Error("the writer of a full segment is still in memory")
	}
	for i, size := range []int{10, 2 << 20, 10} {
		var l raft.Log
		if err := log.GetLog(uint64(i+1), &l); err != nil || !bytes.Equal(l.Data, entry(uint64(i+1), 1, size).Data) {
			t.Errorf("entry %d has %d bytes, %v; want its %d", i+1, len(l.Data), err, size)
		}
	}
}

// TestEveryReadIsVerified: an entry goes bad while the log is open, in a sealed segment and in the
// newest one.
func TestEveryReadIsVerified(t *testing.T) {
	t.Parallel()
	for offset, want := range map[uint32]string{0: "header is invalid", 7: "header is invalid", inContent: "checksum does not match"} {
		dir, mark := threeSegments(t, &metadata{})
		log := openVerified(t, dir, mark)
		for _, index := range []uint64{2, 12} {
			flipBit(t, dir, index, offset)
			if err := log.GetLog(index, new(raft.Log)); !errors.Is(err, ErrCorruptEntry) || !strings.Contains(err.Error(), want) {
				t.Errorf("byte %d of entry %d: GetLog = %v, want ErrCorruptEntry and %q", offset, index, err, want)
			}
		}
	}
}

// TestSegmentsServeOnlyTheirEntries: compacted entries stay in their file.
func TestSegmentsServeOnlyTheirEntries(t *testing.T) {
	t.Parallel()
	dir, mark := threeSegments(t, &metadata{})
	for _, compacted := range []uint64{2, 11} {
		log := openVerified(t, dir, mark)
		must(t, errors.Join(log.DeleteRange(1, compacted), log.Close()))
		log = openVerified(t, dir, mark)
		for _, index := range []uint64{compacted, 14} {
			if err := log.GetLog(index, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
				t.Errorf("GetLog(%d) = %v, want ErrLogNotFound", index, err)
			}
		}
		must(t, log.Close())
	}
}

// TestClosedSegment: a read during a compaction must not stop the node as a corrupt entry would,
// and a write must fail.
func TestClosedSegment(t *testing.T) {
	t.Parallel()
	create := func(id uint64) types.SegmentWriter {
		tail, err := newSegments(t.TempDir(), quiet(walfs.New())).Create(types.SegmentInfo{ID: id, BaseIndex: 1, MinIndex: 1, SizeLimit: smallSegment})
		must(t, err)
		must(t, tail.Append([]types.LogEntry{{Index: 1, Data: []byte("x")}}))
		return tail
	}
	closed, sealed, next := create(0), create(1), []types.LogEntry{{Index: 2, Data: []byte("y")}}
	_, err := sealed.ForceSeal()
	must(t, errors.Join(err, sealed.Close(), closed.Close()))
	if _, err := closed.GetLog(1); err == nil || errors.Is(err, ErrCorruptEntry) {
		t.Errorf("GetLog = %v, want an error other than ErrCorruptEntry", err)
	}
	if err := closed.Append(next); !errors.Is(err, os.ErrClosed) {
		t.Errorf("Append = %v, want ErrClosed", err)
	}
	if err := sealed.Append(next); !errors.Is(err, types.ErrSealed) {
		t.Errorf("Append to a sealed segment = %v, want ErrSealed", err)
	}
}
