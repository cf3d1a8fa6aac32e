// Package raftstore stores what Raft needs after a restart: the log, the term, the votes and the
// snapshots. It keeps them in memory, or on a disk that may fill up, fail or corrupt them.
// [Store.Start] passes them to Raft, and package consensus decides when a snapshot is taken.
// Package walfiles finds corrupt entries, [judge] decides what they mean, and [checkedLog] acts on
// that; see ADR 1.
//
// The layers of the log, from Raft down. In memory, it has only the first three.
//
//	LeanLog           omits large contents, so that lagging followers do not exhaust the leader's memory
//	loading           reports the progress of a start, and lets it be cancelled
//	CoveredLog        lets a follower continue after a snapshot that ends before its log does
//	logCache          saves rereading recent entries for each follower
//	checkedLog        keeps corrupt entries from Raft
//	writeBehind       lets a leader write to its disk in parallel with its followers
//	failStop          writes nothing after a failed write, whose effect is unknown
//	walfiles.Log      verifies every read, which raft-wal does not
//
// The layers of the snapshots:
//
//	startSnapshots    keeps Raft from starting with a gap between the snapshot and the log
//	currentSnapshots  hides a backup that this node restored alone, once the cluster continues without it
//	knownSnapshots    remembers corrupt snapshots, which must never replace anything
//	fileSnapshots     frees the space of a failed snapshot; memSnapshots replaces it in memory
package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// Store holds a node's log, term, votes and snapshots.
type Store struct {
	Log  *CoveredLog
	Lean *LeanLog // the same log as Raft reads it
	Last uint64   // newest index in log and snapshots when they were opened

	stable    raft.StableStore
	snapshots *currentSnapshots
	loading   *loading       // the layer between Log and Lean
	disk      *writeBehind   // nil if the node stores everything in memory
	files     *fileSnapshots // nil in memory
	checked   *checkedLog    // above disk
	cache     logCache       // above checked
}

// Open opens the store in dir, or in memory if dir is nil. If a write fails or a needed entry turns
// out to be corrupt, failed is called once with an error for the operator, and nothing more is
// written. failed must not block.
func Open(dir *datadir.Dir, logger hclog.Logger, failed func(error)) (*Store, error) {
	s := &Store{loading: &loading{ctx: context.Background()}}
	if dir == nil {
		store := raft.NewInmemStore()
		s.stable, s.snapshots = store, inMemory()
		s.Log = &CoveredLog{LogStore: store, snapshots: s.snapshots}
	} else if err := s.openDisk(dir, logger, failed); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.loading.CoveredLog, s.loading.last = s.Log, s.Last
	s.Lean = newLeanLog(s.loading)
	return s, nil
}

// DropCache makes the log read its entries from the disk again. It is for tests.
func (s *Store) DropCache() { s.cache.clear() }

// FitTo sizes the writes to the log, and its replay, for a process with that much memory. Call it
// before [Store.Start].
func (s *Store) FitTo(memory int64) {
	if s.disk != nil {
		// Larger parts are faster on a slow disk. With less than a chunk, a follower would sync
		// twice per request.
		s.disk.syncBytes = int(min(max(memory/64, ChunkBytes), maxSyncBytes))
	}
	s.Lean.replayed, s.Lean.replayBytes = s.Last, int(min(memory/8/queuedEntries, largeBytes))
}

