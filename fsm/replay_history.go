package fsm

import (
	"cmp"
	"math"
	"slices"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// historyWindow is how many changes a replay from the history sorts at a time. The history has no
// index by revision, so each window costs a pass over the matching keys that changed later.
const historyWindow = 1 << 15

// historyReplay rebuilds the events of some keys from a copy of the history; see ADR 50. It needs
// no lock. One goroutine at a time may use it.
type historyReplay struct {
	patterns *keytree.Patterns
	entries  tree[*Entry]
	history  historyCopy
	size     int // of a window, unless a revision is larger

	// The current window holds the changes above after and up to limit.
	after, limit uint64
	changes      []pastChange
	trimAt       int // length of changes at which the newer ones are left to the next window

	// The pass that fills the window; nil once that is complete.
	live *keytree.Search[*Entry]
	past *keytree.Search[trail]

	truncated bool            // some key may have lost a version above after
	revision  []*fanout.Event // the rest of the revision that is being read
}

// pastChange is a put or a delete, with the version of its key that precedes it, if any.
type pastChange struct {
	op       fanout.Op
	entry    *Entry
	previous *version
}

// replayHistory returns the events of the keys that match filter, above a revision and up to the
// current one. A zero event is a pause. The error matches [ErrGone] unless the history proves that
// it has all of them.
//
// Eviction needs no further check for previous values: a value enters the history at the revision
// that replaces it, so it is kept as long as that change is above the floor.
func (f *FSM) replayHistory(q replayQuery) (fanout.Snapshot, error) {
	r, through, err := f.copyForReplay(q)
	if err != nil {
		return fanout.Snapshot{}, err
	}
	r.startPass(q.after)
	for !r.search() && !r.truncated { // the first pass sees every key that has changed
		if err := q.pause(); err != nil {
			return fanout.Snapshot{}, err
		}
	}
	if r.truncated {
		return fanout.Snapshot{}, notInHistory(q, "a key was purged, or has changed more often than the history keeps")
	}
	return fanout.Snapshot{Revision: through, Next: r.next}, nil
}

// copyForReplay checks what does not depend on single keys, and copies the state in constant time.
func (f *FSM) copyForReplay(q replayQuery) (r *historyReplay, through uint64, err error) {
	f.lock() // locks for writing to copy; see Snapshot
	defer f.mu.Unlock()
	s, h := f.store, &f.store.history
	switch {
	case !h.limits.Enabled():
		return nil, 0, notInHistory(q, "history is off")
	case s.format < ResumeFormat || q.after > s.revision || q.after < max(h.omitted.common, h.floors.ofFilter(q.filter)):
		return nil, 0, notInHistory(q, "the history does not reach back that far")
	case q.after < h.omitted.ofFilter(q.filter):
		return nil, 0, notInHistory(q, "the history omits keys with a TTL and puts that repeat a value")
	}
	r = &historyReplay{patterns: keytree.Compile(q.filter), entries: s.entries.tree.Copy(), history: h.copy(), size: cmp.Or(f.window, historyWindow)}
	return r, s.revision, nil
}

func notInHistory(q replayQuery, why string) error { return notReplayable(q, evicted+", and "+why) }

// next returns the next event, a zero event at a pause, or nil after the last one.
func (r *historyReplay) next() *fanout.Event {
	for len(r.revision) == 0 {
		switch {
		case r.live != nil:
			r.search()
			return new(fanout.Event)
		case len(r.changes) > 0:
			r.takeRevision()
		case r.limit == math.MaxUint64:
			return nil
		default:
			r.startPass(r.limit)
		}
	}
	e := r.revision[0]
	r.revision = r.revision[1:]
	return e
}

// startPass begins the search for the window that follows a revision.
func (r *historyReplay) startPass(after uint64) {
	r.after, r.limit, r.changes, r.trimAt = after, math.MaxUint64, nil, 2*r.size
	r.live, r.past = r.entries.Search(r.patterns, "", after+1), r.history.trails.Search(r.patterns, "", after+1)
}

// search continues the pass for one turn, and reports whether the window is complete. As in
// [Timeline.scanKeys], keys with a permanent value are found by their entries, and others by their
// trails.
func (r *historyReplay) search() (done bool) {
	steps := endless
	for range keysPerTurn {
		if !r.live.Done() {
			e, ok := r.live.Next(&steps)
			if !ok && !r.live.Done() {
				return false
			}
			if e.permanent() {
				r.addKey(r.history.trails.Get(e.Key), e)
			}
			continue
		}
		t, ok := r.past.Next(&steps)
		if !ok {
			break
		}
		if !r.entries.Get(r.past.Key()).permanent() {
			r.addKey(t, nil)
		}
	}
	if !r.live.Done() || !r.past.Done() {
		return false
	}
	r.sort()
	r.live, r.past = nil, nil
	if r.limit == math.MaxUint64 { // the last window, so a slow consumer need not keep the old state alive
		r.entries, r.history.trails = tree[*Entry]{}, tree[trail]{}
	}
	return true
}

// addKey adds the changes of a key to the window. current is nil unless the key is permanent.
func (r *historyReplay) addKey(t trail, current *Entry) {
	if t.truncated && t.versions[0].entry.Revision > r.after {
		r.truncated = true
	}
	var previous *version
	for _, v := range t.versions {
		// A purge truncates the trail, and a TTL above the omitted changes is from a renewal, which
		// has no event.
		switch v.kind {
		case VersionPut:
			r.add(pastChange{fanout.Put, v.entry, previous})
		case VersionDelete:
			r.add(pastChange{fanout.Delete, v.entry, previous})
		}
		previous = v
	}
	if current != nil {
		r.add(pastChange{fanout.Put, current, previous})
	}
}

// add adds a change if it belongs to the window. It shortens a window that has grown too large, to
// the end of a revision.
func (r *historyReplay) add(c pastChange) {
	if c.entry.Revision <= r.after || c.entry.Revision > r.limit {
		return
	}
	r.changes = append(r.changes, c)
	if len(r.changes) < r.trimAt {
		return
	}
	r.sort()
	r.limit = r.changes[r.size-1].entry.Revision
	r.changes = slices.DeleteFunc(r.changes, func(c pastChange) bool { return c.entry.Revision > r.limit })
	r.trimAt = 2 * len(r.changes)
}

func (r *historyReplay) sort() {
	slices.SortFunc(r.changes, func(a, b pastChange) int {
		if a.entry.Revision != b.entry.Revision {
			return cmp.Compare(a.entry.Revision, b.entry.Revision)
		}
		return cmp.Compare(a.entry.Key, b.entry.Key)
	})
}

// takeRevision turns the oldest revision of the window into events. The history does not record a
// batch's order or size, so they are numbered as a batch of their own.
func (r *historyReplay) takeRevision() {
	at := r.changes[0].entry.Revision
	for len(r.changes) > 0 && r.changes[0].entry.Revision == at {
		r.revision = append(r.revision, r.event(r.changes[0]))
		r.changes = r.changes[1:]
	}
	numberBatch(r.revision)
}

func (r *historyReplay) event(c pastChange) *fanout.Event {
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
	case p.kind == VersionDelete && p.entry.Revision >= r.history.omitted.of(e.Key):
		e.PrevRevision = p.entry.Revision // otherwise the key may have had a TTL in between
	}
	return &e
}
