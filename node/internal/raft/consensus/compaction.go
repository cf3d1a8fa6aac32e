package consensus

import (
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// compaction wraps the state machine and decides when to take a snapshot. One is due when the log
// since the last snapshot reaches MaxLogBytes or twice that snapshot's size, whichever is larger.
// This bounds the log on disk and the startup time after a crash. It also bounds write
// amplification: snapshots add at most half a byte per byte of log. See ADR 20.
//
// A shorter log is compacted every few minutes; see [Participant.compactPeriodically].
type compaction struct {
	raft.BatchingFSM
	revision func() uint64 // returns the state machine's revision
	StopErr  func() error  // see [Host]
	// awaitPublished is called before a snapshot is complete; see [Host].
	awaitPublished func(revision uint64, replaced <-chan struct{}) error
	// restoring is called before a restore, and restored after it; see
	// [raftstore.Store.BeginRestore].
	restoring func() (restored func())
	minLimit  int64         // MaxLogBytes
	due       chan struct{} // one slot

	// completing is held from just before a snapshot completes until Raft has recorded it, and
	// during a restore. Otherwise Raft could record the older of the two last, and then try to send
	// followers entries that it does not have.
	completing sync.Mutex

	mu           sync.Mutex
	replaced     chan struct{} // closed and recreated by each restore
	logBytes     int64         // size of the log after the newest snapshot
	logEntries   int64         // number of entries after the newest snapshot
	snapshotSize int64         // size of the newest snapshot, in bytes
	dueAt        int64         // value of logBytes at which a snapshot is due
}

const (
	// entryOverhead is the number of bytes charged per entry in addition to its content. It
	// accounts for the entry's framing in the log and the time to replay it.
	entryOverhead = 256

	// MinTrailing is the minimum number of entries kept after a snapshot for lagging followers.
	MinTrailing = 128

	// MinLogBytes is the minimum for MaxLogBytes.
	MinLogBytes = 1 << 20
)

func newCompaction(
	machine raft.BatchingFSM, minLimit int64, revision func() uint64, over func() error,
	recorded func(uint64, <-chan struct{}) error, restoring func() func(),
) *compaction {
	return &compaction{
		BatchingFSM:    machine,
		revision:       revision,
		StopErr:        over,
		awaitPublished: recorded,
		restoring:      restoring,
		minLimit:       minLimit,
		dueAt:          minLimit,
		due:            make(chan struct{}, 1),
		replaced:       make(chan struct{}),
	}
}

// ApplyBatch implements [raft.BatchingFSM].
func (c *compaction) ApplyBatch(logs []*raft.Log) []any {
	results := c.BatchingFSM.ApplyBatch(logs)
	size := int64(len(logs)) * entryOverhead
	for _, l := range logs {
		size += int64(len(l.Data) + len(l.Extensions))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.logBytes += size
	c.logEntries += int64(len(logs))
	if c.logBytes >= c.dueAt {
		c.dueAt = c.logBytes + c.limit() // when to retry if this snapshot fails
		timing.Wake(c.due)
	}
	return results
}

// limit returns the log size at which the next snapshot is due. The caller holds c.mu.
func (c *compaction) limit() int64 { return max(c.minLimit, 2*c.snapshotSize) }

// LogSize returns the size of the log after the newest snapshot, the size at which the next
// snapshot is taken, and the size of the newest snapshot.
func (c *compaction) LogSize() (log, limit, snapshot int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logBytes, c.limit(), c.snapshotSize
}

// noteSnapshot records that a snapshot has replaced this much of the log. The caller holds c.mu.
func (c *compaction) noteSnapshot(logBytes, logEntries, size int64) {
	c.logBytes -= logBytes
	c.logEntries -= logEntries
	c.snapshotSize = size
	c.dueAt = c.limit()
}

// Snapshot implements [raft.FSM].
func (c *compaction) Snapshot() (raft.FSMSnapshot, error) {
	s, err := c.BatchingFSM.Snapshot()
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return &measuredSnapshot{
		FSMSnapshot: s,
		compaction:  c,
		replaced:    c.replaced,
		revision:    c.revision(),
		logBytes:    c.logBytes,
		logEntries:  c.logEntries,
	}, nil
}

// Restore implements [raft.FSM].
func (c *compaction) Restore(in io.ReadCloser) error {
	c.mu.Lock()
	close(c.replaced)
	c.replaced = make(chan struct{})
	c.mu.Unlock()
	c.completing.Lock()
	defer c.completing.Unlock()
	restored := c.restoring()
	counted := &countingReader{ReadCloser: in}
	if err := c.BatchingFSM.Restore(counted); err != nil {
		return err
	}
	restored()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteSnapshot(c.logBytes, c.logEntries, counted.n)
	return nil
}

// Hold blocks the state machine, after at most one more batch, until release is called. Tests use
// it to simulate a lagging state machine.
func (c *compaction) Hold() (release func()) {
	c.mu.Lock()
	return sync.OnceFunc(c.mu.Unlock)
}

// isDue reports whether a snapshot is due. If a snapshot or a restore is about to replace the log,
// it waits for that first.
func (c *compaction) isDue() bool {
	c.completing.Lock()
	defer c.completing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logBytes >= c.limit()
}

// trailing returns how many entries to keep for lagging followers: about half of MaxLogBytes, but
// at least [MinTrailing] entries.
func (c *compaction) trailing() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.logEntries == 0 {
		return MinTrailing
	}
	average := max(c.logBytes/c.logEntries, 1)
	return uint64(max(c.minLimit/2/average, MinTrailing))
}

// RunCompaction takes snapshots until ctx ends: when one is due, periodically, when a follower
// needs one, and to replace corrupt data.
func (p *Participant) RunCompaction(ctx context.Context) {
	p.pace.reconfigure(func(c *raft.ReloadableConfig) { c.SnapshotThreshold = math.MaxUint64 }) // see compactPeriodically
	period := time.NewTimer(timing.Between(compactionPeriod, 2*compactionPeriod))
	defer period.Stop()
	var damaged replacement
	for {
		select {
		case <-period.C:
			p.compactPeriodically()
			period.Reset(timing.Between(compactionPeriod, 2*compactionPeriod))
			continue
		case <-p.Store.CorruptionFound():
			p.replaceCorrupt(&damaged)
			continue
		case <-damaged.retry:
			p.replaceCorrupt(&damaged)
			continue
		case <-p.Compaction.due:
		case <-p.rejectedLog.signal:
			p.replaceFirstEntry()
			continue
		case <-ctx.Done():
			return
		}
		if !p.Compaction.isDue() { // another snapshot has replaced the log since
			continue
		}
		err := p.Compact(p.Compaction.trailing())
		if err != nil && p.Compaction.StopErr() == nil && p.Compaction.isDue() {
			p.log.Warn("cannot take a snapshot, so the Raft log keeps growing; retrying when it has grown by the same amount", "error", err)
		} else if err == nil {
			p.warnOfOvertaken()
		}
	}
}

const (
	compactionPeriod  = 2 * time.Minute // up to twice as long, so that the nodes do not all take a snapshot simultaneously
	compactionEntries = 8192

	runningWithin = 10 * time.Second // a follower that has responded this recently counts as running, even on a congested link
)

// compactPeriodically replaces Raft's own rule, which takes a snapshot if compactionEntries were
// added. Unlike Raft, it skips its turn while a running follower is far behind. The entries after
// the snapshot that the follower is receiving would be gone when that has arrived, so a transfer of
// four minutes would repeat forever.
//
// A follower that never catches up, for example with a hung disk, costs only the documented space,
// because the rule for the log's size still applies.
func (p *Participant) compactPeriodically() {
	last, trailing := p.Raft.LastIndex(), p.Raft.ReloadableConfig().TrailingLogs
	if snapshot, _ := lastOf(p.Raft, "last_snapshot"); last < snapshot+compactionEntries {
		return
	}
	if len(p.followersBefore(last-min(last, trailing/2))) > 0 {
		return
	}
	if err := p.Compact(trailing); err != nil && p.Compaction.StopErr() == nil {
		p.log.Warn("cannot take a snapshot; retrying in a few minutes", "error", err)
	}
}

// warnOfOvertaken logs the running followers whose next entry a snapshot has just replaced.
func (p *Participant) warnOfOvertaken() {
	first, err := p.Store.Log.FirstIndex()
	if err != nil || first == 0 {
		return
	}
	for _, id := range p.followersBefore(first - 1) {
		_, limit, _ := p.Compaction.LogSize()
		p.log.With("member", string(id)).Warn("the Raft log reached its limit before a member had caught up, so that member needs a new snapshot; if this repeats, raise --max-log-bytes above the limit",
			"limit", limit)
	}
}

// followersBefore returns the running followers of this leader that are not known to have the entry
// at index.
func (p *Participant) followersBefore(index uint64) (ids []raft.ServerID) {
	term := p.Raft.CurrentTerm()
	for _, s := range p.Configuration() {
		// A former leader's log may be long but useless, and a follower that has lost its data no
		// longer has what it stored.
		k, ok := p.Heartbeats.Of(s.ID, term)
		if ok && time.Since(k.Heard) < runningWithin && min(k.LastIndex, p.Heartbeats.storedBy(s.ID, term)) < index {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// Compact takes a snapshot, which replaces the log except for the last trailing entries.
func (p *Participant) Compact(trailing uint64) error {
	p.setTrailing(trailing)
	if err := p.Raft.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	return nil
}

func (p *Participant) setTrailing(entries uint64) {
	p.pace.reconfigure(func(c *raft.ReloadableConfig) { c.TrailingLogs = entries })
}

const (
	replacePause = time.Second // between attempts to replace a corrupt snapshot

	// ReplacePeriod is the default for [Options.ReplacePeriod].
	ReplacePeriod = 10 * time.Second
)

// replacement tracks the attempts to replace a corrupt snapshot.
type replacement struct {
	retry <-chan time.Time // when to try again; nil if there is nothing to replace
	id    string           // corrupt snapshot that was logged last
	last  time.Time        // when a corrupt snapshot was last replaced
}

// replaceCorrupt takes a new snapshot if the newest one is corrupt. Followers are only ever sent
// the newest snapshot, and this node might have no usable one at its next start. It also takes one
// to cover a corrupt entry on a sole voter. It ignores [compaction.isDue], because the log may not
// have grown. TestSoleVoterSavesACorruptEntry in node/test/storage covers the sole voter.
func (p *Participant) replaceCorrupt(r *replacement) {
	r.retry = nil
	id, index, damage := p.Store.NewestCorruption()
	if damage == nil && !p.Store.AwaitsSnapshot() || p.Compaction.StopErr() != nil {
		return
	}
	if damage != nil && id != r.id {
		r.id = id
		p.log.Error("the latest snapshot is corrupt; taking a new one; check the disk", "error", damage)
	}
	if wait := p.options.ReplacePeriod - time.Since(r.last); wait > 0 && !r.last.IsZero() {
		r.retry = time.After(wait)
		return
	}
	if p.Raft.AppliedIndex() < index { // still starting up; a snapshot taken now would not be the newest
		r.retry = time.After(replacePause)
		return
	}
	err := p.Compact(p.Compaction.trailing())
	if still, _, _ := p.Store.NewestCorruption(); still != id {
		r.last = time.Now()
		return
	}
	switch {
	case err == nil, p.Compaction.StopErr() != nil:
	case p.Store.AwaitsSnapshot():
		p.log.Error("cannot take a snapshot to cover the corrupt entry; retrying; take a backup before this node stops", "error", err)
	default:
		p.log.Warn("cannot replace the corrupt snapshot yet; retrying", "error", err)
	}
	r.retry = time.After(replacePause)
}

// measuredSnapshot is a snapshot that knows how much of the log it replaces.
type measuredSnapshot struct {
	raft.FSMSnapshot
	compaction           *compaction
	replaced             <-chan struct{} // closed when a restore replaces this state
	revision             uint64
	logBytes, logEntries int64
	completing           bool // this snapshot holds compaction.completing
}

// ErrReplaced means that a snapshot was abandoned because a restore replaced its state.
var ErrReplaced = errors.New("node: the state was replaced while it was being snapshotted")

// Persist implements [raft.FSMSnapshot].
func (s *measuredSnapshot) Persist(sink raft.SnapshotSink) error {
	raftstore.MarkOwn(sink)
	counted := &countingSink{SnapshotSink: sink, mayWrite: s.compaction.StopErr, mayComplete: s.awaitCompletion}
	if err := s.FSMSnapshot.Persist(counted); err != nil {
		return err
	}
	c := s.compaction
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteSnapshot(s.logBytes, s.logEntries, counted.n)
	return nil
}

// awaitCompletion waits until the snapshot may be completed. From then on, a restore has to wait
// for Release.
func (s *measuredSnapshot) awaitCompletion() error {
	if err := s.compaction.awaitPublished(s.revision, s.replaced); err != nil {
		return err
	}
	s.compaction.completing.Lock()
	s.completing = true
	select {
	case <-s.replaced:
		return ErrReplaced
	default:
		return nil
	}
}

// Release implements [raft.FSMSnapshot]. Raft calls it after recording or abandoning the snapshot.
func (s *measuredSnapshot) Release() {
	s.FSMSnapshot.Release()
	if s.completing {
		s.compaction.completing.Unlock()
	}
}

// countingSink counts the bytes written. It checks mayWrite before each write, and mayComplete
// before completing the snapshot.
type countingSink struct {
	raft.SnapshotSink
	mayWrite, mayComplete func() error
	n                     int64
}

func (s *countingSink) Write(b []byte) (int, error) {
	if err := s.mayWrite(); err != nil {
		return 0, err
	}
	n, err := s.SnapshotSink.Write(b)
	s.n += int64(n)
	return n, err
}

func (s *countingSink) Close() error {
	if err := s.mayComplete(); err != nil {
		return err
	}
	return s.SnapshotSink.Close()
}

type countingReader struct {
	io.ReadCloser
	n int64
}

func (r *countingReader) Read(b []byte) (int, error) {
	n, err := r.ReadCloser.Read(b)
	r.n += int64(n)
	return n, err
}
