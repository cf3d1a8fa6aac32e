package walfiles

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
)

// TestLogWithReplacedTail: a new leader has replaced the end of the log, which a crashed leader had
// not committed. The log can be read after a restart. With raft-wal 0.4.0 the node could never
// start again (hashicorp/raft-wal#31).
func TestLogWithReplacedTail(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "raft")
	if err := os.Mkdir(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	store := func(from, to uint64, term uint64) {
		t.Helper()
		log, err := openSegments(dir, quiet(walfs.New()), &metadata{}, wal.DefaultSegmentSize)
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := log.Close(); err != nil {
				t.Error(err)
			}
		}()
		if last, err := log.LastIndex(); err != nil {
			t.Fatal(err)
		} else if last >= from {
			if err := log.DeleteRange(from, last); err != nil {
				t.Fatal(err)
			}
		}
		for i := from; i <= to; i++ {
			if err := log.StoreLog(&raft.Log{Index: i, Term: term, Data: []byte(strconv.FormatUint(term, 10))}); err != nil {
				t.Fatal(err)
			}
		}
	}
	store(1, 10, 1)
	store(8, 12, 2)
	store(8, 9, 3) // all entries of the newest segment
	store(10, 20, 4)

	log, err := openSegments(dir, quiet(walfs.New()), &metadata{}, wal.DefaultSegmentSize)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	if last, err := log.LastIndex(); err != nil || last != 20 {
		t.Fatalf("last index is %d, %v; want 20", last, err)
	}
	for i := uint64(1); i <= 20; i++ {
		want := uint64(1)
		switch {
		case i >= 10:
			want = 4
		case i >= 8:
			want = 3
		}
		var got raft.Log
		if err := log.GetLog(i, &got); err != nil || got.Term != want || string(got.Data) != strconv.FormatUint(want, 10) {
			t.Errorf("entry %d: term %d, %q, %v; want term %d", i, got.Term, got.Data, err, want)
		}
	}
}

// initialStderr is kept because go test -json replaces os.Stderr before the tests start.
var initialStderr = os.Stderr

// TestStandardLoggerIsRestored: an application that imports this package keeps its standard logger.
func TestStandardLoggerIsRestored(t *testing.T) {
	if log.Writer() != initialStderr || log.Flags() != log.LstdFlags {
		t.Errorf("the standard logger writes to a %T with flags %d", log.Writer(), log.Flags())
	}
}

const smallSegment = 4 << 10

// TestKilledAtEachStep simulates a kill after every change to the log's files, and in the middle of
// writes. The workload appends entries, rotates segments, replaces the tail, deletes the head, and
// empties the log for a snapshot. After each kill, the log must open with all stored entries and
// accept more.
func TestKilledAtEachStep(t *testing.T) {
	t.Parallel()
	k := &kills{VFS: walfs.New(), MetaStore: &metadb.BoltMetaDB{}, t: t, dir: t.TempDir()}
	log, err := openSegments(k.dir, quiet(k), k, smallSegment)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close() })
	if err := log.SetUint64([]byte(CurrentTerm), 1); err != nil {
		t.Fatal(err)
	}
	var term uint64
	store := func(from, to uint64, size int) {
		t.Helper()
		var logs []*raft.Log
		for i := from; i <= to; i++ {
			logs = append(logs, entry(i, term, size))
		}
		k.step(append(k.now(), logs...), func() error { return log.StoreLogs(logs) })
	}
	drop := func(from, to uint64) {
		t.Helper()
		var left []*raft.Log
		for _, l := range k.now() {
			if l.Index < from || l.Index > to {
				left = append(left, l)
			}
		}
		k.step(left, func() error { return log.DeleteRange(from, to) })
	}

	term = 1
	for i := uint64(1); i <= 11; i += 2 {
		store(i, i+1, 900)
	}
	term = 2
	drop(12, 12) // the newest entry
	store(12, 13, 900)
	drop(13, 13) // the newest entry of a segment that is not full
	store(13, 14, 900)
	term = 3
	drop(6, 14) // back to an older segment
	for i := uint64(6); i <= 11; i++ {
		store(i, i, 900)
	}
	drop(1, 8) // older segments, and the beginning of another
	drop(9, 10)
	for i := uint64(12); i <= 16; i++ {
		store(i, i, 900) // fills the segment whose beginning was deleted
	}
	store(17, 17, 2*smallSegment) // longer than a segment; the newest segment is empty or nearly so
	store(18, 18, 2*smallSegment)
	drop(11, 18)
	store(100, 101, 900) // after a snapshot

	var checks sync.WaitGroup
	for i, at := range k.points {
		checks.Go(func() { // the checks mostly wait for the disk
			if err := at.check(); err != nil {
				t.Errorf("killed at step %d of %d, %s: %v", i, len(k.points), at.what, err)
			}
		})
	}
	checks.Wait()
}

