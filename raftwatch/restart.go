package raftwatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/private"
	"github.com/watchcast/watchcast/internal/timing"
)

// replayPollInterval is how often AwaitReplay checks the applied index.
const replayPollInterval = 10 * time.Millisecond

// AwaitReplay returns when the state machine has applied the log entries that this node had at the time of the
// call. After a restart, Raft replays the entries after the last snapshot as soon as there is a leader, so call
// AwaitReplay on every node directly after [raft.NewRaft], with the same log store. A watcher that starts afterward
// does not receive these changes again, and [fanout.WithInitial] includes them.
//
// A watcher that starts within five seconds after AwaitReplay has returned does receive changes that the other
// nodes made while this one was down, even if this node has already applied them. It receives [fanout.Reset] in their
// place if the leader sent a snapshot, and [fanout.Lagged] if the ring has evicted them. A later watcher receives
// only later changes. [fanout.WithInitial] and [fanout.FromRevision] select their own start.
//
// The error is the cause of ctx, [raft.ErrRaftShutdown], an error of logs, or wraps [fanout.ErrBadOption].
func (m *Machine) AwaitReplay(ctx context.Context, r *raft.Raft, logs raft.LogStore) error {
	if ctx == nil || r == nil || logs == nil {
		return fmt.Errorf("%w: AwaitReplay needs a context, the Raft that raft.NewRaft returned, and its log store", fanout.ErrBadOption)
	}
	if err := m.checkFSM(); err != nil {
		return err
	}
	m.restart.begin(r, m.index)
	last := r.LastIndex()
	for {
		var err error
		if last, err = lastCommand(r, logs, last); err != nil {
			return fmt.Errorf("raftwatch: read the log: %w", err)
		}
		// A change reaches the ring shortly after the index. A watcher that starts before that
		// would receive it.
		if applied, changed := m.index.applied(); applied >= last && m.ring.Revision() >= changed {
			m.restart.end(r, logs, m.index)
			return nil
		}
		if r.State() == raft.Shutdown {
			return raft.ErrRaftShutdown
		}
		if !timing.Sleep(ctx, replayPollInterval) {
			return context.Cause(ctx)
		}
	}
}

// lastCommand returns the index of the last command in the log up to last, or 0 if the state
// machine has all of them from a snapshot. It ignores other entries, because the state machine does
// not receive them.
//
// The log may change during the call: a leader replaces uncommitted entries, and compaction removes old ones. If
// an entry is missing for this reason, lastCommand returns its index, and the caller tries again.
func lastCommand(r *raft.Raft, logs raft.LogStore, last uint64) (uint64, error) {
	snapshot, err := strconv.ParseUint(r.Stats()["last_snapshot_index"], 10, 64)
	if err != nil {
		return 0, err
	}
	for i := min(last, r.LastIndex()); i > snapshot; i-- {
		var l raft.Log
		if err := logs.GetLog(i, &l); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
			return 0, err
		} else if err != nil || l.Type == raft.LogCommand {
			return i, nil
		}
	}
	return 0, nil
}

// catchUpWindow is how long after AwaitReplay new watchers start at the end of the replay. It cannot end with the first
// watcher, because an application may start several. It has to end, because an application that starts one per request
// does not want old changes.
const catchUpWindow = 5 * time.Second

// restart separates the entries that Raft replays from those that the node has missed. The leader sends the missed ones
// together with the commit index that starts the replay, so they are usually applied before a watcher can start.
type restart struct {
	window time.Duration // catchUpWindow, except in tests

	began, ended sync.Once
	// Set by the first call of AwaitReplay.
	lastIndex, lastTerm uint64 // of the log
	restores            uint64 // see index.restored

	catchUp atomic.Pointer[catchUp] // nil if watchers start at the newest revision
}

// catchUp is where watchers start for a while after a restart.
type catchUp struct {
	after uint64
	until time.Time
	raft  *raft.Raft
}

// begin records where the log ends.
func (s *restart) begin(r *raft.Raft, i *index) {
	s.began.Do(func() {
		s.lastIndex, s.restores = r.LastIndex(), i.restored()
		s.lastTerm, _ = strconv.ParseUint(r.Stats()["last_log_term"], 10, 64) // always a number
	})
}

// end makes watchers start at the end of the replay, which is over.
func (s *restart) end(r *raft.Raft, logs raft.LogStore, i *index) {
	s.ended.Do(func() {
		if s.lastIndex <= 1 { // at most the bootstrap configuration, so the node is new
			return
		}
		after := min(s.lastIndex, i.ring.Revision())
		// A later leader may have replaced uncommitted entries with new changes.
		for l := new(raft.Log); after > 0 && logs.GetLog(after, l) == nil && l.Term > s.lastTerm && s.lastTerm > 0; {
			after--
		}
		if i.restored() != s.restores { // the leader has sent a snapshot, whose Reset can have a lower revision
			after = min(after, i.lastReread()-1)
		}
		s.catchUp.Store(&catchUp{after, time.Now().Add(s.window), r})
	})
}

// noteEntry is called before the index applies an entry. If this node is the leader that appended the first new change,
// it has missed nothing.
func (s *restart) noteEntry(l *raft.Log, i *index) {
	c := s.catchUp.Load()
	if c == nil {
		return
	}
	_, changed := i.applied()
	if time.Now().After(c.until) || changed <= c.after && c.raft.State() == raft.Leader && c.raft.CurrentTerm() == l.Term {
		s.catchUp.Store(nil)
	}
}

// withStart adds the start of a new watcher to its options.
func (s *restart) withStart(options []fanout.WatchOption) []fanout.WatchOption {
	c := s.catchUp.Load()
	if c == nil || time.Now().After(c.until) {
		return options
	}
	return append(slices.Clip(options), private.StartAfter(c.after).(fanout.WatchOption))
}
