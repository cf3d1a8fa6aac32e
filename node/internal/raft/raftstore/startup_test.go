package raftstore

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// TestStartLeavesNoGapAfterTheSnapshot: Raft may fall back from the snapshot at entry 8 only to one
// that loses no entry.
func TestStartLeavesNoGapAfterTheSnapshot(t *testing.T) {
	for name, c := range map[string]struct {
		stored          [2]uint64 // the snapshots, in the order of their creation
		compacted, last uint64
		want            int
	}{
		"the log follows the older one":  {[2]uint64{4, 8}, 4, 8, 2},
		"an entry is missing":            {[2]uint64{4, 8}, 5, 8, 1},
		"the log is empty":               {[2]uint64{4, 8}, 8, 8, 1},
		"both end at the same entry":     {[2]uint64{8, 8}, 8, 8, 2},
		"the newer one was never loaded": {[2]uint64{4, 8}, 4, 7, 2},
		"the older one replaced the log": {[2]uint64{8, 4}, 4, 7, 1},
		"that log has caught up":         {[2]uint64{8, 4}, 4, 8, 2},
	} {
		s := memoryStore(t, c.last)
		for _, index := range c.stored {
			addSnapshot(t, s, index, 1)
		}
		must(t, s.Log.DeleteRange(1, c.compacted))
		must(t, s.Start(t.Context(), func(_ raft.LogStore, _ raft.StableStore, snapshots raft.SnapshotStore) error {
			list, err := snapshots.List()
			if len(list) != c.want {
				t.Errorf("%s: Raft is offered %d snapshots, want %d", name, len(list), c.want)
			}
			for _, m := range list { // as if it could restore only the last one
				must(t, CheckSnapshot(snapshots, m.ID))
			}
			return err
		}))
		if _, _, err := s.NewestCorruption(); (err != nil) != (c.want == 2) {
			t.Errorf("%s: after Raft has tried %d snapshots, the corruption of the newest is %v", name, c.want, err)
		}
	}
}

// TestDiscardedBackupIsNoFallback: the snapshot at entry 8 of term 3 is the newest, and the log
// follows it.
func TestDiscardedBackupIsNoFallback(t *testing.T) {
	for _, c := range []struct {
		index, term uint64
		want        int
	}{{8, 2, 1}, {9, 2, 1}, {8, 3, 2}, {7, 2, 2}} {
		s := memoryStore(t, 10)
		addSnapshot(t, s, c.index, c.term)
		addSnapshot(t, s, 8, 3)
		must(t, s.Start(t.Context(), func(_ raft.LogStore, _ raft.StableStore, snapshots raft.SnapshotStore) error {
			list, err := snapshots.List()
			if len(list) != c.want {
				t.Errorf("with another snapshot at entry %d of term %d, Raft is offered %d, want %d", c.index, c.term, len(list), c.want)
			}
			return err
		}))
	}
}

// TestStartDropsOnlyAReplacedLog: the node crashed after it had stored a snapshot at entry 3 of
// term 2.
func TestStartDropsOnlyAReplacedLog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		terms   []uint64 // of the log's entries
		corrupt bool
		want    uint64 // the end of the log after the start
	}{
		"the log ends before the snapshot": {[]uint64{1, 1}, false, 0},
		"the snapshot is corrupt":          {[]uint64{1, 1}, true, 2},
		"the log includes the snapshot":    {[]uint64{1, 2, 2}, false, 3},
		"the log is from a later leader":   {[]uint64{1, 3, 3}, false, 0},
		"the log is from a former leader":  {[]uint64{1, 1, 1}, false, 0},
		"only its last term is later":      {[]uint64{1, 2, 3}, false, 0},
		"only its last term is earlier":    {[]uint64{1, 1, 1, 3}, false, 0},
		"a later leader has continued it":  {[]uint64{1, 1, 2, 3}, false, 4},
	} {
		s := newDiskStore(t)
		for i, term := range c.terms {
			s.write(uint64(i+1), uint64(i+1), term)
		}
		id := s.snapshot(3, 2)
		if c.corrupt {
			s.corruptSnapshot(id)
		}
		must(t, s.reopen())
		stored := uint64(max(len(c.terms), 3))
		if last, _ := s.Log.LastIndex(); last != c.want || s.Last != stored {
			t.Errorf("%s: the log ends at %d, and Last = %d; want %d and %d", name, last, s.Last, c.want, stored)
		}
	}
}

