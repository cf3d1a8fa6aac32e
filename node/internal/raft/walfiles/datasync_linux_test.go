package walfiles

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

// zeroedLog is a log on real files. It counts what reaches them, and fails the test if zeros are
// written over a stored batch.
type zeroedLog struct {
	types.VFS
	t      *testing.T
	dir    string
	log    *wal.WAL
	stored []*raft.Log

	ends                map[string]int64 // of the last whole batch, by file name
	data, zeros, fsyncs int
	fault               func(f osFile, b []byte, at int64) error // replaces a write, or with a nil b an fsync, if it fails
}

const zeroedSegment = 1 << 20

func newZeroedLog(t *testing.T) *zeroedLog {
	l := &zeroedLog{VFS: walfs.New(), t: t, dir: t.TempDir(), ends: make(map[string]int64)}
	l.reopen()
	t.Cleanup(func() { l.log.Close() })
	return l
}

func (l *zeroedLog) Create(dir, name string, size uint64) (types.WritableFile, error) {
	return l.observe(l.VFS.Create(dir, name, size))
}

func (l *zeroedLog) OpenWriter(dir, name string) (types.WritableFile, error) {
	return l.observe(l.VFS.OpenWriter(dir, name))
}

func (l *zeroedLog) observe(f types.WritableFile, err error) (types.WritableFile, error) {
	if err != nil {
		return nil, err
	}
	return observedFile{f.(osFile), l}, nil
}

type observedFile struct {
	osFile
	log *zeroedLog
}

func isZeroPage(b []byte) bool { return bytes.Equal(b, zeroPage[:]) }

func (f observedFile) WriteAt(b []byte, at int64) (int, error) {
	l := f.log
	if err := l.fault(f.osFile, b, at); err != nil {
		return 0, err
	}
	if end := at + int64(len(b)); isZeroPage(b) {
		l.zeros += len(b)
		from := l.ends[f.Name()]
		if to := min(from+largeWrite+zeroAhead, zeroedSegment); at < from || end > to {
			l.t.Errorf("zeros were written at offset %d, want them only from %d to %d", at, from, to)
		}
	} else {
		l.data += len(b)
		l.ends[f.Name()] = max(l.ends[f.Name()], end)
	}
	return f.osFile.WriteAt(b, at)
}

func (f observedFile) Sync() error {
	f.log.fsyncs++
	if err := f.log.fault(f.osFile, nil, 0); err != nil {
		return err
	}
	return f.osFile.Sync()
}

func (l *zeroedLog) tryAppend(size int) error {
	e := entry(uint64(len(l.stored)+1), 1, size)
	err := l.log.StoreLog(e)
	if err == nil {
		l.stored = append(l.stored, e)
	}
	return err
}

func (l *zeroedLog) append(rounds int, sizes ...int) {
	l.t.Helper()
	for range rounds {
		for _, size := range sizes {
			must(l.t, l.tryAppend(size))
		}
	}
}

// reopen ends any fault, and checks that the log holds exactly the stored entries.
func (l *zeroedLog) reopen() {
	l.t.Helper()
	if l.log != nil {
		must(l.t, l.log.Close())
	}
	l.fault = func(osFile, []byte, int64) error { return nil }
	log, err := openSegments(l.dir, quiet(l), &metadata{}, zeroedSegment)
	must(l.t, err)
	l.log = log
	if last, err := log.LastIndex(); err != nil || last != uint64(len(l.stored)) {
		l.t.Fatalf("the log ends at entry %d (%v), want %d", last, err, len(l.stored))
	}
	for _, want := range l.stored {
		var got raft.Log
		if err := log.GetLog(want.Index, &got); err != nil || !bytes.Equal(got.Data, want.Data) {
			l.t.Fatalf("entry %d has changed: %v", want.Index, err)
		}
	}
}

