package raftstore

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// verdict is what a node does about a corrupt or missing log entry.
type verdict int

const (
	treatAsCompacted verdict = iota // Raft does not find it, so a leader sends the snapshot instead
	refuseStart                     // the start fails
	awaitSnapshot                   // reads fail, and Raft retries them, until a new snapshot covers it
	stopNode                        // nothing more is written, and Raft gets a placeholder; see [LeanLog.GetLog]
)

// facts is what a verdict depends on.
type facts struct {
	snapshot        uint64 // last entry of the snapshot that the node would restore or send; 0 if there is none
	snapshotCorrupt bool
	running         bool // Raft has started
	onlyCopy        bool // this node is the only voter, and has applied the entry
}

// judge decides what the loss of the entry at index means, both at startup and later. ADR 1 gives
// the reasons.
func judge(index uint64, f facts) verdict {
	switch {
	case index <= f.snapshot && !f.snapshotCorrupt:
		return treatAsCompacted
	case !f.running:
		return refuseStart
	case f.onlyCopy:
		return awaitSnapshot
	}
	return stopNode
}

const coveredDamage = "the Raft log has corrupt entries, but a snapshot covers them; check the disk, and run watchcast compare in case an older release applied them"

// checkedLog acts on the verdicts for corrupt entries.
type checkedLog struct {
	*writeBehind
	snapshots *currentSnapshots
	running   *atomic.Bool
	logger    hclog.Logger
	warned    sync.Once
	damaged   atomic.Bool   // a corrupt entry was found
	awaited   atomic.Uint64 // a corrupt entry that the next snapshot has to cover
}

// corruptEntryError is the error for a corrupt entry that does not count as compacted.
type corruptEntryError struct {
	error
	verdict verdict
}

// open opens a verified log, unless it has lost an entry that the node needs.
func (c *checkedLog) open(found *walfiles.Verified) (walfiles.Log, error) {
	if found.Lost > 0 && judge(found.Lost, facts{snapshot: c.snapshots.intactEnd()}) != treatAsCompacted {
		return nil, found.Damage
	}
	if found.Damage != nil {
		c.damaged.Store(true)
		c.logger.Error(coveredDamage, "error", found.Damage)
	}
	return found.Open(walfs.New(), wal.DefaultSegmentSize, c.logger, c.noteSegmentFailure)
}

// GetLog implements [raft.LogStore].
func (c *checkedLog) GetLog(index uint64, l *raft.Log) error {
	err := c.writeBehind.GetLog(index, l)
	if !errors.Is(err, walfiles.ErrCorruptEntry) {
		return err
	}
	c.damaged.Store(true)
	newest := c.snapshots.newest() // Raft sends no other
	v := judge(index, facts{
		snapshot: newest.Index, snapshotCorrupt: c.snapshots.corruption(newest.ID) != nil,
		running: c.running.Load(), onlyCopy: c.leader != nil && c.leader.HoldsOnlyCopy(index),
	})
	switch v {
	case treatAsCompacted:
		c.warned.Do(func() { c.logger.Error(coveredDamage, "error", err) })
		return raft.ErrLogNotFound
	case refuseStart, stopNode:
		c.stop(err)
	case awaitSnapshot: // a corrupt snapshot that includes the entry is already being replaced
		if index > newest.Index && c.awaited.Swap(index) <= newest.Index {
			c.logger.Error("the Raft log has a corrupt entry, and no other voter has a copy; taking a snapshot; check the disk", "error", err)
			timing.Wake(c.snapshots.found)
		}
	}
	return corruptEntryError{err, v}
}
