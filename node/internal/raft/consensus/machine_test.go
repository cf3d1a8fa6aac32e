package consensus

import (
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// apply passes one command to the state machine, which must be idle.
func (m *member) apply(index uint64, command []byte) error {
	return m.machine.ApplyBatch([]*raft.Log{{Index: index, Term: m.CurrentTerm(), Data: command}})[0].(fsm.Result).Err
}

// TestUnsyncedEntryIsNeverApplied: Raft has counted the leader's copy toward the quorum, but the
// write failed.
func TestUnsyncedEntryIsNeverApplied(t *testing.T) {
	withMemberOnDisk(t, func(t *testing.T, m *member) {
		m.lead()
		m.Store.FailWrite(syscall.EIO)
		<-m.put()
		if err := m.apply(m.LastIndex(), putCommand(1)); !errors.Is(err, errs.ErrUnknownOutcome) || m.State() == raft.Leader {
			t.Errorf("the result is %v, and the node is a %v; want ErrUnknownOutcome and a follower", err, m.State())
		}
	})
}

// TestSyncedEntryDoesNotWaitForItsBatch: the followers apply an entry once the leader has synced
// it. If the leader's next sync hangs, its watchers and reads would otherwise wait for that entry,
// without notice.
func TestSyncedEntryDoesNotWaitForItsBatch(t *testing.T) {
	withMemberOnDisk(t, func(t *testing.T, m *member) {
		const sync = memberTimeout / 10
		m.lead()
		m.script(storeNothing, "n0", "n2", "n3") // so Raft applies nothing itself
		m.Store.SlowDown(sync)
		first := m.LastIndex() + 1
		m.put()
		m.put()
		applied := inBackground(func() error {
			m.machine.ApplyBatch(stagingLog(first, first+1))
			return nil
		})
		time.Sleep(sync * 3 / 2)
		if stored, got := m.Store.Stored(first+1), m.machine.revision(); stored != first || got != first {
			t.Errorf("the disk is at entry %d, and the state at %d; want %d for both", stored, got, first)
		}
		<-applied
		m.script(agree, "n0", "n2", "n3")
	})
}

// TestNothingFollowsAnUnreadableEntry: a state that skipped an entry must neither advance nor
// replace the log.
func TestNothingFollowsAnUnreadableEntry(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.host.over = errs.ErrCorrupt
		for i, command := range [][]byte{nil, putCommand(1)} { // the content of the first must be read from the log
			if err := m.apply(uint64(2+i), command); !errors.Is(err, errs.ErrUnknownOutcome) {
				t.Errorf("entry %d: %v, want ErrUnknownOutcome", 2+i, err)
			}
		}
		if _, err := m.machine.Snapshot(); err == nil {
			t.Error("the incomplete state can be snapshotted")
		}
	})
}

// TestNewerCommandStaysInTheLog: the node stops without a snapshot, so that it applies the command
// after an upgrade.
func TestNewerCommandStaysInTheLog(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		newer := fsm.Command{Op: fsm.CommandUpgrade, Format: fsm.LatestFormat + 1}.Append(nil)
		m.apply(2, newer)
		m.apply(3, newer)
		if _, err := m.machine.Snapshot(); err == nil || m.host.newer != 1 {
			t.Errorf("Snapshot = %v, and the node was stopped %d times; want an error, and once", err, m.host.newer)
		}
	})
}

func TestLargeEntryIsAppliedWithItsContent(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		must(t, m.Store.Lean.StoreLog(&raft.Log{Index: 2, Term: 1, Data: putCommand(100 << 10)}))
		if err := m.apply(2, nil); errors.Is(err, fsm.ErrBadCommand) {
			t.Errorf("the state machine received the entry without its content: %v", err)
		}
	})
}

// TestFailedRestoreIsReported: Raft would otherwise continue after a snapshot whose state the node
// lacks.
func TestFailedRestoreIsReported(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		if err := m.machine.Restore(io.NopCloser(strings.NewReader("not a snapshot"))); err == nil {
			t.Error("Restore succeeded")
		}
	})
}

// TestOwnSnapshotReplacesThePreviousOne: it does not count as received, and a stopping node
// abandons it.
func TestOwnSnapshotReplacesThePreviousOne(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.follow()
		must(t, m.Compact(0))
		m.receiveEntries(2, entryID{10, 2}, 10, 7)
		must(t, m.Compact(0))
		m.receiveEntries(2, entryID{10, 2}, 10, 9)
		m.host.over = errs.ErrCorrupt
		if err := m.Compact(0); err == nil {
			t.Error("a stopping node completed a snapshot")
		}
		if list, _ := m.Store.Snapshots().List(); len(list) != 1 || list[0].Index != 7 {
			t.Errorf("there are %d snapshots, want only the one at entry 7", len(list))
		}
	})
}

// TestRestoreUpdatesTheCountOfRestores: when two clusters meet, that count decides which one stops.
func TestRestoreUpdatesTheCountOfRestores(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.ExpectBackup()
		m.receiveSnapshot(2, entryID{20, 2})
		if got := m.restores.Load(); got != 0 {
			t.Errorf("the count is %d, want the snapshot's, which is 0", got)
		}
	})
}
