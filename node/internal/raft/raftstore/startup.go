package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// loading tracks how much of its snapshot and log a starting node has read.
//
// WORKAROUND(hashicorp/raft): remove ctx when [raft.NewRaft] accepts a context. Until then, startup
// is cancelled by making reads fail.
type loading struct {
	*CoveredLog
	ctx      context.Context // cancels the startup
	last     uint64          // newest index in log and snapshots when they were opened
	size     atomic.Int64    // size of the snapshot in bytes
	restored atomic.Int64    // bytes of the snapshot that were read
	entry    atomic.Uint64
	started  atomic.Bool // startup is over, so counting has stopped
}

// ErrStartStopped is returned if the startup context has ended.
var ErrStartStopped = errors.New("node: startup was interrupted")

// GetLog implements [raft.LogStore].
func (l *loading) GetLog(index uint64, entry *raft.Log) error {
	if !l.started.Load() {
		l.entry.Store(index)
		if l.ctx.Err() != nil {
			return ErrStartStopped
		}
	}
	return l.CoveredLog.GetLog(index, entry)
}

// Snapshot wraps the reader of a snapshot of size bytes, to track its progress.
func (l *loading) Snapshot(in io.ReadCloser, size int64) io.ReadCloser {
	l.size.Store(size)
	l.restored.Store(0)
	return &loadingReader{in, l.ctx, &l.restored}
}

type loadingReader struct {
	io.ReadCloser
	ctx context.Context
	n   *atomic.Int64
}

func (r *loadingReader) Read(b []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, ErrStartStopped
	}
	n, err := r.ReadCloser.Read(b)
	r.n.Add(int64(n))
	return n, err
}

func (l *loading) String() string {
	const mb = 1 << 20
	if restored, size := l.restored.Load(), l.size.Load(); restored < size {
		return fmt.Sprintf("restoring its snapshot, %d of %d MB", restored/mb, size/mb)
	}
	return fmt.Sprintf("reading its log, entry %d of %d", l.entry.Load(), l.last)
}

// startSnapshots offers Raft the snapshots that it may start from: the newest one and, in case that
// is corrupt, older ones that the log follows without a gap. If a later transfer has superseded the
// newest one, the log must also reach its end; see [currentSnapshots]. A discarded backup is never
// offered.
//
// WORKAROUND(hashicorp/raft#85): remove the selection when Raft no longer starts from a snapshot
// that ends before the log begins. Today it does, silently if the log is empty, and the node would
// lack entries that it has acknowledged.
type startSnapshots struct {
	*currentSnapshots
	logs   *loading
	opened string // snapshot that Raft is restoring during startup
}

// List implements [raft.SnapshotStore].
func (r *startSnapshots) List() ([]*raft.SnapshotMeta, error) {
	list, err := r.currentSnapshots.List()
	if err != nil || r.logs.started.Load() || len(list) == 0 {
		return list, err
	}
	first, err := r.logs.FirstIndex() // 0 if the log is empty
	last, more := r.logs.LastIndex()
	if err := errors.Join(err, more); err != nil {
		return nil, err
	}
	newest := list[0] // always kept, also by the first condition of follows
	createdLater := func(m *raft.SnapshotMeta) bool { return createdAt(m) > createdAt(newest) }
	rolledBack := last < newest.Index && slices.ContainsFunc(list, createdLater)
	return slices.DeleteFunc(list, func(m *raft.SnapshotMeta) bool {
		follows := m.Index == newest.Index || first > 0 && first <= m.Index+1 && !rolledBack
		return m != newest && (!follows || isDiscarded(m, newest))
	}), nil
}

// isDiscarded reports whether m is a backup that the newest snapshot has replaced. Terms never fall
// along a log.
func isDiscarded(m, newest *raft.SnapshotMeta) bool {
	return m.Index >= newest.Index && m.Term < newest.Term
}

// createdAt returns the time with which a snapshot's ID ends, or 0.
func createdAt(m *raft.SnapshotMeta) uint64 {
	at, _ := strconv.ParseUint(m.ID[strings.LastIndexByte(m.ID, '-')+1:], 10, 64)
	return at
}

// Open implements [raft.SnapshotStore]. If Raft opens a second snapshot during startup, it failed
// to restore the first, which is then marked as corrupt. Only one goroutine calls Open during
// startup.
func (r *startSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if r.logs.started.Load() {
		return r.currentSnapshots.Open(id)
	}
	if r.opened != "" {
		r.noteCorruption(r.opened, errors.New("it cannot be restored"))
	}
	m, in, err := r.currentSnapshots.Open(id)
	if err != nil {
		return m, in, err
	}
	r.opened = id
	return m, r.logs.Snapshot(in, m.Size), nil
}

