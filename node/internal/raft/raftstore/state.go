package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// Stored is the state that results from a node's snapshots and log.
type Stored struct {
	*fsm.Backup
	Term         uint64 // of the last entry
	FormerMember bool   // the node is not a member of its cluster
}

// State rebuilds a stopped node's state from the snapshots and log in dir.
// A corrupt entry does not stop a running node here, whose memory may hold the last copy.
func (s *Store) State(ctx context.Context, dir *datadir.Dir) (Stored, error) {
	last, err := s.Log.LastIndex()
	if err != nil {
		return Stored{}, dir.Unreadable("the Raft log", err)
	}
	snapshots := &startSnapshots{currentSnapshots: s.snapshots, logs: s.loading}
	list, unlisted := snapshots.List()
	machine, base, err := restoreNewest(list, snapshots.Open)
	if err := errors.Join(unlisted, err); err != nil {
		return Stored{}, dir.Unreadable("the snapshots", err)
	}
	term := base.Term
	first, err := s.Log.FirstIndex()
	if err == nil && first > base.Index+1 { // reading the first of them would also fail, with a less useful error
		err = fmt.Errorf("entries %d to %d are missing", base.Index+1, first-1)
	}
	if err != nil {
		return Stored{}, dir.Unreadable("the Raft log", err)
	}
	owner, removed := raft.ServerID(dir.Owner()), false
	isOwner := func(s raft.Server) bool { return s.ID == owner }
	for index := base.Index + 1; first > 0 && index <= last; index++ {
		if ctx.Err() != nil {
			return Stored{}, context.Cause(ctx)
		}
		var l raft.Log
		if err := walfiles.Guard("log entry", func() error { return s.disk.GetLog(index, &l) }); err != nil {
			return Stored{}, dir.Unreadable(fmt.Sprintf("entry %d of the Raft log", index), err)
		}
		if cause := NewerCommand([]any{machine.Apply(&l)}); cause != nil {
			return Stored{}, dir.Newer(cause)
		}
		term = l.Term
		if l.Type == raft.LogConfiguration {
			next := raft.DecodeConfiguration(l.Data)
			removed = slices.ContainsFunc(base.Configuration.Servers, isOwner) && !slices.ContainsFunc(next.Servers, isOwner)
			base.Configuration = next
		}
	}
	// The record of an older release has no mark. But a sole member cannot have published more than
	// its log held. A node that was removed still hears what the remaining member publishes.
	var record datadir.Published
	if len(base.Configuration.Servers) == 1 && !removed && dir.LogMark() == (datadir.LogMark{}) && record.Load(dir.Published()) == nil {
		cluster, _ := machine.Cluster()
		if known, _ := record.Get(); known.Cluster == cluster.ID && known.Revision > max(last, base.Index) {
			return Stored{}, dir.Unreadable("the Raft log", fmt.Errorf("it ends at %d, but changes up to %d were published", last, known.Revision))
		}
	}
	members := base.Configuration.Servers
	former := owner != "" && len(members) > 0 && !slices.ContainsFunc(members, isOwner)
	return Stored{machine.Backup(), term, former}, nil
}

// Salvage rebuilds the last consistent state from a corrupt directory: the newest intact snapshot,
// and the intact entries that follow it without a gap. It also returns the term of the last one,
// and the number of intact entries that it omits. Those are not replayed, because a conditional
// write could have another outcome after a gap. The state is empty if nothing is usable, and the
// only error is the cause of ctx.
func Salvage(ctx context.Context, dir *datadir.Dir) (_ *fsm.Backup, term uint64, omitted int, err error) {
	// This needs no metadata, because a snapshot's name has its position and its state has a
	// checksum.
	names, _ := (&fileSnapshots{Dir: dir.Snapshots()}).names()
	all := newKnownSnapshots(nil, nil, names).all()
	usable := slices.DeleteFunc(slices.Clone(all), func(m *raft.SnapshotMeta) bool { return isDiscarded(m, all[0]) })
	machine, end, _ := restoreNewest(usable, func(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
		state, err := os.Open(filepath.Join(dir.Snapshots(), id, StateFile))
		return nil, state, err
	})
	for l := range walfiles.IntactEntries(dir.Raft(), end.Index) {
		switch {
		case ctx.Err() != nil:
			return nil, 0, 0, context.Cause(ctx)
		case l.Term < end.Term: // never committed
		case l.Index != end.Index+1 || NewerCommand([]any{machine.Apply(l)}) != nil:
			omitted++
		default:
			end.Index, end.Term = l.Index, l.Term
		}
	}
	return machine.Backup(), end.Term, omitted, context.Cause(ctx)
}

// ReadMembers returns the newest membership that it can read from the snapshots and the log in dir.
// Unlike [Open], it changes nothing, and ignores corruption.
func ReadMembers(dir *datadir.Dir) []raft.Server {
	var newest raft.SnapshotMeta
	names, _ := (&fileSnapshots{Dir: dir.Snapshots()}).names()
	for _, name := range names {
		var m raft.SnapshotMeta
		data, err := os.ReadFile(filepath.Join(dir.Snapshots(), name, "meta.json"))
		if err == nil && json.Unmarshal(data, &m) == nil && m.Index > newest.Index {
			newest = m
		}
	}
	members := newest.Configuration
	for l := range walfiles.IntactEntries(dir.Raft(), newest.Index) {
		if l.Type == raft.LogConfiguration {
			_ = walfiles.Guard("log entry", func() error { members = raft.DecodeConfiguration(l.Data); return nil })
		}
	}
	return members.Servers
}

// restoreNewest restores the first intact snapshot in list, as startup does, and returns its
// metadata. If there is none, the state is empty and the index is 0.
func restoreNewest(
	list []*raft.SnapshotMeta, open func(id string) (*raft.SnapshotMeta, io.ReadCloser, error),
) (machine *fsm.FSM, end raft.SnapshotMeta, err error) {
	machine = fsm.New(fsm.Options{})
	for _, s := range list {
		_, in, failed := open(s.ID)
		if failed == nil {
			failed = machine.Restore(in)
			in.Close() // read-only, so an error does not matter
		}
		if failed == nil {
			return machine, *s, nil
		}
		err = errors.Join(err, failed)
	}
	return machine, end, err
}

// NewerCommand returns the error for a command in results that this release does not support, or
// nil if there is none. Other nodes may have applied that command, so this node must stop.
func NewerCommand(results []any) *fsm.NewerError {
	for _, result := range results {
		if r, ok := result.(fsm.Result); ok && r.Err != nil {
			if cause, ok := errors.AsType[*fsm.NewerError](r.Err); ok {
				return cause
			}
		}
	}
	return nil
}
