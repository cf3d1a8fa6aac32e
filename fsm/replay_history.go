package fsm

import (
	"cmp"
	"slices"
	"sort"
	"weak"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// pieceChanges is how many changes a replay from the history gets at a time, unless a revision is
// larger.
const pieceChanges = 512

// changeIndex orders the changes of some keys by revision, which the history does not, and rebuilds
// their events; see ADR 50. One pass over a copy of the state fills it. The lock of [changeIndexes]
// guards it.
type changeIndex struct {
	after     uint64 // it holds the changes above this revision, and up to all.through
	all       span
	truncated tree[struct{}] // the keys that may have lost a version above after, at the revision of their oldest
	omitted   historyFloors
	pass      *historyPass // nil once it is complete
}

// historyPass is a search for the keys that have changed, in a copy of the state.
type historyPass struct {
	entries tree[*Entry]
	trails  tree[trail]
	live    *keytree.Search[*Entry]
	past    *keytree.Search[trail]
}

// span holds the changes of a range of revisions. It is split when it is first read, as in a
// quicksort, so that no reader waits for a whole sort.
type span struct {
	changes      []pastChange
	through      uint64
	older, newer *span // nil unless it was split
	sorted       bool  // it is a piece, and is split no further

	// A revision that exceeds a reply is read once per reply, and a fleet reads the same pieces. They
	// share the events until the next garbage collection.
	shared weak.Pointer[piece]
}

// piece is the result of one step of a replay from the history.
type piece struct {
	events  []*fanout.Event
	through uint64 // the events are complete up to this revision
	clean   uint64 // they honor the purges up to this revision
}

// pastChange is a put or a delete, with the version of its key that precedes it, if any.
type pastChange struct {
	revision uint64 // of the entry, which would cost the sort a cache miss per comparison
	op       fanout.Op
	entry    *Entry
	previous *version
}

// checkHistory returns an error that matches [ErrGone] unless the history is complete for q, apart
// from truncated trails.
//
// Eviction needs no further check for previous values: a value enters the history at the revision
// that replaces it, so it is kept as long as that change is above the floor.
func (s *store) checkHistory(q replayQuery) error {
	switch h := &s.history; {
	case !h.limits.Enabled():
		return notInHistory(q, "history is off")
	case s.format < ResumeFormat || q.after >= s.revision || q.after < max(h.omitted.common, h.floors.ofFilter(q.filter)):
		return notInHistory(q, "the history does not reach back that far")
	case q.after < h.omitted.ofFilter(q.filter):
		return notInHistory(q, "the history omits keys with a TTL and puts that repeat a value")
	}
	return nil
}

func notInHistory(q replayQuery, why string) error { return notReplayable(q, evicted+", and "+why) }

// newChangeIndex copies the state in constant time, for which it needs the lock for writing; see
// [FSM.Snapshot].
func (s *store) newChangeIndex(filter fanout.Filter, after uint64) changeIndex {
	h, patterns := s.history.copy(), keytree.Compile(filter)
	p := &historyPass{entries: s.entries.tree.Copy(), trails: h.trails}
	p.live, p.past = p.entries.Search(patterns, "", after+1), p.trails.Search(patterns, "", after+1)
	return changeIndex{after: after, all: span{through: s.revision}, omitted: h.omitted, pass: p}
}

// search continues the pass for one turn. As in [Timeline.scanKeys], keys with a permanent value are
// found by their entries, and others by their trails.
func (x *changeIndex) search() {
	p, steps := x.pass, endless
	for range keysPerTurn {
		if !p.live.Done() {
			e, ok := p.live.Next(&steps)
			if !ok && !p.live.Done() {
				return
			}
			if e.permanent() {
				x.addKey(p.trails.Get(e.Key), e)
			}
			continue
		}
		t, ok := p.past.Next(&steps)
		if !ok {
			break
		}
		if !p.entries.Get(p.past.Key()).permanent() {
			x.addKey(t, nil)
		}
	}
	if p.live.Done() && p.past.Done() {
		x.pass = nil
	}
}

// addKey adds the changes of a key. current is nil unless the key is permanent.
func (x *changeIndex) addKey(t trail, current *Entry) {
	if t.truncated && t.versions[0].entry.Revision > x.after {
		x.truncated.Set(t.versions[0].entry.Key, t.versions[0].entry.Revision, struct{}{})
	}
	var previous *version
	add := func(op fanout.Op, e *Entry) {
		if e.Revision > x.after {
			x.all.changes = append(x.all.changes, pastChange{e.Revision, op, e, previous})
		}
	}
	for _, v := range t.versions {
		// A purge truncates the trail, and a TTL above the omitted changes is from a renewal, which
		// has no event.
		switch v.kind {
		case VersionPut:
			add(fanout.Put, v.entry)
		case VersionDelete:
			add(fanout.Delete, v.entry)
		}
		previous = v
	}
	if current != nil {
		add(fanout.Put, current)
	}
}

// check returns an error that matches [ErrGone] if a key of q may have lost a version above its
// position.
func (x *changeIndex) check(q replayQuery) error {
	if x.truncated.Len() == 0 {
		return nil
	}
	for s, steps := x.truncated.Search(keytree.Compile(q.filter), "", q.after+1), endless; !s.Done(); {
		if _, found := s.Next(&steps); found {
			return notInHistory(q, "a key was purged, or has changed more often than the history keeps")
		}
	}
	return nil
}

// next returns the piece that follows a revision. If the index has other keys too, only selects those
// of the reader.
func (x *changeIndex) next(after uint64, only *fanout.Filter) *piece {
	s := x.all.find(after)
	p := s.shared.Value()
	if p == nil {
		p = &piece{x.events(s.changes, only), s.through, x.all.through}
	}
	if only == nil {
		s.shared = weak.Make(p)
	}
	first := sort.Search(len(p.events), func(i int) bool { return p.events[i].Revision > after })
	return &piece{p.events[first:], p.through, p.clean}
}

// find returns the sorted span that holds the revision above after.
func (s *span) find(after uint64) *span {
	for !s.sorted {
		switch {
		case s.older == nil:
			s.split()
		case after < s.older.through:
			s = s.older
		default:
			s = s.newer
		}
	}
	return s
}

// split divides s in the middle of its revisions, or sorts it if it is a piece.
func (s *span) split() {
	low, high := s.through, uint64(0)
	for _, c := range s.changes {
		low, high = min(low, c.revision), max(high, c.revision)
	}
	if len(s.changes) <= pieceChanges || low == high {
		slices.SortFunc(s.changes, func(a, b pastChange) int {
			if a.revision != b.revision {
				return cmp.Compare(a.revision, b.revision)
			}
			return cmp.Compare(a.entry.Key, b.entry.Key)
		})
		s.sorted = true
		return
	}
	middle, n := low+(high-low)/2, 0
	for i, c := range s.changes {
		if c.revision <= middle {
			s.changes[i], s.changes[n] = s.changes[n], c
			n++
		}
	}
	s.older, s.newer = &span{changes: s.changes[:n], through: middle}, &span{changes: s.changes[n:], through: s.through}
}

// events returns the events of sorted changes. The history does not record a batch's order or size,
// so the matching ones of each revision are numbered as a batch of their own.
func (x *changeIndex) events(changes []pastChange, only *fanout.Filter) (events []*fanout.Event) {
	batch := 0 // where the current revision starts in events
	for i, c := range changes {
		if only == nil || only.Match(c.entry.Key) {
			events = append(events, x.event(c))
		}
		if i+1 == len(changes) || changes[i+1].revision != c.revision {
			numberBatch(events[batch:])
			batch = len(events)
		}
	}
	return events
}

func (x *changeIndex) event(c pastChange) *fanout.Event {
	e := KeyChange{c.op, *c.entry}.Event()
	if c.op == fanout.Delete {
		e.Value = nil // a marker from a snapshot has an empty one
	}
	switch p := c.previous; {
	case p == nil:
	case p.kind == VersionPut:
		e.PrevValue, e.PrevRevision = p.entry.Value, max(p.entry.Revision, p.repeated)
	case p.kind == VersionPurged:
		e.PrevPurged, e.PrevRevision = true, max(p.entry.Revision, p.repeated)
	case p.kind == VersionDelete && p.entry.Revision >= x.omitted.of(e.Key):
		e.PrevRevision = p.entry.Revision // otherwise the key may have had a TTL in between
	}
	return &e
}