func TestSmallWritesAvoidTheJournal(t *testing.T) {
	t.Parallel()
	l := newZeroedLog(t)
	for _, segment := range []string{"new", "reopened"} {
		l.data, l.zeros, l.fsyncs = 0, 0, 0
		l.append(50, 2000)
		if l.fsyncs != 1 || l.zeros < l.data/2 || l.zeros > 2*l.data {
			t.Errorf("%d bytes in a %s segment took %d calls of fsync and %d zeros; want one, and about as many zeros as bytes",
				l.data, segment, l.fsyncs, l.zeros)
		}
		l.reopen()
	}
}

func TestLargeWritesAreNotWrittenTwice(t *testing.T) {
	t.Parallel()
	l := newZeroedLog(t)
	l.append(20, 100, 100_000, largeWrite)
	l.reopen()
	l.append(1, 100)
	if l.zeros > 0 {
		t.Errorf("alternating small and large writes caused %d bytes of zeros, want none", l.zeros)
	}
}

// TestZeroingKeepsEveryEntry mixes writes of all sizes with truncations and restarts, over several
// segments.
func TestZeroingKeepsEveryEntry(t *testing.T) {
	t.Parallel()
	l, random := newZeroedLog(t), rand.New(rand.NewPCG(1, 2))
	l.append(100, 14_000) // zeros reach the end of a segment
	for range 60 {
		switch random.IntN(6) {
		case 0:
			l.reopen()
		case 1:
			keep := len(l.stored) - 1 - random.IntN(5)
			must(t, l.log.DeleteRange(uint64(keep+1), uint64(len(l.stored))))
			l.stored = l.stored[:keep]
		case 2:
			l.append(1, largeWrite+random.IntN(zeroAhead))
		default:
			l.append(3, random.IntN(100), random.IntN(largeWrite))
		}
	}
	l.reopen()
}

// TestZeroingAfterAFailedWrite: the failure is reported, and after a restart, the log continues
// behind its last whole batch.
func TestZeroingAfterAFailedWrite(t *testing.T) {
	t.Parallel()
	torn := func(from, to int) func(osFile, []byte, int64) error {
		return func(f osFile, b []byte, at int64) error {
			if isZeroPage(b) {
				return nil
			}
			_, err := f.WriteAt(b[from:min(to, len(b))], at+int64(from))
			return errors.Join(err, syscall.ENOSPC)
		}
	}
	for name, fault := range map[string]func(osFile, []byte, int64) error{
		"only the start is written": torn(0, 9000),
		"only the end is written":   torn(pageBytes, largeWrite),
		"no space for the zeros": func(_ osFile, b []byte, _ int64) error {
			if isZeroPage(b) {
				return syscall.ENOSPC
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newZeroedLog(t)
			l.append(5, 2000)
			l.fault = fault
			if err := l.tryAppend(15_000); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("the write returned %v, want ENOSPC", err)
			}
			for range 3 {
				l.reopen()
				l.append(3, 2000)
			}
			l.reopen()
		})
	}
}

// TestFailedFirstSync: fdatasync is enough only once the file itself is on disk.
func TestFailedFirstSync(t *testing.T) {
	t.Parallel()
	file, err := os.Create(filepath.Join(t.TempDir(), "segment"))
	must(t, err)
	defer file.Close()
	f := withDataSync(observedFile{file, &zeroedLog{fault: func(osFile, []byte, int64) error { return syscall.EIO }}}, 0)
	for i := range 2 {
		if err := f.Sync(); !errors.Is(err, syscall.EIO) {
			t.Errorf("sync %d returned %v, want EIO from fsync", i+1, err)
		}
	}
}

func TestFailedDataSyncIsReported(t *testing.T) {
	t.Parallel()
	file, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0) // the kernel cannot sync it
	must(t, err)
	f := withDataSync(file, 0).(*dataFile)
	f.synced = true
	if err := f.Sync(); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("the sync returned %v, want EINVAL from fdatasync", err)
	}
	must(t, f.Close())
	if f.Sync() == nil {
		t.Error("the sync of a closed file succeeded")
	}
}
