package consensus

import (
	"iter"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// requests returns what to send a follower for Raft's request r: its own entries in chunks, and
// then the backlog, if there is one. The caller stops at the first failure.
//
// The first request is never longer than r, because Raft backs up one entry per rejection, and
// would resend all the rest each time. Further requests double in length until
// [raftstore.ChunksTimeLimit], but only after one that was quick, because on a narrow link the
// heartbeats to all followers queue behind them. If heartbeats have overtaken both requests in a
// pipeline without delay, those were waiting for the follower's disk instead, which keeps up only
// with longer ones.
//
// WORKAROUND(hashicorp/raft): remove the backlog when Raft's pipeline keeps sending while a
// follower is behind. Version 1.7.3 sends one request per new write, or else one per CommitTimeout.
func (t Transport) requests(follower raft.ServerID, r *raft.AppendEntriesRequest, pipelined bool) iter.Seq2[*raft.AppendEntriesRequest, error] {
	return func(yield func(*raft.AppendEntriesRequest, error) bool) {
		began, number, count := time.Now(), t.Acks.begin(), len(r.Entries) // of the last request
		end := began.Add(raftstore.ChunksTimeLimit)
		known, _ := t.position()
		var index, term uint64 // of the last entry that was sent
		for chunk, err := range t.store.Lean.Chunks(r) {
			if !yield(chunk, err) || err != nil {
				return
			}
			index, term = lastEntry(chunk)
		}
		if wanted, _ := lastEntry(r); index == wanted && len(r.Entries) < raftstore.MaxAppendEntries {
			return // r had the whole log, and each later write makes Raft send again
		}
		for length := raftstore.MaxAppendEntries; ; {
			heartbeat, _ := t.Acks.Of(follower, r.Term)
			slowDisk := pipelined && heartbeat.Begun > number && heartbeat.Delayed.Before(began)
			if time.Since(began) <= t.quick || slowDisk {
				length = max(length, 2*count)
			}
			last, committed := t.position()
			if !pipelined {
				last = known // Raft counts these entries toward a quorum only after the last of them
			}
			if time.Now().After(end) {
				if !pipelined || last > known {
					return // Raft continues immediately
				}
				end, length = time.Now().Add(raftstore.ChunksTimeLimit), raftstore.MaxAppendEntries
			}
			next := *r
			next.PrevLogEntry, next.PrevLogTerm, next.LeaderCommitIndex = index, term, committed
			next.Entries = t.store.Lean.Chunk(index+1, min(last, index+uint64(length)))
			began, number, count = time.Now(), t.Acks.begin(), len(next.Entries)
			// This is checked last: what was just read may follow the follower's removal, or come
			// from the next leader.
			if count == 0 || !t.replicatesTo(follower, r.Term) || !yield(&next, nil) {
				return
			}
			index, term = lastEntry(&next)
		}
	}
}

// position returns the last index of the log, and the commit index that followers may learn. Both
// are 0 until Raft runs.
func (t Transport) position() (last, committed uint64) {
	r := t.filter.raft.Load()
	if r == nil {
		return 0, 0
	}
	return r.LastIndex(), t.store.Stored(r.CommitIndex())
}
