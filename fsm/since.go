package fsm

import (
	"fmt"
	"iter"
	"math"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/keytree"
	"github.com/watchcast/watchcast/internal/kverr"
)

// ErrGone means that the changes since a revision are no longer known. The error is a [*GoneError].
var ErrGone = kverr.New("fsm: changes are not known", kverr.ErrGone)

// GoneError is the [ErrGone] of a revision. List the keys instead, and use the revision of the list
// from then on.
type GoneError struct {
	// Since is the requested revision.
	Since uint64
	// Oldest and Revision bound the revisions for which changes are known. Revision is the current one.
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

// Clone returns the remaining changes with values that the caller owns. Each is copied as it is read.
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
//   - After a restore from a backup ([Backup.MoveTo]), earlier changes are unknown, because the restore
//     may have reverted keys.
//   - A revision above the current one belongs to another state, or to a replica that is ahead.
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

// copySince runs a long search on a copy of the state. It checks the revision again, because a restore may
// have replaced the state while the lock was released.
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

// shortSearch is the number of steps that a search may take under the store's lock, about 0.1 ms. A longer
// search runs on a copy. Short ones avoid that, because a copy slows down the puts that follow it.
const shortSearch = 2000

const endless = math.MaxInt // steps of a search without a limit

// search finds the changes above a revision whose keys match a filter. The trees must not change while it
// runs.
type search struct {
	entries tree[*Entry]
	deleted tree[*tombstone]
	since   uint64
	steps   int             // steps that are left
	rest    []fanout.Filter // patterns that are not searched yet
	found   map[string]bool // keys that were found, if several patterns may match the same key; otherwise nil

	// The pattern that is being searched.
	filter fanout.Filter
	puts   *keytree.Cursor[*Entry]
	gone   *keytree.Cursor[*tombstone]
}

func newSearch(entries tree[*Entry], deleted tree[*tombstone], filter fanout.Filter, since uint64, steps int) *search {
	s := &search{entries: entries, deleted: deleted, since: since, steps: steps, rest: filter.Each()}
	if len(s.rest) > 1 {
		s.found = make(map[string]bool)
	}
	return s
}

// short returns all changes, or false if the search ran out of steps.
func (s *search) short() (changes []KeyChange, complete bool) {
	for c, ok := s.next(); ok; c, ok = s.next() {
		changes = append(changes, c)
	}
	return changes, s.steps > 0
}

// next returns the next change, or false after the last one.
func (s *search) next() (c KeyChange, ok bool) {
	for s.steps > 0 {
		switch {
		case s.puts != nil:
			if e, ok := s.puts.Next(&s.steps); !ok {
				s.puts = nil
			} else if s.isNew(e.Key) {
				return KeyChange{fanout.Put, *e}, true
			}
		case s.gone != nil:
			if t, ok := s.gone.Next(&s.steps); !ok {
				s.gone = nil
			} else if s.isNew(t.key) {
				return t.change(), true
			}
		case len(s.rest) > 0:
			s.filter, s.rest = s.rest[0], s.rest[1:]
			if key, one := s.filter.Key(); !one {
				s.puts = s.entries.From(s.filter.Prefix(), "", s.since+1)
				s.gone = s.deleted.From(s.filter.Prefix(), "", s.since+1)
			} else if c, changed := s.lookUp(key); changed { // no other pattern matches it; see Filter.Each
				return c, true
			}
		default:
			return c, false
		}
	}
	return c, false
}

// lookUp returns the change of a single key.
func (s *search) lookUp(key string) (c KeyChange, changed bool) {
	s.steps -= 10 // about as long as ten steps of a cursor
	if e := s.entries.Get(key); e != nil {
		return KeyChange{fanout.Put, *e}, e.Revision > s.since
	}
	if t := s.deleted.Get(key); t != nil {
		return t.change(), t.revision > s.since
	}
	return c, false
}

// isNew reports whether the current pattern is the first to match key.
func (s *search) isNew(key string) bool {
	if !s.filter.Match(key) || s.found[key] {
		return false
	}
	if s.found != nil {
		s.found[key] = true
	}
	return true
}

func (t *tombstone) change() KeyChange {
	return KeyChange{t.op, Entry{Key: t.key, Revision: t.revision, Time: t.time}}
}
