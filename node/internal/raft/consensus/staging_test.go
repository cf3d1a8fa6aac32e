package consensus

import (
	"bytes"
	"errors"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

var stagedCluster = fsm.Cluster{ID: "c", MaxValueBytes: 100}

// stagingLog returns the entries from one index through another. The first of the log initializes
// the cluster.
func stagingLog(from, through uint64) (logs []*raft.Log) {
	for index := from; index <= through; index++ {
		data := putCommand(1)
		if index == 1 {
			data = fsm.Command{Op: fsm.CommandInit, Cluster: stagedCluster}.Append(nil)
		}
		logs = append(logs, &raft.Log{Index: index, Data: data})
	}
	return logs
}

// stateAt returns the state at a revision of that log. If restoredAt is not 0, it is prepared for a
// restore.
func stateAt(t *testing.T, revision, restoredAt uint64) *fsm.Backup {
	state := fsm.New(fsm.Options{})
	state.ApplyBatch(stagingLog(1, revision))
	b := state.Backup()
	if restoredAt != 0 {
		must(t, b.MoveTo(stagedCluster, restoredAt))
	}
	return b
}

// stagingTest has served revision 5, and then staged a backup at revision 100.
type stagingTest struct {
	*staging
	t      *testing.T
	index  uint64 // of the last loaded snapshot
	events *fanout.Cursor
}

func newStagingTest(t *testing.T) *stagingTest {
	ring, err := fanout.NewRing(fanout.RingOptions{})
	must(t, err)
	s := &stagingTest{t: t, events: ring.Cursor(5)}
	s.staging = newStaging(fsm.New(fsm.Options{Ring: ring}), func() uint64 { return s.index })
	s.ApplyBatch(stagingLog(1, 5))
	s.load(stateAt(t, 2, 100))
	s.want(5)
	return s
}

func (s *stagingTest) load(b *fsm.Backup) {
	var data bytes.Buffer
	_, err := b.WriteTo(&data)
	s.index = b.Info().Revision + 1
	must(s.t, err)
	must(s.t, s.Restore(io.NopCloser(&data)))
}

// want checks the served revision, and the events since the previous call. The last of those must
// have that revision.
func (s *stagingTest) want(revision uint64, ops ...fanout.Op) {
	s.t.Helper()
	events := s.events.Poll(make([]*fanout.Event, 0, 8))
	if got := s.served.Revision(); got != revision || len(events) != len(ops) {
		s.t.Fatalf("revision %d is served, with %d new events; want %d, with %v", got, len(events), revision, ops)
	}
	for i, e := range events {
		if e.Op != ops[i] || i == len(ops)-1 && e.Revision != revision {
			s.t.Errorf("event %d is a %v at revision %d; want %v up to revision %d", i, e.Op, e.Revision, ops, revision)
		}
	}
}

func TestBackupIsServedOnlyOnceCommitted(t *testing.T) {
	s := newStagingTest(t)
	s.confirm(s.staged.Load(), 100)
	s.want(5)
	s.confirm(s.staged.Load(), 101)
	s.want(100, fanout.Reset)
}

func TestAppliedEntryCommitsTheBackup(t *testing.T) {
	s := newStagingTest(t)
	s.ApplyBatch(stagingLog(103, 103))
	s.want(103, fanout.Reset, fanout.Put)
}

// TestCommitOfAnotherLogConfirmsNothing: the commit index was read after the next leader's snapshot
// had replaced the backup.
func TestCommitOfAnotherLogConfirmsNothing(t *testing.T) {
	s := newStagingTest(t)
	discarded := s.staged.Load()
	s.load(stateAt(t, 200, 0))
	s.confirm(discarded, 200)
	s.want(200, fanout.Reset)
}

// TestOlderSnapshotCatchesUpUnseen: reads do not go back in time, and watchers get neither
// duplicates nor a reset.
func TestOlderSnapshotCatchesUpUnseen(t *testing.T) {
	s := newStagingTest(t)
	s.load(stateAt(t, 2, 0))
	s.ApplyBatch(stagingLog(3, 3))
	s.want(5)
	if results := s.ApplyBatch(stagingLog(4, 7)); len(results) != 4 || results[3].(fsm.Result).Revision != 7 {
		t.Errorf("the results are %v; want one for each of the revisions 4 to 7", results)
	}
	s.want(7, fanout.Put, fanout.Put)
}

// TestEmptyStateNeverReplacesKeys: the leader has sent it to a node that had no backup to discard.
func TestEmptyStateNeverReplacesKeys(t *testing.T) {
	s := newStagingTest(t)
	s.load(stateAt(t, 5, 0))
	s.load(fsm.New(fsm.Options{}).Backup())
	s.ApplyBatch(stagingLog(1, 4))
	s.want(5)
	s.ApplyBatch(stagingLog(5, 6))
	s.want(6, fanout.Put)
}

// TestSnapshotHasTheStagedState: Raft stores it under the staged state's index.
func TestSnapshotHasTheStagedState(t *testing.T) {
	snapshot, err := newStagingTest(t).Snapshot()
	must(t, err)
	store := raft.NewInmemSnapshotStore()
	sink, err := store.Create(1, 101, 1, raft.Configuration{}, 1, nil)
	must(t, err)
	must(t, snapshot.Persist(sink))
	_, in, err := store.Open(sink.ID())
	must(t, err)
	if info, err := fsm.CheckBackup(in); err != nil || info.Revision != 100 {
		t.Errorf("the snapshot is at revision %d, %v; want 100", info.Revision, err)
	}
}

// TestOnlyALaterCommandConfirmsABackupAtAStart: the backup ends at entry 3 of term 2, and the log
// has a command after that index. If its term is earlier, the node crashed before Raft deleted the
// log that the backup replaces.
func TestOnlyALaterCommandConfirmsABackupAtAStart(t *testing.T) {
	t.Parallel()
	for term, wantStaged := range map[uint64]bool{1: true, 2: false} {
		p, err := startedIn(t, func(dir *datadir.Dir) error { return storeBackup(dir, stateAt(t, 1, 2), term) }, amongPeers)
		must(t, err)
		if _, staged := p.Staged(); staged != wantStaged {
			t.Errorf("with a command of term %d, the backup is staged: %v; want %v", term, staged, wantStaged)
		}
		must(t, p.Shutdown())
	}
}

// storeBackup stores b as a snapshot at entry 3 of term 2, and four commands of another term.
func storeBackup(dir *datadir.Dir, b *fsm.Backup, term uint64) (err error) {
	store, err := raftstore.Open(dir, hclog.NewNullLogger(), func(error) {})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	logs := stagingLog(1, 4)
	for _, l := range logs {
		l.Term = term
	}
	if err := store.Log.StoreLogs(logs); err != nil {
		return err
	}
	_, peers := raft.NewInmemTransport("")
	sink, err := store.Snapshots().Create(raft.SnapshotVersionMax, 3, 2, fourMembers, 1, peers)
	if err != nil {
		return err
	}
	_, err = b.WriteTo(sink)
	return errors.Join(err, sink.Close())
}

// unreadableSnapshots is a disk that stores snapshots, but cannot read them.
type unreadableSnapshots struct{ raft.SnapshotStore }

func (unreadableSnapshots) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return nil, nil, syscall.EIO
}