// TestStartDropsTheLogAfterADiscardedBackup: the node crashed while it was loading a snapshot at
// entry 8 of term 3. Its log has one entry, which follows an earlier snapshot.
func TestStartDropsTheLogAfterADiscardedBackup(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		index, term, entryTerm uint64
		dropped                bool
	}{
		"a backup at a higher index":    {20, 2, 2, true},
		"a backup at the same index":    {8, 2, 2, true},
		"the entry is the new leader's": {8, 2, 3, false},
		"a later leader had the backup": {20, 2, 4, true},
	} {
		s := newDiskStore(t)
		s.snapshot(c.index, c.term)
		s.write(c.index+1, c.index+1, c.entryTerm)
		s.snapshot(8, 3)
		must(t, s.reopen())
		if last, _ := s.Log.LastIndex(); (last == 0) != c.dropped {
			t.Errorf("%s: the log ends at %d; want it dropped: %v", name, last, c.dropped)
		}
	}
}

// TestStartKeepsALogWithDamage: neither a corrupt entry nor a missing snapshot shows that the log
// was replaced.
func TestStartKeepsALogWithDamage(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(*diskStore){
		"the snapshot's last entry is corrupt": func(s *diskStore) {
			s.write(7, 10, 3)
			s.corruptEntry(8)
		},
		"a later snapshot is missing": func(s *diskStore) { s.write(10, 10, 3) },
	} {
		s := newDiskStore(t)
		s.snapshot(20, 2)
		s.snapshot(8, 3)
		damage(s)
		must(t, s.reopen())
		if last, _ := s.Log.LastIndex(); last != 10 {
			t.Errorf("%s: the log ends at %d; want 10", name, last)
		}
	}
}

// unreadableLog fails every read of an entry.
type unreadableLog struct{ raft.LogStore }

func (unreadableLog) GetLog(uint64, *raft.Log) error { return syscall.EIO }

// flakySnapshots returns some errors before it opens a snapshot.
type flakySnapshots struct {
	snapshotContents
	errs []error
}

func (f *flakySnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if len(f.errs) == 0 {
		return f.snapshotContents.Open(id)
	}
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, nil, err
}

// TestReadErrorKeepsNoReplacedLogInUse: the node would extend that log, and the next start would
// delete what it has acknowledged.
func TestReadErrorKeepsNoReplacedLogInUse(t *testing.T) {
	for name, errs := range map[string][]error{
		"the log cannot be read":          nil,
		"the snapshot cannot be read":     {syscall.EIO, syscall.EIO},
		"the snapshot seems corrupt once": {errors.New("CRC mismatch")},
	} {
		s := memoryStore(t, 4)
		addSnapshot(t, s, 3, 2)
		s.snapshots.contents = &flakySnapshots{s.snapshots.contents, errs}
		logs, newest := s.Log.LogStore, s.snapshots.newest()
		if errs == nil {
			logs = unreadableLog{logs}
		}
		err := dropReplacedLog(logs, s.snapshots, &newest)
		if last, _ := logs.LastIndex(); err == nil || last != 4 {
			t.Errorf("%s: the start returns %v, and the log ends at %d; want an error and 4", name, err, last)
		}
	}
}

// TestDiscardedBackupCoversNoCorruptEntry: the start would delete the log up to that entry,
// although nothing replaces it.
func TestDiscardedBackupCoversNoCorruptEntry(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	s.snapshot(20, 2)
	s.corruptSnapshot(s.snapshot(8, 3))
	s.write(9, 12, 3)
	s.corruptEntry(10)
	if err := s.reopen(); err == nil {
		t.Error("the log was opened without its corrupt entry")
	}
}

// TestOnlyTheFirstTermIsReset: in any later one, the node may have voted.
func TestOnlyTheFirstTermIsReset(t *testing.T) {
	for term, want := range map[uint64]uint64{1: 0, 2: 2} {
		s := memoryStore(t, 0)
		must(t, s.stable.SetUint64([]byte(CurrentTerm), term))
		more, err := s.ResetBootstrap()
		must(t, err)
		if got, _ := s.stable.GetUint64([]byte(CurrentTerm)); got != want || more != (want > 0) {
			t.Errorf("in term %d, ResetBootstrap = %v, and the term is then %d; want %v and %d", term, more, got, want > 0, want)
		}
	}
}

// TestNewerSnapshotIsNotTakenForCorrupt: Raft would fall back to an older one.
func TestNewerSnapshotIsNotTakenForCorrupt(t *testing.T) {
	t.Parallel()
	s := newDiskStore(t)
	sink := beginSnapshot(t, s.Store, 8, 2)
	_, err := sink.Write(append([]byte("WCASTFSM"), fsm.LatestFormat+1))
	must(t, errors.Join(err, sink.Close()))
	if err := s.reopen(); err == nil || !strings.Contains(err.Error(), fmt.Sprint("format ", fsm.LatestFormat+1)) {
		t.Errorf("Open = %v, want an error that names the format", err)
	}
}
