package raftstore

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/node/internal/walfiles"
)

const coveredDamage = "the Raft log has corrupt entries, but a snapshot covers them, so nothing is lost; check the disk"

// checkedLog decides what happens when a running node reads a corrupt entry. If the newest snapshot covers it, the entry
// counts as compacted, so a leader sends the snapshot instead. Otherwise the node stops, unless its memory holds the only
// intact copy: then it takes a snapshot. See ADR 1.
type checkedLog struct {
	*writeBehind
	snapshots *currentSnapshots
	logger    hclog.Logger
	warned    sync.Once
	awaited   atomic.Uint64 // a corrupt entry that the next snapshot has to cover
}

// GetLog implements [raft.LogStore].
func (c *checkedLog) GetLog(index uint64, l *raft.Log) error {
	err := c.writeBehind.GetLog(index, l)
	if !errors.Is(err, walfiles.ErrCorruptEntry) {
		return err
	}
	newest := c.snapshots.newest()
	if index <= newest.Index && c.snapshots.corruption(newest.ID) == nil {
		c.warned.Do(func() { c.logger.Error(coveredDamage, "error", err) })
		return raft.ErrLogNotFound
	}
	if c.leader == nil || !c.leader.HoldsOnlyCopy(index) {
		c.stop(err)
		return err
	}
	if index > newest.Index && c.awaited.Swap(index) <= newest.Index {
		c.logger.Error("the Raft log has a corrupt entry, and no other voter has a copy; taking a snapshot; check the disk", "error", err)
		timing.Wake(c.snapshots.found)
	}
	return errors.New(err.Error()) // [LeanLog] must not hide it, so that Raft retries the read
}
