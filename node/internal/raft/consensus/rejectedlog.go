package consensus

import (
	"bytes"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// rejectedLog tracks the help for a follower that rejects the log from its first entry. Such a
// follower restored a backup without a quorum, so only a snapshot can replace its state. Raft would
// keep resending the same entries for as long as the log contains the first one.
//
// A follower also rejects entries that it cannot write to disk. In that case the snapshot is
// unnecessary.
type rejectedLog struct {
	signal   chan struct{}          // one slot; the transport signals each rejection
	failedAt atomic.Pointer[uint64] // the commit index when a snapshot last failed to replace the first entry
}

// isStuck reports whether the leader could take no snapshot, and has committed nothing since.
func (l *rejectedLog) isStuck(r *raft.Raft) bool {
	at := l.failedAt.Load()
	return at != nil && *at == r.CommitIndex()
}

// replaceFirstEntry takes a snapshot, which Raft then sends. If it cannot,
// [Transport.sendAfterEmptyState] takes over.
func (p *Participant) replaceFirstEntry() {
	if !p.hasFirstEntry() {
		return
	}
	committed := p.Raft.CommitIndex()
	err := p.dropFirst(p.Compaction.trailing())
	failed := p.hasFirstEntry()
	if failed {
		p.rejectedLog.failedAt.Store(&committed)
	}
	switch {
	case p.Compaction.StopErr() != nil:
	case !failed:
		p.log.Info("took a snapshot for another node, which has restored a backup without a quorum")
	case err != nil:
		p.log.Warn("cannot take a snapshot for another node, which has restored a backup without a quorum and may not follow until then; retrying", "error", err)
	default:
		p.log.Info("sending the whole log to another node, which has restored a backup without a quorum")
	}
}

func (p *Participant) hasFirstEntry() bool {
	first, err := p.Store.Log.FirstIndex()
	return err == nil && first == 1
}

// dropFirst takes a snapshot that replaces at least the first entry, and keeps at most trailing
// entries. It does nothing if this node has applied no entry since its start.
func (p *Participant) dropFirst(trailing uint64) error {
	last, err := p.Store.Log.LastIndex()
	if err != nil {
		return err
	}
	defer p.setTrailing(p.Raft.ReloadableConfig().TrailingLogs)
	return p.Compact(min(trailing, last-1))
}

// startsWithEmptyState reports whether a request starts with two committed entries that change no
// state: the initial configuration, and the first leader's empty entry. A later command proves
// their commit, because a leader proposes none before its first commit.
func startsWithEmptyState(args *raft.AppendEntriesRequest) bool {
	return args.PrevLogEntry == 0 && len(args.Entries) > 2 &&
		args.Entries[0].Type == raft.LogConfiguration && args.Entries[1].Type == raft.LogNoop &&
		slices.ContainsFunc(args.Entries, func(l *raft.Log) bool { return l.Type == raft.LogCommand })
}

// sendAfterEmptyState resends a rejected request, with a snapshot of the empty state in place of
// its first two entries. A restarted leader has nothing else to send: it can take no snapshot
// before it has committed an entry, and that may need this very follower. Like
// [Transport.appendEntries], it leaves the stored entries in args.
//
// The follower also returns to the initial configuration, in which it may be the sole voter. It
// cannot elect itself, because it stores no vote while [raftstore.Store.LacksEntries] holds.
//
// A snapshot of only the first entry would not do. If the follower became the leader, Raft would
// send the entry that [raftstore.CoveredLog] synthesizes for it.
func (t Transport) sendAfterEmptyState(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	var state bytes.Buffer
	size, err := fsm.New(fsm.Options{}).Backup().WriteTo(&state)
	if err != nil {
		return err
	}
	members, end := args.Entries[0], args.Entries[1]
	var installed raft.InstallSnapshotResponse
	err = t.InstallSnapshot(id, target, &raft.InstallSnapshotRequest{
		RPCHeader: args.RPCHeader, SnapshotVersion: raft.SnapshotVersionMax, Term: args.Term, Size: size,
		LastLogIndex: end.Index, LastLogTerm: end.Term, Configuration: members.Data, ConfigurationIndex: members.Index,
	}, &installed, &state)
	if err != nil || !installed.Success {
		return err // Raft gets the earlier rejection, and tries again
	}
	args.PrevLogEntry, args.PrevLogTerm, args.Entries = end.Index, end.Term, args.Entries[2:]
	return t.appendEntries(id, target, args, resp)
}
