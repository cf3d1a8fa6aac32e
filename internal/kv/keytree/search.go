package keytree

// Search iterates in key order over the items that match some patterns. After a key that does not
// match, it seeks to the next one that could, so it needs no index. It rejects at most a few keys
// for each literal token of the patterns, and again for each value of a * before that token. The
// tree must not change during the iteration.
type Search[V any] struct {
	cursor   *Cursor[V]
	patterns *Patterns
	misses   int
}

const (
	// PauseAfter is the number of keys that a search rejects between two pauses, in about half a
	// millisecond.
	PauseAfter = 2000
	missSteps  = 20 // rejecting a key takes about as long as this many steps of a cursor
)

// Search returns a search that begins at the key start. It skips items with revisions below
// minRevision.
func (t *Tree[V]) Search(p *Patterns, start string, minRevision uint64) *Search[V] {
	return &Search[V]{cursor: t.From(p.prefix, start, minRevision), patterns: p}
}

// Next returns the next value. It returns false at the end, when the budget in steps is used up,
// and at a pause, which lets the caller share the CPU or give up. [Search.Done] tells whether to
// call it again.
func (s *Search[V]) Next(steps *int) (value V, ok bool) {
	for {
		v, ok := s.cursor.Next(steps)
		if !ok {
			return value, false
		}
		key := s.cursor.Key()
		switch matches, from := s.patterns.root.match(key, 0); {
		case matches:
			return v, true
		case from == "":
			s.cursor.path = nil
		case from != key:
			s.cursor.skipTo(from)
		}
		*steps -= missSteps
		s.misses++
		if s.misses%PauseAfter == 0 {
			return value, false
		}
	}
}

// Done reports whether the search has reached its end.
func (s *Search[V]) Done() bool { return len(s.cursor.path) == 0 }

// Key returns the key of the value that Next last returned.
func (s *Search[V]) Key() string { return s.cursor.Key() }