// dropReplacedLog deletes the log if the newest snapshot replaced it, but the node crashed before
// Raft deleted it. Such a log would reject all further entries, because it ends before the snapshot
// or contradicts it.
//
// WORKAROUND(hashicorp/raft): remove when Raft checks this at startup. Version 1.7.3 stores a
// restored or received snapshot and then deletes the log, but never retries the deletion.
//
// The log can also belong to an older snapshot that was received later and superseded the newest
// one; see [currentSnapshots]. If the newest one still exists, either the log has not caught up
// with it, or the crash came before it was removed and the end of the log was acknowledged. The
// node then starts from the newest snapshot, and this log is also deleted.
//
// A corrupt snapshot never replaces the log. After a read error that may not recur, the start
// fails. The node could otherwise acknowledge more entries, which the next start would delete.
func dropReplacedLog(logs raft.LogStore, snapshots *currentSnapshots, newest *raft.SnapshotMeta) error {
	first, err := logs.FirstIndex()
	last, more := logs.LastIndex()
	if err := errors.Join(err, more); err != nil || last == 0 {
		return err
	}
	if replaced, err := isReplaced(logs, first, last, newest, snapshots.all()); !replaced {
		return err
	}
	if err := CheckSnapshot(snapshots, newest.ID); err != nil {
		if isCorrupt(snapshots.contents, newest.ID) {
			return nil // Raft reports the corruption, and may use an older snapshot
		}
		return fmt.Errorf("read snapshot %s, which replaces the log; first check the disk and start the node again: %w", newest.ID, err)
	}
	if err := logs.DeleteRange(first, last); err != nil {
		return fmt.Errorf("drop entries %d to %d, which snapshot %s replaces: %w", first, last, newest.ID, datadir.Unsynced(err))
	}
	return nil
}

// isReplaced reports whether the log from first to last cannot continue the newest of all
// snapshots. A gap counts only if a discarded backup explains it, because data is missing
// otherwise. An entry's term can be trusted, since every read is verified.
func isReplaced(logs raft.LogStore, first, last uint64, newest *raft.SnapshotMeta, all []*raft.SnapshotMeta) (bool, error) {
	if last < newest.Index {
		return true, nil
	}
	if first > newest.Index+1 {
		return slices.ContainsFunc(all, func(m *raft.SnapshotMeta) bool { return m.Index+1 == first && isDiscarded(m, newest) }), nil
	}
	var l raft.Log
	if err := walfiles.Guard("log entry", func() error { return logs.GetLog(max(first, newest.Index), &l) }); err != nil {
		return false, err // corrupt entries were dropped when the log was opened
	}
	if first > newest.Index {
		return l.Term < newest.Term, nil // it follows a discarded backup at the same index
	}
	return l.Term != newest.Term, nil
}

// isCorrupt rereads a snapshot that has failed a check, and reports whether its files are at fault,
// rather than a read.
func isCorrupt(files snapshotContents, id string) bool {
	err := CheckSnapshot(files, id)
	_, readFailed := errors.AsType[syscall.Errno](err)
	return err != nil && (!readFailed || errors.Is(err, fs.ErrNotExist))
}

// snapshotOpener is the part of [raft.SnapshotStore] that reads.
type snapshotOpener interface {
	Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error)
}

// CheckSnapshot reads a whole snapshot, and returns an error if it is corrupt.
func CheckSnapshot(snapshots snapshotOpener, id string) (err error) {
	_, in, err := snapshots.Open(id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	_, err = fsm.CheckBackup(in)
	return err
}

// checkFormat returns an error if the newest snapshot was written in a newer format, which Raft
// would misreport as corruption.
func checkFormat(dir *datadir.Dir, snapshots raft.SnapshotStore, newest *raft.SnapshotMeta) error {
	state, err := os.Open(filepath.Join(dir.Snapshots(), newest.ID, StateFile))
	if err != nil {
		return nil // Raft reports the error, and may use an older snapshot
	}
	defer state.Close()
	cause, ok := errors.AsType[*fsm.NewerError](fsm.CheckFormat(state))
	if !ok {
		return nil
	}
	_, whole, err := snapshots.Open(newest.ID)
	if err != nil { // it is corrupt, so its format is not known
		return nil
	}
	return errors.Join(dir.Newer(cause), whole.Close())
}
