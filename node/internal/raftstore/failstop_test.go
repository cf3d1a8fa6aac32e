package raftstore

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"
)

// TestLargeBatchIsStoredInParts: Raft stores up to 256 entries per call, but raft-wal cannot handle more than 4 GiB in
// one write.
func TestLargeBatchIsStoredInParts(t *testing.T) {
	t.Parallel()
	long := make([]byte, maxSyncBytes/2)
	var logs []*raft.Log
	for i := range uint64(256) {
		logs = append(logs, &raft.Log{Index: i + 1, Data: long})
	}
	stored := &countedLogs{}
	if err := storeInParts(stored, logs); err != nil {
		t.Fatal(err)
	}
	if stored.last != 256 || stored.most > maxSyncBytes+MaxCommandBytes {
		t.Errorf("stored entries up to %d, at most %d bytes at a time; want 256 and at most %d bytes", stored.last, stored.most, maxSyncBytes+MaxCommandBytes)
	}
}

type countedLogs struct {
	raft.LogStore
	last uint64
	most int
}

func (c *countedLogs) StoreLogs(logs []*raft.Log) error {
	size := 0
	for _, l := range logs {
		if l.Index != c.last+1 {
			return fmt.Errorf("entry %d follows entry %d", l.Index, c.last)
		}
		c.last = l.Index
		size += len(l.Data)
	}
	c.most = max(c.most, size)
	return nil
}
