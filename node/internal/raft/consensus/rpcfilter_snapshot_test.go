package consensus

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestWhichSnapshotsAreSkipped: installing a needless snapshot deletes acknowledged entries, and
// skipping a needed one acknowledges entries that the node lacks. It starts with entries of term 2
// up to 10, of which 5 are committed.
func TestWhichSnapshotsAreSkipped(t *testing.T) {
	const term = 4
	unchanged := func(*member) {}
	compacted := func(m *member) { must(m.t, m.Compact(0)) }
	installed := func(m *member) { m.receiveSnapshot(3, entryID{20, 3}) }
	rolledBack := func(m *member) { m.receiveSnapshot(3, entryID{3, 2}) }
	notLoaded := func(m *member) { // the log then synthesizes the snapshot's last entry
		installed(m)
		m.receiveSnapshot(term, entryID{12, 2})
		sink, err := m.Store.Snapshots().Create(raft.SnapshotVersionMax, 15, 3, fourMembers, 1, m.Transport)
		must(m.t, err)
		must(m.t, errors.Join(sink.Close(), m.Store.Log.GetLog(15, new(raft.Log))))
	}
	for name, c := range map[string]struct {
		prepare func(*member)
		term    uint64
		end     entryID
		want    bool
	}{
		"within the log":                      {unchanged, term, entryID{8, 2}, true},
		"from a later leader":                 {unchanged, term + 1, entryID{8, 2}, false},
		"from a deposed leader":               {unchanged, term - 1, entryID{8, 2}, false},
		"in conflict with the log":            {unchanged, term, entryID{8, 3}, false},
		"beyond the log":                      {unchanged, term, entryID{11, 2}, false},
		"committed and compacted":             {compacted, term, entryID{3, 2}, true},
		"just installed":                      {installed, term, entryID{20, 3}, true},
		"the same index in another term":      {installed, term, entryID{20, 4}, false},
		"after the installed one":             {installed, term, entryID{21, 3}, false},
		"replaced by an uncommitted snapshot": {installed, term, entryID{4, 2}, false},
		"stored, but not loaded":              {notLoaded, term, entryID{15, 3}, false},
		"committed, but rolled back":          {rolledBack, term, entryID{5, 2}, false},
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.follow()
			c.prepare(m)
			m.receiveEntries(term, entryID{}, 0, 0)
			if got := m.filter.alreadyHas(m.snapshotRPC(c.term, c.end).Command.(*raft.InstallSnapshotRequest)); got != c.want {
				t.Errorf("%s: the snapshot is skipped: %v, want %v", name, got, c.want)
			}
		})
	}
}

func TestSkippedSnapshotKeepsTheLog(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		withMember(t, func(t *testing.T, m *member) {
			m.follow()
			rpc := m.snapshotRPC(2, entryID{8, 2})
			if interrupted {
				rpc.Reader = iotest.ErrReader(io.ErrUnexpectedEOF)
			}
			success := m.receive(rpc).Response.(*raft.InstallSnapshotResponse).Success
			if last, _ := m.Store.Log.LastIndex(); last != 10 || success == interrupted {
				t.Errorf("interrupted: %v; the log ends at %d, and Success = %v; want 10 and %v", interrupted, last, success, !interrupted)
			}
		})
	}
}

// TestCorruptSnapshotIsNotStored: the next start would use it.
func TestCorruptSnapshotIsNotStored(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		rpc := m.snapshotRPC(2, entryID{20, 2})
		state := rpc.Reader.(*bytes.Buffer).Bytes()
		state[len(state)-1] ^= 1
		err := m.receive(rpc).Error
		if list, _ := m.Store.Snapshots().List(); err == nil || len(list) > 0 {
			t.Errorf("the response is %v, and %d snapshots are stored; want an error and none", err, len(list))
		}
	})
}

