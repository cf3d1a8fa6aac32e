package fsm

import (
	"bytes"
	"time"

	"github.com/watchcast/watchcast/internal/keytree"
)

// Entry is a key with its value.
type Entry struct {
	Key string
	// Value is shared with the store in all that an [FSM] returns: do not modify its bytes. With
	// [Entry.Clone], [Listing.Clone] and [Changes.Clone] they belong to the caller, as in all that
	// the reads of package node return.
	Value []byte
	// Revision is the log index of the last change of the key.
	Revision uint64
	// Time is when the leader appended that change to the log, in UTC.
	Time time.Time
	// Expires is the time of the cluster ([FSM.Time]) at which the key expires, or 0 if it does not
	// expire.
	Expires time.Duration

	author authorRef
}

// Clone returns the entry with a copy of its value, which the caller may modify.
func (e Entry) Clone() Entry {
	e.Value = bytes.Clone(e.Value)
	return e
}

type tree[V any] = keytree.Tree[V]

// entries holds the existing keys. The caller must lock it. A copy needs the lock for writing; see
// [keytree.Tree].
type entries struct {
	tree[*Entry]
	bytes int64 // total size of the entries
}

// set adds or replaces an entry and returns the old one, or nil.
func (s *entries) set(e *Entry) (old *Entry) {
	if old = s.tree.Set(e.Key, e.Revision, e); old != nil {
		e.Key = old.Key // so that an equal string is not kept twice
	}
	s.bytes += e.size() - old.size()
	return old
}

// Delete removes an entry and returns it, or nil.
func (s *entries) Delete(key string) *Entry {
	old := s.tree.Delete(key)
	s.bytes -= old.size()
	return old
}

// ordered is a copy of the entries, in the order of their keys. Any goroutine may read it without a
// lock.
type ordered struct{ tree[*Entry] }

func (s *entries) copy() ordered { return ordered{s.tree.Copy()} }

// all yields the entries in the order of their keys.
func (o ordered) all(yield func(*Entry) bool) {
	for _, e := range o.All("", "", 0) {
		if !yield(e) {
			return
		}
	}
}
