package raftstore

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"

	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// failStop stores Raft's log, term and votes on disk, and rejects all writes after the first one
// that fails. After a failed write or sync, only a restart can determine what the log contains.
// Also, raft-wal accepts no more entries once it has failed to create a segment.
//
// WORKAROUND(hashicorp/raft): remove when Raft stops after a failed write. Version 1.7.3 keeps
// standing for election, and panics if it cannot store its term.
type failStop struct {
	walfiles.Log
	fail func(error) // called once

	syncBytes int // how much is stored with one sync, unless a single entry is larger; see [Store.FitTo]

	delay atomic.Int64 // see [Store.SlowDown]

	pending  atomic.Pointer[pendingWrite] // nil between writes
	lastTook atomic.Int64                 // duration of the last completed write

	mu         sync.Mutex
	err        error // the first failed write or corrupt entry
	segmentErr error // why the next segment could not be created
}

// noteSegmentFailure records why the next segment could not be created. The next write only fails
// with [wal.ErrSealed], which hides the cause.
func (s *failStop) noteSegmentFailure(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.segmentErr = err
}

// write calls do, unless an earlier write has failed. what describes the write in the error.
func (s *failStop) write(what string, do func() error) error {
	s.mu.Lock()
	err := s.err
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if by := s.delay.Load(); by > 0 {
		time.Sleep(time.Duration(by))
	}
	if err = do(); err == nil {
		return nil
	}
	s.mu.Lock()
	if errors.Is(err, wal.ErrSealed) && s.segmentErr != nil {
		err = s.segmentErr
	}
	s.mu.Unlock()
	err = fmt.Errorf("%s: %w", what, err)
	s.stop(err)
	return err
}

// stop rejects all further writes, and reports the first reason.
func (s *failStop) stop(err error) {
	s.mu.Lock()
	first := s.err == nil
	if first {
		s.err = err
	}
	s.mu.Unlock()
	if first {
		s.fail(err)
	}
}

// pendingWrite is a write in progress that Raft is waiting for.
type pendingWrite struct {
	began time.Time
	index uint64 // its last entry; 0 for a term or a vote
}

// timedWrite is like write, and lets [Store.Activity] observe it. Raft makes only one such write at
// a time.
func (s *failStop) timedWrite(what string, index uint64, do func() error) error {
	w := &pendingWrite{time.Now(), index}
	s.pending.Store(w)
	err := s.write(what, do)
	s.lastTook.Store(int64(time.Since(w.began)))
	s.pending.CompareAndSwap(w, nil)
	return err
}

// GetLog implements [raft.LogStore].
//
// WORKAROUND(hashicorp/raft-wal): remove when raft-wal stops returning entries that were deleted
// from the start of the log. Version 0.4.1 returns them if they are in the newest segment.
func (s *failStop) GetLog(index uint64, l *raft.Log) error {
	if first, err := s.FirstIndex(); err != nil {
		return err
	} else if index < first {
		return raft.ErrLogNotFound
	}
	return s.Log.GetLog(index, l)
}

// StoreLog implements [raft.LogStore].
func (s *failStop) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. Raft passes up to 256 entries, regardless of their size,
// and raft-wal copies them twice. So they are stored in parts of at most syncBytes, each timed
// separately, or many syncs would look like a hung disk.
//
// WORKAROUND(hashicorp/raft-wal): version 0.4.1 also counts a segment's bytes in 32 bits, so one
// call must stay below 4 GiB.
func (s *failStop) StoreLogs(logs []*raft.Log) error {
	for len(logs) > 0 {
		part := logs[:countFitting(logs, cmp.Or(s.syncBytes, maxSyncBytes), contentSize)]
		store := func() error { return s.Log.StoreLogs(part) }
		if err := s.timedWrite("append to the Raft log", part[len(part)-1].Index, store); err != nil {
			return err
		}
		logs = logs[len(part):]
	}
	return nil
}

const (
	// MaxCommandBytes is the size of the largest command that a leader proposes. raft-wal adds up
	// to 43 bytes and cannot read entries over 64 MiB. Package walfiles lifts that limit only to
	// open stored logs that exceed it.
	MaxCommandBytes = segment.MaxEntrySize - 64

	maxSyncBytes = 64 << 20 // the default and the upper limit of failStop.syncBytes
)

// DeleteRange implements [raft.LogStore].
func (s *failStop) DeleteRange(from, to uint64) error {
	return s.write("delete entries of the Raft log", func() error { return s.Log.DeleteRange(from, to) })
}

// Set implements [raft.StableStore].
func (s *failStop) Set(key, value []byte) error {
	return s.timedWrite("store Raft's vote", 0, func() error { return s.Log.Set(key, value) })
}

// SetUint64 implements [raft.StableStore]. It hides a failure to store the term, because Raft would
// panic. The new term then exists only in memory, which is safe: a stored term is needed only to
// vote and to append entries, and both fail from now on.
func (s *failStop) SetUint64(key []byte, value uint64) error {
	err := s.timedWrite("store Raft's term", 0, func() error { return s.Log.SetUint64(key, value) })
	if string(key) == CurrentTerm {
		return nil
	}
	return err
}

// CurrentTerm is the key under which Raft stores its term.
const CurrentTerm = walfiles.CurrentTerm
