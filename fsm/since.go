package fsm

import (
	"fmt"
	"iter"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kverr"
)

// ErrGone means that the changes since a revision are no longer known. The error is a [*GoneError].
var ErrGone = kverr.New("fsm: changes are not known", kverr.ErrGone)

// GoneError is the [ErrGone] of a revision. List the keys instead, and use the revision of the list
// from then on.
type GoneError struct {
	// Since is the requested revision.
	Since uint64
	// Oldest is the lowest revision for which changes are known. Revision is that of the state,
	// which is the highest.
	Oldest, Revision uint64
}

func (e *GoneError) Error() string {
	why := "too old"
	if e.Since > e.Revision {
		why = fmt.Sprintf("ahead of the current revision, %d", e.Revision)
	}
	return fmt.Sprintf("%v: revision %d is %s; the oldest revision available is %d; list the keys instead", ErrGone, e.Since, why, e.Oldest)
}

// Unwrap returns [ErrGone].
func (e *GoneError) Unwrap() error { return ErrGone }

// Changes holds the newest change of each key that has changed since a revision.
type Changes struct {
	// Revision is the revision of the state. Changes includes everything up to it, and nothing
	// later.
	Revision uint64

	next func() (KeyChange, bool)
}

// KeyChange is the newest change of a key.
type KeyChange struct {
	// Op is [fanout.Put], [fanout.Delete] or [fanout.Expire]. For some expired keys the state no
	// longer knows the reason; then Op is Delete.
	Op fanout.Op
	// Entry is the new entry after a Put. After a Delete or Expire only Key, Revision and, if
	// known, Time are set.
	Entry
}

// Clone returns the changes with values that are copies, made one by one as they are read. It
// continues where c has stopped.
func (c Changes) Clone() Changes {
	next := c.next
	if next != nil {
		c.next = func() (KeyChange, bool) {
			k, ok := next()
			k.Entry = k.Entry.Clone()
			return k, ok
		}
	}
	return c
}

// All returns an iterator over the changed keys. Each occurs once, in no particular order. A second
// loop continues where the first one stopped. One goroutine at a time may use it.
func (c Changes) All() iter.Seq[KeyChange] {
	return func(yield func(KeyChange) bool) {
		if c.next == nil {
			return // the zero Changes
		}
		for k, ok := c.next(); ok && yield(k); k, ok = c.next() {
		}
	}
}

// Since returns the keys that filter matches and that have changed above revision. The error is a
// [*GoneError] if the changes are not known:
//
//   - A delete is forgotten after 65,536 later deletes.
//   - After a restored backup ([Backup.MoveTo]) nothing is known of the time before, because the
//     restore may have reverted keys.
//   - A revision above that of the state belongs to another state, or to a replica that is ahead.
//
// The cost depends on the number of changes with the filter's prefix, not on what else exists or has
// changed. For a filter of several patterns this holds for each of them.
//
// Any goroutine may call Since. It waits only for the batch that is being applied.
func (f *FSM) Since(filter fanout.Filter, revision uint64) (Changes, error) {
	f.mu.RLock()
	s := f.read()
	err := s.checkSince(revision)
	if err != nil {
		f.mu.RUnlock()
		return Changes{}, err
	}
	at := s.revision
	changes, complete := newSearch(s.entries.tree, s.tombstones.byKey, filter, revision, shortSearch).short()
	f.mu.RUnlock()
	if complete {
		return Changes{at, iterate(changes)}, nil
	}
	return f.copySince(filter, revision)
}

// copySince is Since for a search that takes long, and works with a copy. The state may have been replaced since the first
// check.
func (f *FSM) copySince(filter fanout.Filter, revision uint64) (Changes, error) {
	f.lock() // locks for writing to copy; see Snapshot
	defer f.mu.Unlock()
	s := f.store
	if err := s.checkSince(revision); err != nil {
		return Changes{}, err
	}
	long := newSearch(s.entries.tree.Copy(), s.tombstones.byKey.Copy(), filter, revision, endless)
	return Changes{s.revision, long.next}, nil
}

// checkSince returns an error if the changes since revision are not known.
func (s *store) checkSince(revision uint64) error {
	if revision < s.floor || revision > s.revision {
		return &GoneError{Since: revision, Oldest: s.floor, Revision: s.revision}
	}
	return nil
}

// iterate returns a function that returns the elements of all one by one.
func iterate[T any](all []T) func() (T, bool) {
	return func() (next T, ok bool) {
		if len(all) == 0 {
			return next, false
		}
		next, all = all[0], all[1:]
		return next, true
	}
}