func (s *Store) openDisk(dir *datadir.Dir, logger hclog.Logger, failed func(error)) error {
	unreadable := func(err error) error { return dir.Unreadable("the Raft log in "+dir.Raft(), err) }
	store := newWriteBehind(&failStop{fail: func(err error) {
		if errors.Is(err, walfiles.ErrCorruptEntry) {
			failed(unreadable(err))
		} else {
			failed(dir.WriteFailed(err))
		}
	}})
	files, err := OpenSnapshots(dir, logger)
	if err != nil {
		if cause := datadir.Probe(dir.Snapshots()); cause != nil {
			err = cause // Raft's error does not wrap the cause
		}
		return fmt.Errorf("%w %s: snapshots cannot be stored; %s: %w", errs.ErrDataDir, dir.Path, datadir.Remedy(err), err)
	}
	readable, err := files.List()
	names, more := files.names()
	if err := errors.Join(err, more); err != nil {
		return dir.Unreadable("the snapshots", err)
	}
	s.snapshots = newCurrentSnapshots(newKnownSnapshots(files, readable, names), SnapshotsKept, func(what string, do func() error) error {
		if err := store.flush(); err != nil {
			return err
		}
		return store.failStop.write(what, do)
	})
	newest := s.snapshots.newest()
	if newest.Index > 0 {
		if err := checkFormat(dir, files, &newest); err != nil {
			return err
		}
		if err := datadir.SyncDir(files.Dir); err != nil { // its last sync may have failed, and it may now replace entries
			return unreadable(datadir.Unsynced(err))
		}
	}

	s.checked = &checkedLog{writeBehind: store, snapshots: s.snapshots, running: &s.loading.started, logger: logger.Named("wal")}
	found, err := walfiles.Verify(dir.Raft(), dir.LogMark())
	if err != nil {
		return unreadable(err)
	}
	if store.Log, err = s.checked.open(found); err != nil {
		return unreadable(err)
	}
	s.stable, s.disk, s.files = store, store, files
	s.cache.LogStore = s.checked
	s.Log = &CoveredLog{LogStore: &s.cache, snapshots: s.snapshots}
	if s.Last, err = store.LastIndex(); err != nil {
		return unreadable(err)
	}
	if s.Last == 0 && s.lacksSnapshot(found.Mark) { // with entries, the gap before them shows it
		return dir.Unreadable("the snapshots in "+files.Dir, fmt.Errorf("the one at entry %d is missing", found.Mark.Snapshot))
	}
	for _, m := range s.snapshots.all() {
		s.Last = max(s.Last, m.Index)
	}
	if newest.Index > 0 {
		if err := dropReplacedLog(store.Log, s.snapshots, &newest); err != nil {
			return unreadable(err)
		}
	}
	return nil
}

// lacksSnapshot reports whether the snapshot in a mark is gone, although nothing has replaced it.
func (s *Store) lacksSnapshot(mark datadir.LogMark) bool {
	marked := &raft.SnapshotMeta{Index: mark.Snapshot, Term: mark.SnapshotTerm}
	return mark.Snapshot > 0 && mark.Segment == s.disk.Mark().Segment &&
		!slices.ContainsFunc(s.snapshots.all(), func(m *raft.SnapshotMeta) bool { return caughtUp(m.Index, m.Term, marked) })
}

// Mark returns what is on disk now, also after Close. It is zero for a store in memory.
func (s *Store) Mark() datadir.LogMark {
	if s.disk == nil {
		return datadir.LogMark{}
	}
	mark := s.disk.Mark()
	if newest := s.snapshots.newestLoaded(); mark.Last == 0 && !s.snapshots.unsynced.Load() {
		mark.Snapshot, mark.SnapshotTerm = newest.Index, newest.Term
	}
	return mark
}

func (s *Store) Close() error {
	if s.disk == nil {
		return nil
	}
	defer s.files.sweeps.Wait()
	return s.disk.Close()
}

// HasState reports whether the node has stored a term, a log entry or a snapshot.
func (s *Store) HasState() (bool, error) { return raft.HasExistingState(s.Log, s.stable, s.snapshots) }

// ResetBootstrap resets the term of a node that crashed while bootstrapping. If the node got
// further than that, it changes nothing and returns more as true. Raft stores term 1 before the
// first entry; no node votes in term 1 and no entry was stored, so nothing is lost.
func (s *Store) ResetBootstrap() (more bool, err error) {
	term, err := s.stable.GetUint64([]byte(CurrentTerm))
	if err != nil || term != 1 {
		return true, err
	}
	return false, s.stable.SetUint64([]byte(CurrentTerm), 0)
}

// Lead lets a leader store entries in parallel with its followers; see [writeBehind]. took is
// called with the duration of each log write. Lead must be called before Start.
func (s *Store) Lead(leader Leader, took func(time.Duration)) {
	if s.disk != nil {
		s.disk.leader, s.disk.took = leader, took
	}
}

// Start calls f, which starts Raft on the three stores. If ctx ends, reads fail, which aborts the
// startup.
//
// WORKAROUND(hashicorp/raft): remove Guard when [raft.NewRaft] returns an error for an unreadable
// log entry. Version 1.7.3 panics.
func (s *Store) Start(ctx context.Context, f func(raft.LogStore, raft.StableStore, raft.SnapshotStore) error) error {
	s.loading.ctx = ctx
	return walfiles.Guard("log entry", func() error {
		within := &startSnapshots{currentSnapshots: s.snapshots, logs: s.loading}
		err := f(s.Lean, abstainingStore{s.stable, s.Log}, within)
		s.loading.started.Store(true)
		return err
	})
}

// Progress describes how much of its snapshot and log a starting node has read.
func (s *Store) Progress() string { return s.loading.String() }

