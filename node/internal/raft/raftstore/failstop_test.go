package raftstore

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// TestLargeBatchIsStoredInParts: Raft stores up to 256 entries per call, and raft-wal copies them.
// Each part is timed by itself.
func TestLargeBatchIsStoredInParts(t *testing.T) {
	t.Parallel()
	for memory, want := range map[int64]int{128 << 20: 4, 1 << 30: 16, 64 << 30: 67} {
		stored := &countedLogs{}
		s := &Store{disk: newWriteBehind(&failStop{Log: stored}), Lean: newLeanLog(nil)}
		stored.store = s
		s.FitTo(memory)
		value := make([]byte, 1_000_000)
		var logs []*raft.Log
		for i := range uint64(256) {
			logs = append(logs, &raft.Log{Index: i + 1, Data: value})
		}
		if err := s.disk.StoreLogs(logs); err != nil {
			t.Fatal(err)
		}
		if stored.last != 256 || stored.most != want*len(value) {
			t.Errorf("with %d MiB, stored entries up to %d, at most %d bytes at a time; want 256 and %d MB", memory>>20, stored.last, stored.most, want)
		}
	}
}

type countedLogs struct {
	walfiles.Log
	store *Store
	last  uint64
	most  int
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
	if timed := c.store.Activity().Index; timed != c.last {
		return fmt.Errorf("the write up to entry %d is timed as one up to %d", c.last, timed)
	}
	c.most = max(c.most, size)
	return nil
}

// TestNothingIsWrittenAfterAFailure: in particular, the node cannot vote. Only a term seems to be
// stored, because Raft would panic.
func TestNothingIsWrittenAfterAFailure(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	s.write(1, 2, 1)
	s.FailWrite(syscall.EIO)
	for what, err := range map[string]error{
		"an entry":           s.Lean.StoreLog(entry(3, largeBytes)),
		"a deletion":         s.Lean.DeleteRange(1, 1),
		"a vote's term":      s.stable.SetUint64([]byte(walfiles.LastVoteTerm), 2),
		"a vote's candidate": s.stable.Set([]byte("LastVoteCand"), []byte("n2")),
	} {
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: %v, want EIO", what, err)
		}
	}
	must(t, s.stable.SetUint64([]byte(CurrentTerm), 2))
}

func TestCompactedEntryIsNotFound(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	s.write(1, 3, 1)
	must(t, s.Log.DeleteRange(1, 2))
	if err := s.Log.GetLog(1, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("GetLog = %v, want ErrLogNotFound", err)
	}
}
