package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// CoveredLog lets a follower continue after it has received a snapshot that ends below the end of
// its log. For example, the follower was a leader that lost its majority and has entries that were
// never committed, while the other nodes have restored a backup.
//
// WORKAROUND(hashicorp/raft#697): remove AdjustPrevTerm and the placeholders when Raft forgets the end
// of a log that it has deleted for a snapshot. Today Raft deletes the whole log, but still
// remembers its last entry. The follower then refuses the entries after the snapshot, because it
// does not find the entry before them. The leader sends the snapshot again, and this repeats until
// a snapshot ends above the old end of the log.
//
// So GetLog returns entries that the empty log does not have:
//
//   - the last entry that the snapshot contains, which the leader's next entries follow;
//   - placeholders with term 0, which the leader's entries replace. They reach to the old end of
//     the log, or of a superseded snapshot (see [currentSnapshots]).
//
// Until the leader has sent an entry, the node does not vote; see [abstainingStore].
//
// GetLog also returns the last entry of the snapshot if the log starts directly after it. The next
// leader may replace the whole log. If its first request were refused, it would send a snapshot,
// perhaps an older one.
type CoveredLog struct {
	raft.LogStore
	snapshots *currentSnapshots

	mu    sync.Mutex
	stale raft.Log // last entry that Raft remembers of a log that is now empty; index 0 if there is none
}

// IsMonotonic implements [raft.MonotonicLogStore]. The log must have no gap, so Raft deletes all
// entries when it installs a snapshot. A log in memory would accept a gap, and keep old entries
// that do not follow the snapshot.
func (c *CoveredLog) IsMonotonic() bool { return true }

// GetLog implements [raft.LogStore].
func (c *CoveredLog) GetLog(index uint64, l *raft.Log) error {
	err := c.LogStore.GetLog(index, l)
	if !errors.Is(err, raft.ErrLogNotFound) {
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

// StoreLogs implements [raft.LogStore]. It refuses to start a log that does not follow a snapshot
// of this node. Raft does not check this if the leader sends its log from the first entry on. The
// node would then apply later entries to the state of its snapshot, which is not the leader's.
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
		c.setStaleEnd(raft.Log{})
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
	if err := c.LogStore.GetLog(last, &end); err != nil {
		return err
	}
	if err := c.LogStore.DeleteRange(from, to); err != nil {
		return err
	}
	left, err := c.LogStore.LastIndex()
	if err == nil && left == 0 {
		c.setStaleEnd(raft.Log{Index: end.Index, Term: end.Term})
	}
	return err
}

// AdjustPrevTerm adjusts a request whose previous entry has the index of the stale end. There Raft
// compares only the term that it remembers, and does not read the log. If the newest snapshot ends
// with the previous entry, the request gets the remembered term, so that Raft accepts it. Otherwise
// it gets term 0, so that Raft refuses it: even if the terms are equal, this node does not have the
// entry any more.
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

// staleEnd returns the last entry that Raft remembers of a log that is now empty. Its index is 0 if
// there is none.
func (c *CoveredLog) staleEnd() raft.Log {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stale
}

func (c *CoveredLog) setStaleEnd(end raft.Log) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale = end
}

// abstainingStore stores Raft's term and votes. It refuses to store a vote while this node cannot
// judge whether a candidate has all committed entries. Raft then grants no vote. It also cannot win
// an election, because a candidate first votes for itself.
//
// WORKAROUND(hashicorp/raft#697): remove the check for a stale end when Raft forgets the end of a
// log that it has deleted for a snapshot. Until then it compares the log of a candidate with that
// end, whose term is usually older than the term of the snapshot. The node would vote for a
// candidate that lacks entries which the snapshot contains. These are committed, and this node
// counts for the majority that has stored them.
//
// The next entry from the leader, or a restart, ends this. It lasts longer if the node has restored
// a backup without a majority; see [currentSnapshots].
type abstainingStore struct {
	raft.StableStore
	log *CoveredLog
}

var errAbstain = errors.New("node: cannot vote until the leader has sent more log entries after its snapshot")

const lastVoteTerm = "LastVoteTerm"

// SetUint64 implements [raft.StableStore].
func (a abstainingStore) SetUint64(key []byte, value uint64) error {
	if string(key) == lastVoteTerm && (a.log.hasStaleEnd() || a.log.snapshots.lacksEntries()) {
		return errAbstain
	}
	return a.StableStore.SetUint64(key, value)
}