// TestStaleEndIsNotTakenForTheLog: a snapshot has replaced a log that ended at entry 10 of term 2,
// which Raft still remembers.
func TestStaleEndIsNotTakenForTheLog(t *testing.T) {
	for _, snapshot := range []entryID{{8, 3}, {10, 3}} {
		withMember(t, func(t *testing.T, m *member) {
			m.follow()
			m.receiveSnapshot(3, snapshot)
			if m.votesFor("n3", 4, entryID{10, 2}) {
				t.Errorf("snapshot %v: the node voted for a candidate that lacks the snapshot's entries", snapshot)
			}
			if m.receiveEntries(5, entryID{10, 2}, 0, 0).Success {
				t.Errorf("snapshot %v: the node acknowledged a deleted entry", snapshot)
			}
			if !m.receiveEntries(5, snapshot, 11, 0).Success {
				t.Errorf("snapshot %v: the node rejected the entries after it", snapshot)
			}
			if !m.votesFor("n3", 6, entryID{11, 5}) {
				t.Errorf("snapshot %v: the node still abstains after the next entry", snapshot)
			}
		})
	}
}

// faultyStore stores no entries while it is full, and reads no snapshots while it is unreadable.
type faultyStore struct {
	raft.LogStore
	raft.SnapshotStore
	full, unreadable atomic.Bool
}

func (s *faultyStore) StoreLogs(logs []*raft.Log) error {
	if s.full.Load() {
		return syscall.ENOSPC
	}
	return s.LogStore.StoreLogs(logs)
}

func (s *faultyStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.unreadable.Load() {
		return nil, nil, syscall.EIO
	}
	return s.SnapshotStore.Open(id)
}

// TestBackupIsTheStaleEnd: the leader steps down before it has stored the entry after a backup. The
// next leader's snapshot ends at the same index, and entries may follow it only if the node has
// loaded it.
func TestBackupIsTheStaleEnd(t *testing.T) {
	for _, loaded := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			var disk faultyStore
			m := startMember(t, nil, func(s raft.SnapshotStore) raft.SnapshotStore {
				disk.SnapshotStore = s
				return &disk
			})
			disk.LogStore, m.Store.Log.LogStore = m.Store.Log.LogStore, &disk
			term, b := m.lead(), stateAt(t, 2, 100)
			size, err := b.WriteTo(io.Discard)
			must(t, err)
			m.script(failRPC, "n0", "n2", "n3")
			disk.full.Store(true)
			if staged, err := m.Restore(b, 100, size); !staged || err == nil {
				t.Fatalf("Restore() = %v, %v; want true and an error", staged, err)
			}
			disk.full.Store(false)
			disk.unreadable.Store(!loaded)
			end := entryID{101, term + 1}
			m.receive(m.snapshotRPC(end.term, end))
			if accepted := m.receiveEntries(term+2, end, 102, 102).Success; accepted != loaded {
				t.Errorf("the snapshot was loaded: %v, and the next entry is accepted: %v", loaded, accepted)
			}
			time.Sleep(time.Minute) // Raft does not wait for its replication to end
		})
	}
}

// holdDiscardedBackup starts a member that has a backup at entry 20 of term 2, which no quorum has.
func holdDiscardedBackup(t *testing.T, dir *datadir.Dir) (*member, *faultyStore) {
	disk := new(faultyStore)
	m := startMember(t, dir, func(s raft.SnapshotStore) raft.SnapshotStore {
		disk.SnapshotStore = s
		return disk
	})
	m.receiveSnapshot(2, entryID{20, 2})
	m.receiveEntries(2, entryID{20, 2}, 21, 0)
	return m, disk
}

// TestFailedSnapshotIsOnlyRetried: it would have replaced a discarded backup. The next leader
// starts with the entries after it.
func TestFailedSnapshotIsOnlyRetried(t *testing.T) {
	for _, fault := range []string{"unreadable", "corrupt", "interrupted"} {
		dir := newDir(t)
		synctest.Test(t, func(t *testing.T) {
			m, disk := holdDiscardedBackup(t, dir)
			end := entryID{20, 3}
			rpc := m.snapshotRPC(3, end)
			switch fault {
			case "unreadable":
				disk.unreadable.Store(true)
			case "corrupt":
				rpc.Reader.(*bytes.Buffer).Bytes()[10] ^= 1
			case "interrupted":
				rpc.Reader = io.MultiReader(io.LimitReader(rpc.Reader, 10), iotest.ErrReader(io.ErrUnexpectedEOF))
			}
			err := m.receive(rpc).Error
			if files, _ := os.ReadDir(dir.Snapshots()); err == nil || len(files) != 1 {
				t.Errorf("%s: the response is %v, and %d snapshots are stored; want an error and only the backup", fault, err, len(files))
			}
			if m.receiveEntries(4, end, 21, 21).Success {
				t.Fatalf("%s: the node applied the next leader's entries to the backup", fault)
			}
			disk.unreadable.Store(false)
			m.receiveSnapshot(4, end)
			if !m.receiveEntries(4, end, 21, 21).Success {
				t.Errorf("%s: the node rejects the entries after the second attempt", fault)
			}
		})
	}
}

