package raftstore

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// currentSnapshots hides the snapshots that a received snapshot has superseded.
//
// This happens when a leader loses its quorum and restores a backup on its own. The next leader
// does not know about the backup and continues from an older snapshot. Raft orders snapshots by
// term and then index, so the backup would remain the newest. The node would start from it again
// and lose everything that it has acknowledged since.
//
// Once the node has restored a received snapshot, every snapshot with a later term, a higher index,
// or another term at the same index is superseded and no longer listed. Its files stay until the
// log catches up, with either an entry of a later term or all entries up to the same index. Until
// then the node lacks entries that it once acknowledged and that may be committed, so it must not
// help elect a leader without them. While it keeps running, it does not vote; see
// [abstainingStore]. After a restart, it starts from the superseded snapshot and denies its vote to
// any log that ends earlier.
type currentSnapshots struct {
	*knownSnapshots
	keep  int                                      // number of listed snapshots to keep
	write func(what string, do func() error) error // calls do, and stops the node if that fails

	unsynced atomic.Bool // a listed snapshot may not survive a power failure

	mu         sync.Mutex
	received   *raft.SnapshotMeta // last fully received snapshot, until it is restored
	installed  raft.SnapshotMeta  // snapshot that has superseded the others
	superseded []*raft.SnapshotMeta
}

// SnapshotsKept is how many snapshots a node keeps on disk, not counting superseded ones.
const SnapshotsKept = 2

func newCurrentSnapshots(known *knownSnapshots, keep int, write func(string, func() error) error) *currentSnapshots {
	return &currentSnapshots{knownSnapshots: known, keep: keep, write: write}
}

// List implements [raft.SnapshotStore]. It never returns an error.
func (s *currentSnapshots) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.listed(), nil
}

// listed is List for callers that hold the lock.
func (s *currentSnapshots) listed() []*raft.SnapshotMeta {
	return slices.DeleteFunc(s.all(), func(m *raft.SnapshotMeta) bool {
		return slices.ContainsFunc(s.superseded, func(v *raft.SnapshotMeta) bool { return v.ID == m.ID })
	})
}

// newest returns the newest listed snapshot. Its index is 0 if there is none.
func (s *currentSnapshots) newest() raft.SnapshotMeta {
	if list, _ := s.List(); len(list) > 0 {
		return *list[0]
	}
	return raft.SnapshotMeta{}
}

// intactEnd returns the last entry of the snapshot that the node starts from, or 0. It reads the
// snapshot.
func (s *currentSnapshots) intactEnd() uint64 {
	all := s.all()
	for _, m := range all {
		if !isDiscarded(m, all[0]) && CheckSnapshot(s, m.ID) == nil {
			return m.Index
		}
	}
	return 0
}

// beginRestore is called when Raft starts to restore a snapshot. The caller calls restored once the
// state machine has the new state. During startup nothing has been received, so restored does
// nothing.
func (s *currentSnapshots) beginRestore() (restored func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.received == nil {
		return func() {}
	}
	all, on := s.all(), *s.received
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.received, s.installed = nil, on
		s.superseded = slices.DeleteFunc(all, func(m *raft.SnapshotMeta) bool {
			return m.Index < on.Index && m.Term <= on.Term || m.Index == on.Index && m.Term == on.Term
		})
		_ = s.reap() // the next call retries after an error
	}
}

// discardUnloaded implements [CoveredLog.DiscardUnloaded].
func (s *currentSnapshots) discardUnloaded(index, term uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.received
	if m == nil || m.Index != index || m.Term != term {
		return nil
	}
	if err := s.write("remove a received snapshot that cannot be loaded", func() error { return s.remove(m.ID) }); err != nil {
		return err
	}
	s.received = nil
	return nil
}

// newestLoaded is like newest, but skips a received snapshot that may yet be discarded.
func (s *currentSnapshots) newestLoaded() raft.SnapshotMeta {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.listed() {
		if m != s.received {
			return *m
		}
	}
	return raft.SnapshotMeta{}
}

// loadingIndex implements [Store.LoadingIndex]. A received snapshot need not be the newest.
func (s *currentSnapshots) loadingIndex() uint64 {
	newest := s.newest()
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.received, &newest).Index
}

