package fsm

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// Timeline is the history of the keys that match a filter, to be searched by revision or by time. It does not change,
// so any goroutine may use it without a lock.
type Timeline struct {
	// Revision is that of the store.
	Revision uint64
	// Floor is the revision up to which versions may have been evicted, or were not recorded.
	Floor uint64

	filter  fanout.Filter
	entries tree[*Entry]
	trails  tree[trail]
	gaps    gaps
}

// KeyVersion is a [Version] with its key.
type KeyVersion struct {
	Key string
	Version
}

// Turn runs one slice of a long search. It lets the caller share the CPU, and stop the search by returning an error.
type Turn func(work func()) error

// keysPerTurn keeps a [Turn] to a few milliseconds.
const keysPerTurn = 2000

// Timeline returns the current history in constant time. The error wraps [ErrNoHistory] if history is off. Any
// goroutine may call it.
func (f *FSM) Timeline(filter fanout.Filter) (Timeline, error) {
	f.lock() // locks for writing to copy; see Snapshot
	defer f.mu.Unlock()
	s := f.store
	if !s.history.limits.Enabled() {
		return Timeline{}, errHistoryOff
	}
	return Timeline{s.revision, s.history.floorUnder(filter.Prefix()), filter, s.entries.tree.Copy(), s.history.copy().trails, s.gaps}, nil
}

// scan calls visit for each version of the keys that match filter. It skips keys that have no version at or above
// *lowest, which visit may raise.
func (t Timeline) scan(filter fanout.Filter, lowest *uint64, turn Turn, visit func(KeyVersion)) error {
	versionsOf := func(key string, current *Entry) {
		if current.permanent() {
			visit(KeyVersion{key, current.original().asVersion(VersionPut)})
		}
		for _, v := range slices.Backward(t.trails.Get(key).versions) {
			visit(KeyVersion{key, v.entry.asVersion(v.kind)})
		}
	}
	// The revision of a trail may lag while its key has a permanent value, so such keys are found by their entries.
	err := walk(&t.entries, filter, lowest, turn, func(key string, e *Entry) {
		if e.permanent() {
			versionsOf(key, e)
		}
	})
	if err != nil {
		return err
	}
	return walk(&t.trails, filter, lowest, turn, func(key string, _ trail) {
		if !t.entries.Get(key).permanent() {
			versionsOf(key, nil)
		}
	})
}

// walk calls visit in turns for the items that match filter and are not below *lowest.
func walk[V any](items *tree[V], filter fanout.Filter, lowest *uint64, turn Turn, visit func(string, V)) error {
	for start, more := "", true; more; {
		err := turn(func() {
			more = false
			left := keysPerTurn
			for key, value := range items.All(filter.Prefix(), start, *lowest) {
				if left--; left < 0 {
					start, more = key, true
					return
				}
				if filter.Match(key) {
					visit(key, value)
				}
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Page selects a part of a [Timeline].
type Page struct {
	Before    uint64 // list only lower revisions; 0 starts with the newest
	Revisions int    // list at most this many
	MaxBytes  int    // list fewer revisions if their versions are larger than this, but at least one
	Size      func(KeyVersion) int
}

// Recent returns the newest versions of the matching keys: a slice for each revision, newest first, each in key order.
// more reports whether there are older ones.
func (t Timeline) Recent(p Page, turn Turn) (revisions [][]KeyVersion, more bool, err error) {
	var lowest uint64 // all revisions below it have been dropped from the result
	size, before := 0, cmp.Or(p.Before, math.MaxUint64)
	err = t.scan(t.filter, &lowest, turn, func(v KeyVersion) {
		if v.Revision < lowest || v.Revision >= before {
			return
		}
		i, found := slices.BinarySearchFunc(revisions, v.Revision, func(r []KeyVersion, revision uint64) int {
			return cmp.Compare(revision, r[0].Revision)
		})
		if !found {
			revisions = slices.Insert(revisions, i, nil)
		}
		revisions[i], size = append(revisions[i], v), size+p.Size(v)
		for last := len(revisions) - 1; last > 0 && (last >= p.Revisions || size > p.MaxBytes); last-- {
			for _, dropped := range revisions[last] {
				size -= p.Size(dropped)
			}
			lowest, revisions = revisions[last][0].Revision+1, revisions[:last]
		}
	})
	if err != nil {
		return nil, false, err
	}
	for _, r := range revisions {
		slices.SortFunc(r, func(a, b KeyVersion) int { return cmp.Compare(a.Key, b.Key) })
	}
	return revisions, lowest > 0, nil
}

// RevisionAt returns a revision at which the matching keys had the state that they had at a time. The error wraps
// [ErrNoHistory] if the history starts later, or if a restore has discarded that time.
func (t Timeline) RevisionAt(at time.Time, turn Turn) (uint64, error) {
	var lowest, last uint64        // last is the newest change up to that time
	next := uint64(math.MaxUint64) // the oldest change after it
	err := t.scan(t.filter, &lowest, turn, func(v KeyVersion) {
		if v.Time.After(at) {
			next = min(next, v.Revision)
		} else {
			last = max(last, v.Revision)
		}
	})
	if err == nil && (last == 0 || last < t.Floor) {
		// The floor has no timestamp, but any key that was written between it and that time proves that it is earlier.
		lowest = t.Floor
		everyKey, _ := fanout.PatternFilter(">")
		err = t.scan(everyKey, &lowest, turn, func(v KeyVersion) {
			if v.Revision >= lowest && !v.Time.After(at) {
				last, lowest = max(t.Floor, 1), math.MaxUint64
			}
		})
	}
	if err != nil {
		return 0, err
	}
	when := at.UTC().Format(time.RFC3339)
	if last == 0 {
		return 0, fmt.Errorf("%w: it does not reach back to %s; choose a later time, or a revision", ErrNoHistory, when)
	}
	for _, g := range t.gaps {
		switch {
		case last >= g.restored || next <= g.backup:
		case g.time.IsZero() || at.Before(g.time):
			return 0, fmt.Errorf("%w: the state at %s is not known, because a backup of revision %d was restored afterwards; choose a revision",
				ErrNoHistory, when, g.backup)
		default:
			last = g.restored
		}
	}
	return last, nil
}
