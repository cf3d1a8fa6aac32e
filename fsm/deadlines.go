package fsm

import (
	"cmp"
	"time"

	"github.com/tidwall/btree"
)

// deadline is the time at which a key expires, by the cluster's clock.
type deadline struct {
	at  time.Duration
	key string
}

func (d deadline) before(other deadline) bool {
	return cmp.Or(cmp.Compare(d.at, other.at), cmp.Compare(d.key, other.key)) < 0
}

// deadlines orders the keys that have a TTL by deadline. It holds only existing keys, each with its
// current deadline, so an outdated deadline can never remove a key. To find a key here, take the
// deadline from its entry.
//
// It is an interface to save compile time: Go recompiles a generic type's methods in every package
// that can reach the type through struct fields, such as those of [FSM].
type deadlines interface {
	// move changes the deadline of a key. 0 means that it has none.
	move(key string, from, to time.Duration)
	// first returns the next deadline, or 0 if there is none.
	first() time.Duration
	// lastDue returns the latest deadline that is not after now, or 0 if there is none.
	lastDue(now time.Duration) time.Duration
	// due returns up to max keys whose deadlines are not after now, the earliest first.
	due(now time.Duration, max int) (keys []string)
}

type deadlineTree struct {
	tree *btree.BTreeG[deadline]
}

func newDeadlines() deadlines {
	return deadlineTree{btree.NewBTreeGOptions(deadline.before, btree.Options{NoLocks: true})}
}

func (d deadlineTree) move(key string, from, to time.Duration) {
	if from != 0 {
		d.tree.Delete(deadline{from, key})
	}
	if to != 0 {
		d.tree.Set(deadline{to, key})
	}
}

func (d deadlineTree) first() time.Duration {
	next, _ := d.tree.Min()
	return next.at
}

func (d deadlineTree) lastDue(now time.Duration) (at time.Duration) {
	d.tree.Descend(deadline{at: now + 1}, func(last deadline) bool { // no key is empty, so this pivot is not in the tree
		at = last.at
		return false
	})
	return at
}

func (d deadlineTree) due(now time.Duration, max int) (keys []string) {
	d.tree.Scan(func(next deadline) bool {
		if next.at > now || len(keys) == max {
			return false
		}
		keys = append(keys, next.key)
		return true
	})
	return keys
}