// reap removes all but the newest s.keep listed snapshots. The caller holds s.mu.
func (s *currentSnapshots) reap() error {
	list := s.listed()
	for _, m := range list[min(s.keep, len(list)):] {
		if s.received != nil && s.received.ID == m.ID {
			continue
		}
		if err := s.remove(m.ID); err != nil {
			return err
		}
	}
	return nil
}

// caughtUp reports whether a log that ends with this entry has all committed entries up to the end
// of a superseded snapshot. If the entry has a later term, the leader of that term had them all.
func caughtUp(index, term uint64, old *raft.SnapshotMeta) bool {
	return term > old.Term || index >= old.Index
}

// lacksEntries reports whether this node may lack entries that it has acknowledged.
func (s *currentSnapshots) lacksEntries() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.superseded, func(v *raft.SnapshotMeta) bool { return !caughtUp(s.installed.Index, s.installed.Term, v) })
}

// supersededEnd returns the highest index of the superseded snapshots.
func (s *currentSnapshots) supersededEnd() (index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.superseded {
		index = max(index, v.Index)
	}
	return index
}

// store calls its argument to store logs, and then removes the superseded snapshots that the log
// has caught up with. It runs on Raft's main goroutine, so this happens before the entries are
// acknowledged. Snapshots that the received one has already caught up with are removed first;
// otherwise a restart could find them next to a log that does not follow them.
func (s *currentSnapshots) store(logs []*raft.Log, store func() error) error {
	s.mu.Lock()
	installed := s.installed
	s.mu.Unlock()
	if err := s.removeSuperseded(installed.Index, installed.Term); err != nil {
		return err
	}
	if err := store(); err != nil {
		return err
	}
	last := logs[len(logs)-1]
	return s.removeSuperseded(last.Index, last.Term)
}

// removeSuperseded removes the snapshots that a log ending at this entry has caught up with.
func (s *currentSnapshots) removeSuperseded(index, term uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.superseded) > 0 {
		i := slices.IndexFunc(s.superseded, func(v *raft.SnapshotMeta) bool { return caughtUp(index, term, v) })
		if i < 0 {
			break
		}
		if err := s.write("remove a superseded snapshot", func() error { return s.remove(s.superseded[i].ID) }); err != nil {
			return err
		}
		s.superseded = slices.Delete(s.superseded, i, i+1)
	}
	return nil
}

// Create implements [raft.SnapshotStore].
func (s *currentSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
	t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.contents.Create(version, index, term, members, membersIndex, t)
	if err != nil {
		return nil, err
	}
	return &listedSink{SnapshotSink: sink, snapshots: s, meta: raft.SnapshotMeta{
		Version: version, ID: sink.ID(), Index: index, Term: term, Configuration: members, ConfigurationIndex: membersIndex,
	}}, nil
}

// listedSink receives one snapshot, and adds it to the list when it is complete.
type listedSink struct {
	raft.SnapshotSink
	snapshots *currentSnapshots
	meta      raft.SnapshotMeta
	own       bool // created by this node, so it supersedes nothing
	ended     bool // closed or cancelled
}

// MarkOwn marks a snapshot as created by this node, not received.
func MarkOwn(sink raft.SnapshotSink) {
	if in, ok := sink.(*listedSink); ok {
		in.own = true
	}
}

func (s *listedSink) Write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	s.meta.Size += int64(n)
	return n, err
}

// Close implements [io.Closer]. Raft closes its own snapshots twice. The snapshot may be complete
// despite an error, for example if only the sync of the parent directory failed.
func (s *listedSink) Close() error {
	if s.ended {
		return nil
	}
	s.ended = true
	err := s.SnapshotSink.Close()
	if err != nil && !errors.Is(err, datadir.ErrUnsynced) {
		return err
	}
	s.snapshots.mu.Lock()
	defer s.snapshots.mu.Unlock()
	if err != nil {
		s.snapshots.unsynced.Store(true)
	}
	s.snapshots.add(&s.meta)
	if s.own {
		if err != nil {
			return err
		}
		return s.snapshots.reap()
	}
	s.snapshots.received = &s.meta
	if err != nil { // Raft does not load it, so the node must not continue with a state that a restart would discard
		return s.snapshots.write("store a restored or received snapshot, which may take effect at the next start", func() error { return err })
	}
	return nil
}

// Cancel implements [raft.SnapshotSink].
func (s *listedSink) Cancel() error {
	if s.ended {
		return nil
	}
	s.ended = true
	return s.SnapshotSink.Cancel()
}
