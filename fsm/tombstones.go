package fsm

import (
	"iter"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// keptTombstones is the number of later deletes after which a tombstone is dropped. All replicas
// must agree on it, so it is not an option, and changing it changes the snapshot format.
const keptTombstones = 65_536

// tombstone holds the revision at which a key was deleted. It is immutable.
type tombstone struct {
	key      string
	revision uint64
	sequence uint64 // sequence number of the delete

	// Snapshots omit these fields: after a restore, op is [fanout.Delete] and time is zero.
	op   fanout.Op
	time time.Time
}

// tombstoneRing holds the tombstones of the most recent deletes, indexed by sequence number. A
// tombstone is dropped exactly len(slots) deletes later, so the contents depend only on the log.
// Recreating a key empties its slot, because the new entry takes over the revision.
type tombstoneRing struct {
	slots   []*tombstone
	deletes uint64 // number of deletes so far, which is the next sequence number
}

func (r *tombstoneRing) slot(sequence uint64) **tombstone {
	return &r.slots[sequence%uint64(len(r.slots))]
}

// oldest returns the lowest sequence number that may still have a tombstone.
func (r *tombstoneRing) oldest() uint64 {
	return r.deletes - min(r.deletes, uint64(len(r.slots)))
}

// all yields the tombstones in the order of their deletes.
func (r *tombstoneRing) all() iter.Seq[*tombstone] {
	return func(yield func(*tombstone) bool) {
		for s := r.oldest(); s < r.deletes; s++ {
			if t := *r.slot(s); t != nil && !yield(t) {
				return
			}
		}
	}
}

// clone copies the slots that were ever used: only pointers, at most keptTombstones.
func (r *tombstoneRing) clone() tombstoneRing {
	used := min(r.deletes, uint64(len(r.slots)))
	return tombstoneRing{slots: slices.Clone(r.slots[:used]), deletes: r.deletes}
}

// tombstones is a tombstoneRing with an index by key.
type tombstones struct {
	tombstoneRing
	byKey tree[*tombstone]
}

func newTombstones(keep int) tombstones {
	return tombstones{tombstoneRing: tombstoneRing{slots: make([]*tombstone, keep)}}
}

// add records a delete under the next sequence number. It returns the tombstone that it displaces,
// or nil.
func (t *tombstones) add(ts tombstone) (dropped *tombstone) {
	if dropped = *t.slot(t.deletes); dropped != nil {
		t.byKey.Delete(dropped.key)
	}
	ts.sequence = t.deletes
	t.put(&ts)
	t.deletes++
	return dropped
}

// put stores a tombstone in its slot, which must be free.
func (t *tombstones) put(ts *tombstone) {
	*t.slot(ts.sequence) = ts
	t.byKey.Set(ts.key, ts.revision, ts)
}

// take removes the tombstone of key and returns its revision, or 0 if there is none.
func (t *tombstones) take(key string) uint64 {
	ts := t.byKey.Get(key)
	if ts == nil {
		return 0
	}
	*t.slot(ts.sequence) = nil
	t.byKey.Delete(key)
	return ts.revision
}
