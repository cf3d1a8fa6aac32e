package fsm

import (
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
)

// announcer turns the changes of a wrapped state machine into events. Only Raft's apply goroutine
// uses it.
//
// Revisions in a ring must grow. The indexes of the entries that Raft applies do so too, except
// after an old snapshot was restored. Usually a snapshot is above the last entry and below the next
// one: a newer one is installed by the leader, or a backup that an operator restores gets a new
// index. But Raft also installs a snapshot that it was sent twice or late. Then it applies entries
// again whose revisions the ring has had. The announcer reports these like [rollback] does.
type announcer struct {
	changes func(*raft.Log, any) []Change
	ring    *fanout.Ring
	known   revisions
	copy    Copy // WrapOptions.Copy; may be nil
	losses  lossLog

	last       uint64 // highest known index; the ring has no higher revision
	staged     bool   // events were pushed but not flushed
	replaced   bool   // a snapshot was restored and its index is still unknown
	unreported error  // why changes could not be reported; watchers must still receive a Lagged event for them
	back       rollback
}

func newAnnouncer(changes func(*raft.Log, any) []Change, o WrapOptions, keep int) *announcer {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return &announcer{
		changes: changes,
		ring:    o.Ring,
		known:   revisions{keep: keep},
		copy:    o.Copy,
		losses:  lossLog{logger: o.Logger},
	}
}

// batch reports the changes of entries that inner has applied with these results.
func (a *announcer) batch(logs []*raft.Log, results []any) {
	if len(logs) > 0 && logs[0].Index <= a.last {
		a.announceRollback(logs, results)
		return
	}
	a.back = rollback{}
	for i, l := range logs {
		a.entry(l, results[i])
	}
	a.flush()
	a.ring.Quiet(a.last)
}

// announceRollback reports entries whose revisions the ring has had before.
func (a *announcer) announceRollback(logs []*raft.Log, results []any) {
	changed, unknown := a.unreported != nil, a.unreported != nil
	if unknown {
		a.losses.add(logs[0].Index, a.unreported)
	}
	a.unreported, a.replaced = nil, false // the last Reset covers both
	for i, l := range logs {
		changes, err := a.changesOf(l, results[i])
		if err != nil {
			a.losses.add(l.Index, err)
			unknown = true
		}
		changed = changed || unknown || len(changes) > 0
	}
	if unknown {
		a.forgetRevisions(logs[len(logs)-1].Index)
	}
	if !changed {
		a.last = max(a.last, logs[len(logs)-1].Index)
		return
	}
	a.known.forget()
	a.back.at = a.last
	a.last = a.back.nextReset(logs, a.losses.logger)
	a.ring.Reset(a.last)
}

// entry pushes the events of an entry that inner has applied.
func (a *announcer) entry(l *raft.Log, result any) {
	before := a.last
	a.last = l.Index
	switch {
	case a.unreported != nil:
		a.pushLagged(before+1, l, a.unreported)
		a.unreported, a.replaced = nil, false
		return
	case a.replaced:
		a.replaced = false
		at := l.Index - 1
		if a.copy != nil {
			at = min(at, a.copy.Restored(at))
		}
		if at > before {
			a.ring.Push(&fanout.Event{Op: fanout.Reset, PrevRevision: before, Revision: at})
			a.staged = true
		}
	}
	changes, err := a.changesOf(l, result)
	if err != nil {
		a.pushLagged(l.Index, l, err)
		return
	}
	a.push(l, changes)
}

// changesOf returns the changes of an entry, or an error if they are unknown or invalid.
func (a *announcer) changesOf(l *raft.Log, result any) ([]Change, error) {
	if l.Type != raft.LogCommand {
		return nil, nil
	}
	changes, err := a.callChanges(l, result)
	if err != nil {
		return nil, err
	}
	return changes, check(changes)
}

// callChanges calls the owner's function and turns its panic into an error, so that Raft goes on.
func (a *announcer) callChanges(l *raft.Log, result any) (changes []Change, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the function that returns the changes panicked: %v", p)
			if a.losses.due() {
				err = fmt.Errorf("%w\n%s", err, debug.Stack())
			}
		}
	}()
	return a.changes(l, result), nil
}

// check returns an error if the changes cannot be events.
func check(changes []Change) error {
	for i := range changes {
		c := &changes[i]
		if c.Op < fanout.Put || c.Op > fanout.Expire {
			return fmt.Errorf("the change of key %q has operation %v; use Put, Delete or Expire", c.Key, c.Op)
		}
		if err := fanout.CheckKey(c.Key); err != nil {
			return err
		}
	}
	return checkOnce(changes)
}

// checkOnce returns an error if a key occurs twice.
func checkOnce(changes []Change) error {
	if len(changes) < 2 {
		return nil
	}
	seen := make(map[string]struct{}, len(changes))
	for i := range changes {
		seen[changes[i].Key] = struct{}{}
	}
	if n := len(changes) - len(seen); n > 0 {
		return fmt.Errorf("%d of the %d changes in one entry repeat an earlier key; return one change per key", n, len(changes))
	}
	return nil
}

func (a *announcer) push(l *raft.Log, changes []Change) {
	at := stamp(l.AppendedAt)
	for i := range changes {
		c := &changes[i]
		e := &fanout.Event{
			Op: c.Op, Key: c.Key, Value: c.Value, PrevValue: c.PrevValue, Time: at,
			Revision: l.Index, PrevRevision: c.PrevRevision,
		}
		if a.copy == nil {
			e.PrevRevision = a.known.replace(c.Key, l.Index)
		}
		if c.Op != fanout.Put {
			e.Value = nil
		}
		if len(changes) > 1 {
			e.Batch, e.BatchSize = uint32(i), uint32(len(changes))
		}
		a.ring.Push(e)
		a.staged = true
	}
}

// pushLagged reports that any key may have changed between from and the index of l. The remembered
// revisions of all keys become invalid.
func (a *announcer) pushLagged(from uint64, l *raft.Log, why error) {
	a.forgetRevisions(l.Index)
	a.ring.Push(&fanout.Event{Op: fanout.Lagged, PrevRevision: from, Revision: l.Index, Time: stamp(l.AppendedAt)})
	a.staged = true
	a.losses.add(l.Index, why)
}

// forgetRevisions drops the remembered revisions, because there were changes that are not known. It
// returns the revision at which watchers are notified.
func (a *announcer) forgetRevisions(revision uint64) uint64 {
	a.known.forget()
	if a.copy == nil {
		return revision
	}
	return max(revision, a.copy.Reread(revision))
}

// flush publishes the pushed events.
func (a *announcer) flush() {
	if a.staged {
		a.staged = false
		a.ring.Flush()
	}
}

// restored reports that inner has restored a snapshot, or has failed to.
func (a *announcer) restored(err error) {
	if err != nil {
		// The next entry reports this. A Reset now would use up a revision that the next snapshot
		// may need.
		a.unreported = fmt.Errorf("a snapshot could not be restored: %w", err)
		return
	}
	a.unreported = nil
	a.back = rollback{}
	a.replaced = true
	a.last = a.forgetRevisions(a.last + 1)
	a.ring.Reset(a.last)
}