// TestUnreadableRestoreDoesNotPanic: the leader loads the backup from memory. No follower can get
// it, so it is never served.
func TestUnreadableRestoreDoesNotPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, nil, func(s raft.SnapshotStore) raft.SnapshotStore { return unreadableSnapshots{s} })
		m.lead()
		m.script(failRPC, "n0", "n2", "n3")
		b := stateAt(t, 2, 100)
		size, err := b.WriteTo(io.Discard)
		must(t, err)
		loaded, err := m.Restore(b, 100, size)
		if revision, _ := m.Staged(); !loaded || err == nil || revision != 100 {
			t.Errorf("Restore() = %v, %v, and revision %d is staged; want true, an error and 100", loaded, err, revision)
		}
		time.Sleep(time.Minute) // Raft does not wait for its replication to end
	})
}

// TestRestoreIsSentWithoutTimer: no time passes in this test.
func TestRestoreIsSentWithoutTimer(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.lead()
		m.script(func(rpc raft.RPC) {
			if request, ok := rpc.Command.(*raft.InstallSnapshotRequest); ok {
				_, err := io.Copy(io.Discard, rpc.Reader)
				rpc.Respond(&raft.InstallSnapshotResponse{Term: request.Term, Success: true}, err)
			} else {
				agree(rpc)
			}
		}, "n0", "n2", "n3")
		b := stateAt(t, 2, 100)
		size, err := b.WriteTo(io.Discard)
		must(t, err)
		began := time.Now()
		_, err = m.Restore(b, 100, size)
		if took := time.Since(began); err != nil || took != 0 {
			t.Errorf("Restore() returned %v after %v; want nil immediately", err, took)
		}
	})
}