// TestUnremovableSnapshotEndsAllRequests: the node cannot remove it either. Even a request without
// entries would commit the backup.
func TestUnremovableSnapshotEndsAllRequests(t *testing.T) {
	dir := newDir(t)
	synctest.Test(t, func(t *testing.T) {
		m, disk := holdDiscardedBackup(t, dir)
		disk.unreadable.Store(true)
		m.Store.FailWrite(syscall.EIO)
		m.receive(m.snapshotRPC(3, entryID{20, 3}))
		select {
		case m.requests <- raft.RPC{RespChan: make(chan raft.RPCResponse, 1), Command: &raft.AppendEntriesRequest{
			RPCHeader: headerOf("n2", "n2"), Term: 4, PrevLogEntry: 20, PrevLogTerm: 3, LeaderCommitIndex: 20,
		}}:
			t.Error("the node still handles requests")
		default:
		}
	})
}

// TestRolledBackNodeAbstains: an older snapshot has superseded its own, so it lacks entries that it
// has acknowledged.
func TestRolledBackNodeAbstains(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.receiveSnapshot(2, entryID{20, 2})
		m.receiveSnapshot(3, entryID{10, 2})
		if m.votesFor("n3", 4, entryID{15, 2}) {
			t.Error("the node voted for a candidate that lacks entries 16 to 20")
		}
	})
}

// TestResentEntriesInsideTheSnapshot: the follower starts with entries of term 2 up to 10, and a
// snapshot at entry 5.
func TestResentEntriesInsideTheSnapshot(t *testing.T) {
	commit := func(m *member) { m.receiveEntries(2, entryID{10, 2}, 10, 10) }
	compactAll := func(m *member) {
		commit(m)
		must(m.t, m.Compact(0))
	}
	uncommitted := func(m *member) { m.receiveSnapshot(2, entryID{20, 2}) }
	for name, c := range map[string]struct {
		prepare  func(*member)
		term     uint64
		previous entryID
		last     uint64
		accepted bool
		end      uint64 // of the log afterwards
	}{
		"no entries":                    {commit, 2, entryID{3, 2}, 3, true, 10},
		"only compacted entries":        {commit, 2, entryID{2, 2}, 4, true, 10},
		"up to the snapshot's end":      {commit, 2, entryID{2, 2}, 5, true, 10},
		"beyond the log":                {commit, 2, entryID{2, 2}, 12, true, 12},
		"from the first entry":          {commit, 2, entryID{}, 12, true, 12},
		"beyond an empty log":           {compactAll, 2, entryID{2, 2}, 12, true, 12},
		"from a deposed leader":         {commit, 1, entryID{1, 1}, 3, false, 10},
		"in conflict with the snapshot": {commit, 3, entryID{2, 2}, 5, false, 10},
		"in conflict before its end":    {commit, 3, entryID{2, 2}, 4, false, 10},
		"in conflict after it":          {commit, 3, entryID{7, 3}, 8, false, 10},
		"an uncommitted snapshot":       {uncommitted, 3, entryID{3, 2}, 4, false, 20},
		"the same, without entries":     {uncommitted, 3, entryID{3, 2}, 3, false, 20},
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.follow()
			must(t, m.Compact(0))
			c.prepare(m)
			if accepted := m.receiveEntries(c.term, c.previous, c.last, 0).Success; accepted != c.accepted || m.LastIndex() != c.end {
				t.Errorf("%s: accepted = %v, and the log ends at %d; want %v and %d", name, accepted, m.LastIndex(), c.accepted, c.end)
			}
		})
	}
}
