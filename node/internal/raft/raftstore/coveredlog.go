package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// CoveredLog lets a follower continue after it receives a snapshot that ends before the end of its
// log. For example, the follower is a former leader with uncommitted entries, and the other nodes
// have since restored a backup.
//
// WORKAROUND(hashicorp/raft#697): remove AdjustPrevTerm and the placeholders when Raft forgets the
// end of a log that it deleted for a snapshot. Today Raft deletes the whole log but remembers its
// last entry, the "stale end". The follower then rejects the entries after the snapshot, because it
// cannot find their predecessor. The leader resends the snapshot, and this repeats until a snapshot
// ends beyond the stale end.
//
// To break that loop, GetLog synthesizes entries while the log is empty:
//
//   - the snapshot's last entry, which the leader's next entries follow;
//   - placeholders with term 0, which the leader's entries replace. They extend to the stale end,
//     or to the end of a superseded snapshot (see [currentSnapshots]).
//
// The node does not vote until the leader has sent an entry; see [abstainingStore].
//
// GetLog also returns the snapshot's last entry if the log starts right after it. The next leader
// may replace the whole log, and if its first request were rejected, it would send a snapshot,
// possibly an older one.
type CoveredLog struct {
	raft.LogStore
	snapshots *currentSnapshots
	stale     atomic.Pointer[raft.Log] // the stale end; nil if there is none
}

var _ raft.MonotonicLogStore = (*CoveredLog)(nil)

// IsMonotonic implements [raft.MonotonicLogStore]. It makes Raft delete all entries when it
// installs a snapshot, so that the log has no gap. An in-memory log would otherwise accept a gap
// and keep old entries that do not follow the snapshot.
func (c *CoveredLog) IsMonotonic() bool { return true }

// GetLog implements [raft.LogStore].
func (c *CoveredLog) GetLog(index uint64, l *raft.Log) error {
	err := c.LogStore.GetLog(index, l)
	if !errors.Is(err, raft.ErrLogNotFound) { // the checks of first below also exclude every stored entry
		return err
	}
	base := c.snapshots.newest()
	first, more := c.LogStore.FirstIndex()
	if more != nil || base.Index == 0 || index < base.Index {
		return err
	}
	replaced := first == 0 && index <= max(c.staleEnd().Index, c.snapshots.supersededEnd())
	before := first == index+1 && index == base.Index
	if !replaced && !before {
		return err
	}
	*l = raft.Log{Index: index}
	if index == base.Index {
		l.Term = base.Term
	}
	return nil
}

// StoreLog implements [raft.LogStore].
func (c *CoveredLog) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. If the log is empty, it rejects entries that do not follow
// one of this node's snapshots. Raft skips that check when the leader sends its log from the first
// entry, and the node would then apply the leader's entries to a snapshot with a different state.
func (c *CoveredLog) StoreLogs(logs []*raft.Log) error {
	if last, err := c.LogStore.LastIndex(); err != nil {
		return err
	} else if last == 0 {
		list, _ := c.snapshots.List()
		if len(list) > 0 && !slices.ContainsFunc(list, func(m *raft.SnapshotMeta) bool { return m.Index+1 == logs[0].Index }) {
			return fmt.Errorf("node: the log is empty, and entry %d does not follow snapshot %s", logs[0].Index, list[0].ID)
		}
	}
	err := c.snapshots.store(logs, func() error { return c.LogStore.StoreLogs(logs) })
	if err == nil {
		c.stale.Store(nil)
	}
	return err
}

// DeleteRange implements [raft.LogStore]. Raft also deletes the placeholders that GetLog returns
// for an empty log.
func (c *CoveredLog) DeleteRange(from, to uint64) error {
	last, err := c.LogStore.LastIndex()
	if err != nil || last == 0 {
		return err
	}
	var end raft.Log
	if err := c.LogStore.GetLog(last, &end); errors.Is(err, raft.ErrLogNotFound) { // see [checkedLog]
		end = raft.Log{Index: last, Term: c.snapshots.newest().Term}
	} else if err != nil {
		return err
	}
	if err := c.LogStore.DeleteRange(from, to); err != nil {
		return err
	}
	left, err := c.LogStore.LastIndex()
	if err == nil && left == 0 {
		c.stale.Store(&raft.Log{Index: end.Index, Term: end.Term})
	}
	return err
}

// SetStaleEnd records the last entry that Raft remembers, if the log is empty. After a restore that
// is the backup's index, which was never in the log.
func (c *CoveredLog) SetStaleEnd(index, term uint64) {
	if last, err := c.LogStore.LastIndex(); err == nil && last == 0 {
		c.stale.Store(&raft.Log{Index: index, Term: term})
	}
}

// DiscardUnloaded removes the received snapshot that ends with this entry, if Raft has stored it
// but failed to load it. The log would otherwise accept the entries after it, and Raft would apply
// them to the previous state. If the removal fails, the node stops.
func (c *CoveredLog) DiscardUnloaded(index, term uint64) error {
	return c.snapshots.discardUnloaded(index, term)
}

// AdjustPrevTerm fixes a request whose previous entry is at the stale end. For that index, Raft
// compares the term that it remembers instead of reading the log. If the newest snapshot ends with
// the previous entry, the request gets the remembered term so that Raft accepts it. Otherwise it
// gets term 0 so that Raft rejects it, because this node no longer has the entry even if the terms
// match.
func (c *CoveredLog) AdjustPrevTerm(r *raft.AppendEntriesRequest) {
	end := c.staleEnd()
	if end.Index == 0 || r.PrevLogEntry != end.Index {
		return
	}
	if base := c.snapshots.newest(); base.Index == r.PrevLogEntry && base.Term == r.PrevLogTerm {
		r.PrevLogTerm = end.Term
		return
	}
	r.PrevLogTerm = 0
}

// hasStaleEnd reports whether Raft remembers a last entry that is neither in the log nor covered by
// the newest snapshot.
func (c *CoveredLog) hasStaleEnd() bool {
	end := c.staleEnd()
	if end.Index == 0 {
		return false
	}
	base := c.snapshots.newest()
	return base.Index < end.Index || base.Index == end.Index && base.Term != end.Term
}

// staleEnd returns the last entry that Raft remembers from a log that is now empty. Its index is 0
// if there is none.
func (c *CoveredLog) staleEnd() raft.Log {
	if end := c.stale.Load(); end != nil {
		return *end
	}
	return raft.Log{}
}

// abstainingStore stores Raft's term and votes, but fails to store a vote while this node cannot
// tell whether a candidate has all committed entries. Raft then grants no vote, and cannot win an
// election either, because a candidate first votes for itself.
//
// WORKAROUND(hashicorp/raft#697): remove the check for a stale end when Raft forgets the end of a
// log that it deleted for a snapshot. Today it compares a candidate's log with that end, whose term
// is usually older than the snapshot's. The node would vote for a candidate that lacks entries
// contained in the snapshot, although they are committed and this node is part of the quorum that
// stored them.
//
// The node votes again after the next entry from the leader, or after a restart. It abstains for
// longer if it restored a backup without a quorum; see [currentSnapshots].
type abstainingStore struct {
	raft.StableStore
	log *CoveredLog
}

var errAbstain = errors.New("node: cannot vote until the leader has sent more log entries after its snapshot")

// SetUint64 implements [raft.StableStore].
func (a abstainingStore) SetUint64(key []byte, value uint64) error {
	if string(key) == walfiles.LastVoteTerm && (a.log.hasStaleEnd() || a.log.snapshots.lacksEntries()) {
		return errAbstain
	}
	return a.StableStore.SetUint64(key, value)
}
