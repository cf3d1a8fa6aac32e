package raftstore

import (
	"errors"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// ErrCorruptEntry is wrapped by the error for a log entry that no longer reads as it was written.
var ErrCorruptEntry = errors.New("corrupt entry")

const coveredDamage = "the Raft log has corrupt entries, but a snapshot covers them, so nothing is lost; check the disk"

// checkedLog decides what happens when a running node reads a corrupt entry. If the newest snapshot covers it, the entry
// counts as compacted, so a leader sends the snapshot instead. Otherwise the node stops. See ADR 1.
type checkedLog struct {
	*writeBehind
	snapshots *currentSnapshots
	logger    hclog.Logger
	warned    sync.Once
}

// GetLog implements [raft.LogStore].
func (c *checkedLog) GetLog(index uint64, l *raft.Log) error {
	err := c.writeBehind.GetLog(index, l)
	if !errors.Is(err, ErrCorruptEntry) {
		return err
	}
	if newest := c.snapshots.newest(); index <= newest.Index && c.snapshots.corruption(newest.ID) == nil {
		c.warned.Do(func() { c.logger.Error(coveredDamage, "error", err) })
		return raft.ErrLogNotFound
	}
	c.stop(err)
	return err
}
