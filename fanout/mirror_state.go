package fanout

import (
	"iter"

	"github.com/watchcast/watchcast/internal/keytree"
)

// State is the content of a [Mirror] at one revision. It is immutable and safe for concurrent use.
type State struct {
	revision uint64
	entries  *keytree.Tree[*Event] // nil if there are none; nobody changes it
}

// Get returns a copy of the value of key, or false if there is none.
func (s *State) Get(key string) (value []byte, ok bool) {
	if e := s.Entry(key); e != nil {
		return copied(e.Value), true
	}
	return nil, false
}

// Entry returns the [Put] event of the last change of key, or nil if there is no such key. Do not modify it; see
// [Event].
func (s *State) Entry(key string) *Event {
	if s.entries == nil {
		return nil
	}
	return s.entries.Get(key)
}

// All returns the keys in sorted order, each as the [Put] event of its last change. Do not modify the events;
// see [Event].
func (s *State) All() iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		if s.entries == nil {
			return
		}
		for _, e := range s.entries.All("", "", 0) {
			if !yield(e) {
				return
			}
		}
	}
}

// Len returns the number of keys.
func (s *State) Len() int {
	if s.entries == nil {
		return 0
	}
	return s.entries.Len()
}

// Revision returns the revision up to which the state includes every change.
func (s *State) Revision() uint64 { return s.revision }
