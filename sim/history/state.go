package history

import (
	"iter"
	"maps"

	"github.com/watchcast/watchcast/fanout"
)

// States checks a consumer that must show only states of the store, in their order.
type States struct {
	guarantee Guarantee
	stream    *Stream
	revision  uint64
	want      map[string]*Change
}

// States returns a check that reports its failures under the given guarantee.
func (l *Log) States(pattern string, g Guarantee) *States {
	return &States{guarantee: g, stream: l.Stream(pattern, 0), want: make(map[string]*Change)}
}

// Show checks that the entries are exactly the matching keys at a revision.
func (s *States) Show(revision uint64, entries iter.Seq[*fanout.Event]) error {
	if revision < s.revision {
		return s.guarantee.Errorf("went back from revision %d to %d", s.revision, revision)
	}
	s.revision = revision
	if revision < s.stream.log.floor {
		return nil
	}
	if s.stream.revision < s.stream.log.floor { // it may have missed deletes that the log has forgotten
		s.stream.Restart(0)
		clear(s.want)
	}
	s.stream.skip(func(c *Change) bool {
		switch {
		case c.Revision > revision:
			return false
		case c.Op == fanout.Put:
			s.want[c.Key] = c
		default:
			delete(s.want, c.Key)
		}
		return true
	})
	shown := 0
	for e := range entries {
		if want := s.want[e.Key]; want == nil || !want.equals(e) {
			return s.guarantee.Errorf("the state at revision %d contains %s; want %v", revision, describe(e), want)
		}
		shown++
	}
	if shown == len(s.want) {
		return nil
	}
	lacking := maps.Clone(s.want)
	for e := range entries {
		delete(lacking, e.Key)
	}
	return s.guarantee.Errorf("the state at revision %d lacks %v", revision, lacking)
}

// Copy follows a consumer that keeps each key's latest value, and may skip the earlier ones.
type Copy struct {
	stream *Stream
	entry  func(key string) *fanout.Event
}

// Copy returns a check for a consumer whose value of a key, or nil, is returned by entry.
func (l *Log) Copy(pattern string, entry func(key string) *fanout.Event) Copy {
	return Copy{l.Stream(pattern, 0), entry}
}

// Missing returns the oldest change that the copy does not reflect, or nil.
func (c Copy) Missing() *Change {
	return c.stream.skip(func(change *Change) bool {
		if e := c.entry(change.Key); e != nil {
			return e.Revision >= change.Revision
		}
		return c.stream.log.deletedSince(change.Key, change.Revision)
	})
}

// Receive checks a change that the consumer is about to apply. The revision of a repaired delete
// can be that of the repair.
func (c Copy) Receive(e *fanout.Event) error {
	log, old := c.stream.log, c.entry(e.Key)
	undone := func(d *Change) bool { return d.Revision > e.Revision && !c.stream.precedes(d.Event) }
	switch {
	case old != nil && e.Revision <= old.Revision:
		return Ordered.Errorf("got %s after revision %d of that key", describe(e), old.Revision)
	case e.Op == fanout.Put && !log.Stored(e), e.Op != fanout.Put && old != nil && !log.deletedSince(e.Key, old.Revision):
		return Complete.Errorf("got %s, which no node has applied", describe(e))
	case e.Op == fanout.Put && log.Latest(e.Key) != nil && undone(log.Latest(e.Key)):
		c.stream.Restart(e.Revision) // Missing has taken the key's absence for its delete, which is now due again
	}
	return nil
}