// TestRecoveredEntriesAreSynced: a node was killed after it had written an entry, but before the
// sync. After the restart it acknowledges the entry, so it must sync it when it opens the log.
func TestRecoveredEntriesAreSynced(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synced := false
	for range 2 {
		synced = false
		log, err := openSegments(dir, quiet(syncedFiles{walfs.New(), &synced}), &metadb.BoltMetaDB{}, smallSegment)
		if err != nil {
			t.Fatal(err)
		}
		if err := log.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if !synced {
		t.Error("the newest segment was not synced when the log was opened")
	}
}

// syncedFiles notes whether a file that existed before is synced.
type syncedFiles struct {
	types.VFS
	synced *bool
}

type syncedFile struct {
	types.WritableFile
	synced *bool
}

func (f syncedFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	file, err := f.VFS.OpenWriter(dir, name)
	return syncedFile{file, f.synced}, err
}

func (f syncedFile) Sync() error {
	*f.synced = true
	return f.WritableFile.Sync()
}

func entry(index, term uint64, size int) *raft.Log {
	return &raft.Log{Index: index, Term: term, Data: []byte(strings.Repeat(fmt.Sprint(index%10), size))}
}

// kills copies the directory of a log after each change of its files.
type kills struct {
	types.VFS
	types.MetaStore
	t   *testing.T
	dir string

	mu            sync.Mutex
	before, after []*raft.Log // content of the log before and after the current step
	points        []killPoint
}

// killPoint is a copy of the directory as a kill would leave it.
type killPoint struct {
	what          string
	dir           string
	before, after []*raft.Log // the log must have one of these contents
}

func (k *kills) now() []*raft.Log {
	k.mu.Lock()
	defer k.mu.Unlock()
	return append([]*raft.Log(nil), k.before...)
}

// step calls do, which changes the content of the log to after.
func (k *kills) step(after []*raft.Log, do func() error) {
	k.t.Helper()
	k.mu.Lock()
	k.after = after
	k.mu.Unlock()
	if err := do(); err != nil {
		k.t.Fatal(err)
	}
	k.mu.Lock()
	k.before = after
	k.mu.Unlock()
}

// kill copies the directory as a kill would leave it now. A goroutine of raft-wal calls it, too.
func (k *kills) kill(what string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	dir := filepath.Join(k.t.TempDir(), "raft")
	if err := os.CopyFS(dir, os.DirFS(k.dir)); err != nil {
		k.t.Error(err)
	}
	k.points = append(k.points, killPoint{what, dir, k.before, k.after})
}

func (k *kills) Create(dir, name string, size uint64) (types.WritableFile, error) {
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, nil, 0o644); err != nil {
		return nil, err
	}
	k.kill("created " + name + ", empty")
	if err := os.Remove(path); err != nil {
		return nil, err
	}
	f, err := k.VFS.Create(dir, name, size)
	k.kill("created " + name)
	return killedFile{f, name, k}, err
}

func (k *kills) Delete(dir, name string) error {
	err := k.VFS.Delete(dir, name)
	k.kill("deleted " + name)
	return err
}

func (k *kills) CommitState(s types.PersistentState) error {
	err := k.MetaStore.CommitState(s)
	k.kill("stored the list of segments")
	return err
}

type killedFile struct {
	types.WritableFile
	name  string
	kills *kills
}

// WriteAt writes in several steps. The last 8 bytes mark the write as complete. If the segment is
// full, its index comes before them.
func (f killedFile) WriteAt(b []byte, at int64) (int, error) {
	done := 0
	for _, end := range []int{len(b) / 2, len(b) - 16, len(b) - 8, len(b)} {
		if end <= done {
			continue
		}
		if n, err := f.WritableFile.WriteAt(b[done:end], at+int64(done)); err != nil {
			return done + n, err
		}
		done = end
		f.kills.kill(fmt.Sprintf("wrote %d of %d bytes to %s", done, len(b), f.name))
	}
	return done, nil
}

// check opens the log as a starting node does, fills a segment, and opens the log again.
func (p killPoint) check() error {
	have, err := p.open(func(log *wal.WAL, last uint64) error {
		for i := range uint64(2) {
			if err := log.StoreLog(entry(last+1+i, 9, smallSegment*2/3)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	want := p.before
	if have == contents(p.after) {
		want = p.after
	}
	if have != contents(want) {
		return fmt.Errorf("the log has %s; want %s or %s", have, contents(p.before), contents(p.after))
	}
	var last uint64
	if len(want) > 0 {
		last = want[len(want)-1].Index
	}
	all := contents(append(want[:len(want):len(want)], entry(last+1, 9, smallSegment*2/3), entry(last+2, 9, smallSegment*2/3)))
	have, err = p.open(func(*wal.WAL, uint64) error { return nil })
	if err == nil && have != all {
		return fmt.Errorf("after two more entries the log has %s; want %s", have, all)
	}
	return err
}

// open opens the log, returns its content, and then calls more.
func (p killPoint) open(more func(log *wal.WAL, last uint64) error) (have string, err error) {
	log, err := openSegments(p.dir, quiet(walfs.New()), &metadb.BoltMetaDB{}, smallSegment)
	if err != nil {
		return "", err
	}
	defer log.Close()
	first, err := log.FirstIndex()
	if err != nil {
		return "", err
	}
	last, err := log.LastIndex()
	if err != nil {
		return "", err
	}
	var logs []*raft.Log
	for i := first; i <= last && last > 0; i++ {
		l := new(raft.Log)
		if err := log.GetLog(i, l); err != nil {
			return "", fmt.Errorf("read entry %d: %w", i, err)
		}
		logs = append(logs, l)
	}
	return contents(logs), more(log, last)
}

func contents(logs []*raft.Log) string {
	if len(logs) == 0 {
		return "no entries"
	}
	var b strings.Builder
	for _, l := range logs {
		fmt.Fprintf(&b, "%d/%d:%.1s×%d ", l.Index, l.Term, l.Data, len(l.Data))
	}
	return b.String()
}
