// Package keytracker remembers which keys a watch has delivered, so that the watch can turn a reply
// into the difference to the store.
package keytracker

import (
	"hash/crc32"
	"hash/maphash"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Tracker records the existing keys of a watch: the revision of each, but not the value. It takes
// no locks and never blocks. For a new change, the Apply methods of replies also return the revision
// that was known of its key before, or 0.
type Tracker struct {
	keys  keyTable
	lists uint32       // number of lists that were begun
	seed  maphash.Seed // for keyState.sum
}

// keyState describes the last put of a key.
type keyState struct {
	revision uint64
	sum      uint64 // see sumOf
	list     uint32 // number of the last list that contained the key
	alive    bool   // false only in the zero state
}

// Layout of keyState.sum, from the highest bit: a hash of the value, a hash of the revision and the
// time, and sumHasTime.
const (
	sumValueShift = 24
	sumHasTime    = 1
)

// sumOf returns a hash of a put. Revisions alone do not show whether a key has changed, because the
// backup of another cluster may have been restored, in which the same revisions belong to other
// changes. The time counts because a report's digest depends on it.
func (t *Tracker) sumOf(value []byte, revision uint64, at time.Time) uint64 {
	sum := (revision<<30 + uint64(at.Nanosecond())) * 0x9e3779b97f4a7c15 >> (64 - sumValueShift) &^ sumHasTime
	if !at.IsZero() {
		sum |= sumHasTime
	}
	if len(value) >= 4<<10 { // a CRC is several times as fast for large values
		return sum | (uint64(len(value))<<32|uint64(crc32.ChecksumIEEE(value)))<<sumValueShift
	}
	return sum | maphash.Bytes(t.seed, value)<<sumValueShift
}

// isSamePut reports whether a listed entry is the put that k describes. Package raftwatch lists a
// key that it has restored from a snapshot without a time, and with only an upper bound for its
// revision, so then the value decides.
func (k keyState) isSamePut(revision, sum uint64) bool {
	if k.sum == sum && (revision <= k.revision || k.revision == 0) { // the sums of two puts of one value can collide
		return true
	}
	estimated := sum&sumHasTime == 0 || k.sum&sumHasTime == 0 && revision <= k.revision
	return estimated && k.revision > 0 && k.sum>>sumValueShift == sum>>sumValueShift
}

// New returns an empty tracker.
func New() *Tracker { return &Tracker{seed: maphash.MakeSeed(), keys: newKeyTable()} }

// ApplyEvents records the changes of a revision, which are known to be new.
func (t *Tracker) ApplyEvents(events []*fanout.Event) {
	for _, e := range events {
		if e.Op == fanout.Put && len(events) >= segmentKeys {
			t.keys.setInBulk(e.Key, keyState{revision: e.Revision, sum: t.sumOf(e.Value, e.Revision, e.Time), alive: true})
		} else {
			t.record(e.Op, e.Key, e.Value, e.Revision, e.Time)
		}
	}
}

func (t *Tracker) record(op fanout.Op, key string, value []byte, revision uint64, at time.Time) {
	if op == fanout.Put {
		t.keys.set(key, keyState{revision: revision, sum: t.sumOf(value, revision, at), alive: true})
	} else {
		t.keys.remove(key)
	}
}

// ApplyChange processes a change from the reply to a since request, and reports whether it is new.
// An interrupted reply may have brought it already.
func (t *Tracker) ApplyChange(c protocol.Change) (isNew bool, previous uint64) {
	k := t.keys.get(c.Key)
	if c.Revision <= k.revision || c.Op != fanout.Put && !k.alive {
		return false, 0
	}
	t.record(c.Op, c.Key, c.Value, c.Revision, c.Time)
	return true, k.revision
}

// BeginList must be called before the first entry of a list is applied.
func (t *Tracker) BeginList() { t.lists++ }

// ApplyListed processes an entry of a list, or the deletion of a key that the list lacks, and
// reports whether it is new. After a restore, that includes entries with an earlier revision, or
// with the same revision and another value.
func (t *Tracker) ApplyListed(c protocol.Change) (isNew bool, previous uint64) {
	k := t.keys.get(c.Key)
	if c.Op != fanout.Put {
		t.keys.remove(c.Key)
		return k.alive, k.revision
	}
	listed := keyState{revision: c.Revision, sum: t.sumOf(c.Value, c.Revision, c.Time), list: t.lists, alive: true}
	switch {
	case !k.alive:
		t.keys.addListed(c.Key, listed)
	case k.isSamePut(c.Revision, listed.sum):
		k.list, k.revision = t.lists, max(k.revision, c.Revision)
		t.keys.set(c.Key, k)
		return false, 0
	default:
		t.keys.set(c.Key, listed)
	}
	return true, k.revision
}

// MissingFromList returns the keys that are not in the list that has just ended. They were deleted.
func (t *Tracker) MissingFromList() []string {
	return t.keys.where(func(k keyState) bool { return k.list != t.lists })
}

// Has reports whether a key exists.
func (t *Tracker) Has(key string) bool { return t.keys.get(key).alive }

// Len returns how many keys exist. t may be nil.
func (t *Tracker) Len() int {
	if t == nil {
		return 0
	}
	return t.keys.len()
}

// Restart forgets the revisions, because a store with different ones has replaced the known store.
// The keys are kept, so that the next list shows which of them are gone and which are unchanged.
func (t *Tracker) Restart() {
	for _, key := range t.keys.where(func(keyState) bool { return true }) {
		t.keys.set(key, keyState{alive: true, sum: t.keys.get(key).sum})
	}
}
