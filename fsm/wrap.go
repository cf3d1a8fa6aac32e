package fsm

import (
	"fmt"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
)

// Change is a change of one key by a log entry of a wrapped state machine.
type Change struct {
	// Op is [fanout.Put], [fanout.Delete] or [fanout.Expire].
	Op fanout.Op
	// Key has 1 to [fanout.MaxKeyBytes] bytes.
	Key string
	// Value is the new value, empty for a Delete and an Expire. Watchers receive the slice itself,
	// so do not modify it afterwards.
	Value []byte
	// PrevValue is the previous value, if the machine knows it. Do not modify it afterwards.
	PrevValue []byte
	// PrevRevision is the revision of the key's previous change, or 0 if none is known. It is used
	// only with WrapOptions.Copy. Otherwise Wrap remembers revisions itself.
	PrevRevision uint64
}

// WrapOptions configures [Wrap].
type WrapOptions struct {
	// Ring receives the events. It must be new and have no other producer: [Wrap] rejects a ring that was
	// given to another Wrap, to [New] or to [fanout.NewFront].
	Ring *fanout.Ring
	// Logger receives at most one line per minute about changes that could not be reported, and a line when
	// an old snapshot is restored. nil means no log.
	Logger *slog.Logger
	// Copy is a copy of the state that the caller keeps, if any.
	Copy Copy
}

// Copy is a copy of the state of a wrapped machine that has the revision of each key, like the one
// in package raftwatch. The function that reports changes keeps it up to date. Raft's apply
// goroutine calls the methods.
type Copy interface {
	// Reread reads the whole state again. It is called after a snapshot was restored, and instead
	// of an entry whose changes are unknown. Watchers then receive a [fanout.Reset] or
	// [fanout.Lagged] event at revision. After a restore it comes at the returned revision, if that
	// is higher.
	Reread(revision uint64) uint64
	// Restored returns the revision of the last restored snapshot. The next log entry shows that
	// this revision is at most the argument. Return the argument if nothing more is known.
	Restored(below uint64) uint64
}

// Wrap adds watches to an existing state machine. Pass the returned machine to [raft.NewRaft] in place of
// inner. The changes of inner become events in o.Ring. Watchers come from a [fanout.Registry] with a
// [fanout.Dispatcher], as for any ring. The error wraps [fanout.ErrBadOption].
//
// # What Raft sees
//
// Raft sees the machine inner. It gets inner's results, unchanged and in order, and inner's snapshots. The
// returned machine is a [raft.BatchingFSM] or a [raft.ConfigurationStore] if and only if inner is one,
// because Raft sends entries to these in a different way. Therefore events are flushed after each entry if
// inner does not support batches, and after each batch if it does. A panic of inner reaches Raft.
//
// # The function changes
//
// Wrap calls changes in Raft's apply goroutine for each entry of type LogCommand, with the entry and inner's
// result. It returns what the entry has changed, and nothing for an entry that was rejected. It must not
// block. If inner supports batches, the whole batch has been applied by then, so what an entry has replaced
// must be taken from the result and not from the state. Several changes of an entry are an atomic batch:
// watchers receive them together, and a key may occur only once. The returned slice may be reused.
//
// If changes panics, or returns an invalid key or Op, or a key twice, Raft still gets its result, and
// watchers receive [fanout.Lagged] in place of the events.
//
// # Revisions of events
//
// The Revision of an event is the index of its log entry. Watchers receive an event after inner has made the
// change.
//
// A PrevRevision other than 0 is exact: it is the revision of the key's previous change. But 0 means only
// that no previous change is known. Wrap remembers the revisions of at least the last 32,768 keys that
// changed, since it was called or since its last Reset or loss. They are not in snapshots, so replicas may
// differ. A watcher that has seen a key may conclude from a PrevRevision above its last revision that it
// missed a change, but not from 0.
//
// In this process watchers do not need PrevRevision to detect losses, because Lagged events report them.
// Subscribers of package nats have nothing else, so do not publish this ring to NATS; use package raftwatch,
// which remembers all keys.
//
// # Snapshots
//
// After inner has restored a snapshot, watchers receive [fanout.Reset]. Raft does not tell a state machine
// the index of the snapshot, so the Reset has the lowest revision above all earlier ones. When the next entry
// shows the index, a second Reset follows just below that entry, unless there is no revision in between. It
// lets [fanout.FromRevision] know that changes before it are missing. Only watchers that began above the
// first Reset receive the second one. If Restore fails, the state of inner is unknown, and watchers receive
// Lagged with the next entry.
//
// [fanout.FromRevision] relies on this Reset. If a machine keeps its state itself and Raft restores nothing
// at the start (NoSnapshotRestoreOnStart), do not start watches at a revision from before the start, because
// they would miss the changes in the snapshot.
//
// Raft may also restore an old snapshot that it was sent late or twice. Entries are then replayed with
// revisions that watchers have passed and would ignore. Until the log has caught up, each entry that changes
// something is reported as a Reset with the next higher revision; if inner supports batches, each batch. This
// is logged once, so watchers learn of every change, but they receive no values, and these revisions are
// above the indexes in the log.
//
// The log catches up by entries that change nothing and by batches, because each other entry also takes the
// Resets one revision further. A restart ends this too.
//
// # After a restart
//
// After a restart Raft replays the entries after the last snapshot. Watchers that exist by then receive their
// events again, unless DispatcherOptions.After excludes them. Set After to a revision up to which this node
// has announced all changes in its last run: the lower one of [fanout.Dispatcher.Revision] and
// [raft.Raft.AppliedIndex]. Store it when Raft has shut down, together with the log, and delete it with the
// log. If After is above the log's last index, watchers miss changes, so do not use the last index of the
// log: its last entries may be uncommitted, and others may take their place.
//
// Without a stored revision, leave After at 0, or start watches when Raft has applied the entries that the
// log had at the start, as raftwatch.Machine.AwaitReplay does: a watcher receives only what comes after its
// start.
func Wrap(inner raft.FSM, changes func(entry *raft.Log, result any) []Change, o WrapOptions) (raft.FSM, error) {
	switch {
	case inner == nil || changes == nil || o.Ring == nil:
		return nil, fmt.Errorf("%w: Wrap needs a state machine, a function that returns its changes, and WrapOptions.Ring", fanout.ErrBadOption)
	case o.Ring.Revision() > 0:
		return nil, fmt.Errorf("%w: WrapOptions.Ring already has events, whose entries Raft may apply again; pass a new ring to Wrap", fanout.ErrBadOption)
	case !o.Ring.Replicated():
		return nil, fmt.Errorf("%w: WrapOptions.Ring already has a producer; use a separate ring for each state machine", fanout.ErrBadOption)
	}
	return wrap(inner, newAnnouncer(changes, o, keptRevisions)), nil
}
