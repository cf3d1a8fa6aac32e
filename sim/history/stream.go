package history

import (
	"math"
	"sort"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// Stream checks a watcher that must receive every matching change once, and in order.
type Stream struct {
	log    *Log
	filter fanout.Filter
	// The watcher has every matching change up to this position in this revision.
	revision uint64
	batch    uint32

	allowsKeyOrder bool
	early          map[*Change]bool // received in key order, ahead of that position
}

// Stream returns a check for the changes after a revision.
func (l *Log) Stream(pattern string, after uint64) *Stream {
	filter, err := fanout.PatternFilter(pattern)
	if err != nil {
		panic(err)
	}
	s := &Stream{log: l, filter: filter}
	s.Restart(after)
	return s
}

// Resumable is like Stream, but a revision's changes may also come in key order, as they do from the
// history and in a follow loop.
func (l *Log) Resumable(pattern string, after uint64) *Stream {
	s := l.Stream(pattern, after)
	s.allowsKeyOrder = true
	return s
}

// Restart continues after a revision, as a watcher does that was notified of a loss.
func (s *Stream) Restart(after uint64) { s.revision, s.batch, s.early = after, math.MaxUint32, nil }

func (s *Stream) precedes(e *fanout.Event) bool {
	return s.revision < e.Revision || s.revision == e.Revision && s.batch < e.Batch
}

func (s *Stream) pass(c *Change) { s.revision, s.batch = c.Revision, c.Batch }

// Missing returns the oldest change that the watcher lacks, or nil.
func (s *Stream) Missing() *Change { return s.skip(func(*Change) bool { return false }) }

// skip passes matching changes while done accepts them, and returns the first one that it does not.
func (s *Stream) skip(done func(*Change) bool) *Change {
	for _, c := range s.rest() {
		if s.lacks(c) && !done(c) {
			return c
		}
		delete(s.early, c)
		s.pass(c)
	}
	return nil
}

// rest returns the changes of all keys after the position.
func (s *Stream) rest() []*Change {
	changes := s.log.changes
	return changes[sort.Search(len(changes), func(i int) bool { return s.precedes(changes[i].Event) }):]
}

func (s *Stream) lacks(c *Change) bool { return s.filter.Match(c.Key) && !s.early[c] }

// receiveInKeyOrder accepts e if it has the lowest key that the watcher lacks in the revision of
// its oldest missing change.
func (s *Stream) receiveInKeyOrder(missing *Change, e *fanout.Event) (accepted bool) {
	lowest := missing
	for _, c := range s.rest() {
		if c.Revision > missing.Revision {
			break
		}
		if s.lacks(c) && c.Key < lowest.Key {
			lowest = c
		}
	}
	if !lowest.equals(e) {
		return false
	}
	if s.early == nil {
		s.early = make(map[*Change]bool)
	}
	s.early[lowest] = true
	return true
}

// FirstSince returns the first change under a pattern that was applied after the given time, or
// nil.
func (l *Log) FirstSince(pattern string, t time.Time) *Change {
	return l.Stream(pattern, 0).skip(func(c *Change) bool { return !c.Applied.After(t) })
}

// Receive checks the watcher's next change.
func (s *Stream) Receive(e *fanout.Event) error {
	if e.Revision <= s.log.floor && s.revision <= s.log.floor { // a node replays its log
		s.Restart(e.Revision)
		return nil
	}
	switch want := s.Missing(); {
	case want != nil && want.equals(e):
		s.pass(want)
		return nil
	case want != nil && s.allowsKeyOrder && s.receiveInKeyOrder(want, e):
		return nil
	case !s.log.Stored(e):
		return Durable.Errorf("got %s, which the other nodes have not applied", describe(e))
	case want == nil || e.Revision < want.Revision:
		return Ordered.Errorf("got %s after revision %d", describe(e), s.revision)
	default:
		return Complete.Errorf("got %s without %v", describe(e), want)
	}
}

// Through checks a report that the watcher has every change up to a revision.
func (s *Stream) Through(revision uint64) error {
	if want := s.Missing(); want != nil && want.Revision <= revision {
		return Complete.Errorf("reached revision %d without %v", revision, want)
	}
	return nil
}

// Lost checks a report that the revisions first through last were dropped.
func (s *Stream) Lost(first, last uint64) error {
	if want := s.Missing(); want != nil && want.Revision < first {
		return Complete.Errorf("the reported loss of revisions %d to %d omits %v", first, last, want)
	}
	s.Restart(last)
	return nil
}

// Record is like Receive, for a node's watcher of all keys. It adds the change to the log if no
// other node has applied it yet.
func (s *Stream) Record(e *fanout.Event) (isNew bool, err error) {
	isNew = s.Missing() == nil && s.precedes(e) && e.Revision > s.log.floor
	if isNew {
		s.log.add(&Change{e, time.Now()})
	}
	return isNew, s.Receive(e)
}
