package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// TestEntryBeyondTheLimit: an older release without the limit may have stored and acknowledged an entry over 64
// MiB. It is readable, even from a sealed segment. The short test uses an entry of 4 MiB.
func TestEntryBeyondTheLimit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	long := bytes.Repeat([]byte("0123456789abcdef"), longtest.Pick(4<<20, segment.MaxEntrySize+200<<10)/16)
	for i := range uint64(2) {
		log, err := openSegments(dir, quiet(walfs.New()), &metadb.BoltMetaDB{}, smallSegment)
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			err = log.StoreLogs([]*raft.Log{entry(1, 1, 10), {Index: 2, Term: 1, Data: long, AppendedAt: time.Now()}, entry(3, 1, 10)})
			if err == nil {
				err = log.StoreLog(entry(4, 1, 10))
			}
		}
		var l raft.Log
		if err := errors.Join(err, log.GetLog(2, &l), log.Close()); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(l.Data, long) {
			t.Fatalf("entry 2 has %d bytes; it differs from the %d stored ones", len(l.Data), len(long))
		}
	}
}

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
