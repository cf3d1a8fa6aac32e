package consensus

import (
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// Host is what the state machine needs from the node. Its methods run on Raft's goroutines.
type Host interface {
	// RecordClusterID is called once with the ID of the cluster, before a write can be
	// acknowledged.
	RecordClusterID(cluster string)
	// FailNewer stops the node because the log contains a command from a newer release. It must not
	// block.
	FailNewer(cause *fsm.NewerError)
	// StopErr returns the reason to abandon the snapshot being written, or nil.
	StopErr() error
	// AwaitPublished waits, for a limited time, until the record of published events covers
	// revision. A node that starts from a snapshot has no earlier events, so without the record it
	// would report them as lost after a crash. AwaitPublished returns an error if the snapshot
	// cannot be completed, for example because a restore replaced its state and closed replaced.
	AwaitPublished(revision uint64, replaced <-chan struct{}) error
}

// machine is the state machine that Raft calls. It extends [compaction] with everything that
// depends on the node or the stored log.
type machine struct {
	*compaction
	staging        *staging
	store          *raftstore.Store // supplies the content of large entries, which Raft reads without it
	host           Host
	membersChanged chan struct{} // one slot
	notices        *commitNotices
	metrics        Metrics
	restores       *atomic.Int64                 // see Participant
	backup         *atomic.Pointer[storedBackup] // likewise
	dataLost       func() bool                   // see [Participant.SetDataLost]

	learned    bool  // the host has learned the ID of the cluster
	incomplete error // why the state is missing a command; nil if it is complete
	failed     error // why nothing more is applied
}

var _ raft.BatchingFSM = (*machine)(nil)

// newMachine returns the state machine for Raft, and sets p.staging and p.Compaction to its layers.
func (p *Participant) newMachine(state *fsm.FSM, maxLogBytes int64, host Host) *machine {
	p.staging = newStaging(state, p.Store.LoadingIndex)
	p.Compaction = newCompaction(p.staging, maxLogBytes, state.Revision, host.StopErr, host.AwaitPublished, p.Store.BeginRestore)
	return &machine{
		compaction:     p.Compaction,
		staging:        p.staging,
		store:          p.Store,
		host:           host,
		membersChanged: p.MembersChanged,
		notices:        p.notices,
		metrics:        p.Metrics,
		restores:       &p.restores,
		backup:         &p.backup,
		dataLost:       p.DataLost,
	}
}

// ApplyBatch implements [raft.BatchingFSM]. It reads and applies one chunk at a time, because after
// a start a batch has 256 entries, whatever their size.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	results := m.applyChunk(logs)
	for len(results) < len(logs) {
		results = append(results, m.applyChunk(logs[len(results):])...)
	}
	return results
}

// applyChunk applies the leading entries that are synced and fit in a chunk, unless an earlier
// chunk has failed. It waits only for the first, because the followers apply whatever the leader
// has synced, and its next sync may hang.
func (m *machine) applyChunk(logs []*raft.Log) []any {
	if err := m.store.AwaitStored(logs[0].Index); err != nil {
		return m.notStored(logs, err)
	}
	if m.failed != nil {
		return m.notStored(logs, m.failed)
	}
	stored, n := m.store.Stored(logs[len(logs)-1].Index), m.store.Lean.CountFitting(logs)
	for n > 1 && logs[n-1].Index > stored {
		n--
	}
	logs = logs[:n]
	m.notices.commit(logs[n-1].Index)
	whole, err := m.store.Lean.LoadContent(logs)
	if err != nil {
		if m.host.StopErr() == nil { // a corrupt entry has already stopped the node
			panic(err) // as Raft does if it cannot read an entry that it has to apply
		}
		return m.notStored(logs, err)
	}
	logs = whole
	for _, l := range logs {
		if l.Type == raft.LogConfiguration { // a follower's only notification of a change
			timing.Wake(m.membersChanged)
		}
	}
	began := time.Now()
	results := m.compaction.ApplyBatch(logs)
	m.metrics.noteApplied(logs, began)
	m.learn()
	if cause := raftstore.NewerCommand(results); cause != nil && m.incomplete == nil {
		m.incomplete = cause
		m.host.FailNewer(cause)
	}
	return results
}

// notStored returns the results for commands that this node failed to store as the leader, or to
// read back. The next leader decides whether they are committed. This node has failed and applies
// nothing further.
func (m *machine) notStored(logs []*raft.Log, err error) []any {
	m.incomplete, m.failed = err, err
	results := make([]any, len(logs))
	for i := range results {
		results[i] = fsm.Result{Err: fmt.Errorf("%w: %w", errs.ErrUnknownOutcome, err)}
	}
	return results
}

// Snapshot implements [raft.FSM]. A state that is missing a command must not replace the log that
// contains it.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if m.incomplete != nil {
		return nil, m.incomplete
	}
	if m.dataLost() {
		return nil, errDataLost
	}
	return m.compaction.Snapshot()
}

// Restore implements [raft.FSM].
func (m *machine) Restore(snapshot io.ReadCloser) error {
	err := m.compaction.Restore(snapshot)
	m.backup.Store(nil)
	m.restores.Store(int64(m.staging.latest().Restores()))
	m.learn()
	return err
}

// learn passes the cluster ID to the host as soon as the state contains it.
func (m *machine) learn() {
	if m.learned {
		return
	}
	if cluster, ok := m.staging.latest().Cluster(); ok {
		m.learned = true
		m.host.RecordClusterID(cluster.ID)
	}
}