// AwaitStored waits until all entries up to an index are on this node's disk. After an error they
// never will be.
func (s *Store) AwaitStored(index uint64) error {
	if s.disk == nil {
		return nil
	}
	return s.disk.await(index)
}

// Stored returns index, or the last entry on this node's disk if that is lower.
func (s *Store) Stored(index uint64) uint64 {
	if s.disk == nil {
		return index
	}
	return s.disk.stored(index)
}

// Activity describes the writes of log entries, terms and votes to the disk. It is zero for a store
// in memory.
type Activity struct {
	Writing   time.Duration // how long the write in progress has taken; 0 if there is none
	Index     uint64        // its last entry; 0 if it has none
	LastWrite time.Duration // how long the previous write took
}

// Activity returns what the disk is doing. It does not block, even if the disk hangs.
func (s *Store) Activity() (a Activity) {
	if s.disk == nil {
		return a
	}
	if w := s.disk.pending.Load(); w != nil {
		a.Writing, a.Index = time.Since(w.began), w.index
	}
	a.LastWrite = time.Duration(s.disk.lastTook.Load())
	return a
}

// LastCommand returns the index of the last command in the log up to index. It returns 0 if there
// is none, because a snapshot has replaced them all.
func (s *Store) LastCommand(index uint64) (uint64, error) {
	for ; index > 0; index-- {
		var l raft.Log
		err := s.Log.LogStore.GetLog(index, &l)
		switch {
		case errors.Is(err, raft.ErrLogNotFound):
			return 0, nil
		case err != nil:
			return 0, err
		case l.Type == raft.LogCommand:
			return index, nil
		}
	}
	return 0, nil
}

// LastEntry returns the newest entry of the log. Its index is 0 if the log is empty, because a
// snapshot has replaced all entries.
func (s *Store) LastEntry() (l raft.Log, err error) {
	last, err := s.Log.LastIndex()
	if err == nil && last > 0 {
		err = s.Log.GetLog(last, &l)
	}
	return l, err
}

// Snapshots returns the snapshots, except superseded ones, newest first.
func (s *Store) Snapshots() raft.SnapshotStore { return s.snapshots }

// BeginRestore must be called when Raft restores a snapshot, and restored when the state machine
// has the new state.
func (s *Store) BeginRestore() (restored func()) { return s.snapshots.beginRestore() }

// LoadingIndex returns the last index of the snapshot that Raft is loading. If a start has fallen
// back to an older snapshot, the result is too high.
func (s *Store) LoadingIndex() uint64 { return s.snapshots.loadingIndex() }

// LacksEntries reports whether an older snapshot has replaced an abandoned restore, and the log has
// not caught up yet. Until it has, the log and the members are outdated; see [currentSnapshots].
func (s *Store) LacksEntries() bool { return s.snapshots.lacksEntries() }

// CorruptionFound returns a channel that receives a value after a corrupt snapshot was found, or
// when [Store.AwaitsSnapshot] becomes true.
func (s *Store) CorruptionFound() <-chan struct{} { return s.snapshots.found }

// AwaitsSnapshot reports whether the log has a corrupt entry that only a new snapshot can save; see
// [checkedLog].
func (s *Store) AwaitsSnapshot() bool {
	return s.checked != nil && s.checked.awaited.Load() > s.snapshots.newest().Index
}

// Damaged returns how many corrupt snapshots were found.
func (s *Store) Damaged() uint64 { return s.snapshots.corruptCount() }

// LogDamaged reports whether a corrupt log entry was found since the store was opened.
func (s *Store) LogDamaged() bool { return s.checked != nil && s.checked.damaged.Load() }

// NewestCorruption identifies the newest snapshot, with an error if it is known to be corrupt.
func (s *Store) NewestCorruption() (id string, index uint64, err error) {
	newest := s.snapshots.newest()
	return newest.ID, newest.Index, s.snapshots.corruption(newest.ID)
}

// Writing returns the lock that every disk write needs. Tests hold it to simulate a hung disk.
func (s *Store) Writing() sync.Locker { return &s.disk.failStop.mu }

// FailWrite makes the node behave as if a write had failed with err. It is for tests.
func (s *Store) FailWrite(err error) {
	_ = s.disk.failStop.write("append to the Raft log", func() error { return err })
}

// SlowDown makes each write to the disk take this much longer. It is for tests and benchmarks.
func (s *Store) SlowDown(by time.Duration) { s.disk.failStop.delay.Store(int64(by)) }
