package consensus

import (
	"context"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
)

// staging wraps the state machine, so that readers and watchers see only committed states. See
// ADR 11.
//
// Raft loads a restored backup on the leader, and then on each follower, before a quorum has it. If
// the leader loses its term in the meantime, the next one can give the same revisions to other
// changes. Such a snapshot therefore goes into a second state machine, and the node keeps serving
// its previous state until one of two things happens:
//
//   - The snapshot is committed. It replaces the state, and watchers get a Reset.
//   - The next leader sends its own snapshot. If that is older than the served state, it is also
//     staged, and the log is applied to it until it has caught up. Reads never go back in time, and
//     watchers notice nothing.
type staging struct {
	served *fsm.FSM
	newest func() uint64 // returns the last index of the snapshot that Raft is loading
	began  chan struct{} // one slot; signaled when a state awaits its commit

	// mu is held to change staged or its state. While something is staged, it also decides who
	// writes to the ring. At all other times, only Raft's apply goroutine does.
	mu     sync.Mutex
	staged atomic.Pointer[stage]
}

// stage is a state that cannot be served yet.
type stage struct {
	*fsm.FSM
	uncommitted uint64 // the snapshot's last index, or 0 once that is known to be committed
	minRevision uint64 // that it must reach first
}

func newStaging(served *fsm.FSM, newest func() uint64) *staging {
	return &staging{served: served, newest: newest, began: make(chan struct{}, 1)}
}

// latest returns the state that Raft has last changed.
func (s *staging) latest() *fsm.FSM {
	if next := s.staged.Load(); next != nil {
		return next.FSM
	}
	return s.served
}

// Restore implements [raft.FSM].
func (s *staging) Restore(snapshot io.ReadCloser) error {
	state, isBackup, err := s.served.Stage(snapshot)
	if err != nil {
		return err
	}
	next := &stage{FSM: state}
	if isBackup {
		next.uncommitted = s.newest()
		defer timing.Wake(s.began)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// The empty state of [Transport.sendAfterEmptyState] must never replace keys. Stage takes that
	// state for a backup, which is harmless.
	if s.staged.Load() != nil || state.Revision() == 0 {
		next.minRevision = s.served.Revision()
	}
	if !s.serveIfReady(next) {
		s.staged.Store(next)
	}
	return nil
}

// serveIfReady makes next the served state, unless it is uncommitted or behind. The caller holds
// s.mu.
func (s *staging) serveIfReady(next *stage) (served bool) {
	if next.uncommitted != 0 || next.Revision() < next.minRevision {
		return false
	}
	s.served.Adopt(next.FSM)
	s.staged.Store(nil)
	return true
}

// confirm is called with an index that was committed while next was staged.
func (s *staging) confirm(next *stage, committed uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.staged.Load() == next && committed >= next.uncommitted {
		next.uncommitted = 0
		s.serveIfReady(next)
	}
}

// Apply implements [raft.FSM].
func (s *staging) Apply(l *raft.Log) any { return s.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements [raft.BatchingFSM].
func (s *staging) ApplyBatch(logs []*raft.Log) []any {
	if s.staged.Load() == nil {
		return s.served.ApplyBatch(logs)
	}
	results := s.catchUp(logs)
	if rest := logs[len(results):]; len(rest) > 0 {
		results = append(results, s.served.ApplyBatch(rest)...)
	}
	return results
}

// catchUp applies entries to the staged state until that is served.
func (s *staging) catchUp(logs []*raft.Log) (results []any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.staged.Load()
	if next == nil {
		return nil
	}
	next.uncommitted = 0 // Raft applies only committed entries, and these follow the snapshot
	for !s.serveIfReady(next) && len(results) < len(logs) {
		results = append(results, next.Apply(logs[len(results)]))
	}
	return results
}

// Snapshot implements [raft.FSM].
func (s *staging) Snapshot() (raft.FSMSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest().Snapshot()
}

// Staged returns the revision of a state that Raft has loaded, but that the node does not serve
// yet. Raft's applied index includes that state, and the state machine's revision does not.
func (p *Participant) Staged() (revision uint64, ok bool) {
	if p.staging.staged.Load() == nil {
		return 0, false
	}
	p.staging.mu.Lock() // once the state is served, it belongs to the other state machine
	defer p.staging.mu.Unlock()
	if next := p.staging.staged.Load(); next != nil {
		return next.Revision(), true
	}
	return 0, false
}

// ServeCommittedRestores serves each restored backup once it is committed, until ctx ends. It
// polls, because the entry that commits a backup never reaches the state machine.
func (p *Participant) ServeCommittedRestores(ctx context.Context) {
	for {
		select {
		case <-p.staging.began:
		case <-ctx.Done():
			return
		}
		for next := p.staging.staged.Load(); next != nil && ctx.Err() == nil; next = p.staging.staged.Load() {
			p.staging.confirm(next, p.Committed())
			timing.Sleep(ctx, LeaderPoll)
		}
	}
}

// serveCommitted does the same immediately, for a caller that has seen the commit.
func (p *Participant) serveCommitted() error {
	next := p.staging.staged.Load()
	if next == nil {
		return nil
	}
	committed := p.Raft.CommitIndex()
	if err := p.Store.AwaitStored(committed); err != nil { // a leader counts its own copy before that is synced
		return err
	}
	p.staging.confirm(next, committed)
	p.notices.commit(committed) // the followers are waiting too
	return nil
}

// serveIfWrittenSince is for a start from a restored backup. A leader accepts commands only once
// that is committed, so one in the log proves the commit. A command of an earlier term is a
// leftover of a crash before Raft deleted the log.
func (p *Participant) serveIfWrittenSince() {
	next := p.staging.staged.Load()
	if next == nil {
		return
	}
	var command raft.Log
	index, err := p.Store.LastCommand(p.Store.Last)
	if err != nil || p.Store.Log.GetLog(index, &command) != nil {
		return // the next leader confirms or replaces it
	}
	if _, term := lastOf(p.Raft, "last_snapshot"); command.Term >= term {
		p.staging.confirm(next, index)
	}
}
