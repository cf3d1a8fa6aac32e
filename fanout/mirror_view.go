package fanout

import (
	"maps"
	"sync/atomic"

	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// view shows the states of a mirror that its owner has accepted. It shares their trees, so it holds
// only what differs from the mirror. One goroutine at a time may call Show, Advance and Skip.
type view struct {
	shown    *Mirror               // has no writer, so only its State and Changes work
	advanced chan struct{}         // one slot: the mirror has a later state with the same keys
	lag      atomic.Pointer[error] // see Lag

	// shown.mu guards the fields below.
	removals map[string]*Event // the mirror's last Delete or Expire of each key, which its states do not include
	latest   *State            // of the mirror
	owed     uint64            // lag ends with a state of this revision
}

func newView(advanced, ended chan struct{}) *view {
	shown := &Mirror{end: func(error) {}, ended: ended, followers: make(map[*mirrorFollower]struct{})}
	return &view{shown: shown, advanced: advanced}
}

// Attach makes v the view of m, and returns the mirror for its readers.
func (v *view) Attach(m *Mirror) *Mirror {
	m.view.Store(v)
	return v.shown
}

// observe receives each state of the mirror just before that shows it. stale is why the previous
// one may be out of date.
func (v *view) observe(next *State, changes []stagedChange, stale error) {
	v.shown.mu.Lock()
	defer v.shown.mu.Unlock()
	revision := next.unmerged().revision
	v.latest, v.owed = next, min(v.owed, revision) // the store may have been replaced
	if stale != nil && len(changes) > 0 {
		v.owed = revision
		v.lag.Store(new(stale))
	}
	for _, c := range changes {
		if e := c.event; e.Op != Put && (len(v.shown.followers) > 0 || v.shown.State().Entry(e.Key) != nil) {
			if v.removals == nil {
				v.removals = make(map[string]*Event)
			}
			v.removals[e.Key] = e
		}
	}
}

// Lag returns why the mirror was stale, until the view shows the changes that it had missed.
func (v *view) Lag() error {
	if why := v.lag.Load(); why != nil {
		return *why
	}
	return nil
}

// Show publishes s, a state of the mirror or of a cache file, whose values may have been edited.
func (v *view) Show(s *State, cluster string) {
	if s.cluster != cluster {
		s = new(*s)
		s.cluster = cluster
	}
	m := v.shown
	m.mu.Lock()
	defer m.mu.Unlock()
	if last := m.state.Swap(s); len(m.followers) > 0 && last.entries != s.entries {
		if changes := v.changes(last, s); len(changes) > 0 {
			for f := range m.followers {
				f.add(changes)
			}
		}
	}
	v.prune()
	revision := s.unmerged().revision
	if v.latest != nil && s.cluster == v.latest.cluster && v.owed <= revision && revision <= v.latest.unmerged().revision {
		v.lag.Store(nil)
	}
}

// Advance moves the view to the revision of s, which has the shown keys, but none of their edits.
func (v *view) Advance(s *State) {
	next := *s
	next.entries = v.shown.State().entries
	v.Show(&next, s.cluster)
}

// Skip notes that a state is not shown, so that a long rejection does not accumulate removals. The
// store had the shown keys up to the given revision.
func (v *view) Skip(accepted uint64) {
	v.shown.mu.Lock()
	defer v.shown.mu.Unlock()
	if s := *v.shown.State(); s.revision < accepted {
		s.revision = accepted
		v.shown.state.Store(&s)
	}
	v.prune()
}

// prune forgets the removals that cannot concern a shown key.
func (v *view) prune() {
	shown := v.shown.State()
	maps.DeleteFunc(v.removals, func(key string, removal *Event) bool {
		e := shown.Entry(key)
		return e == nil || e.Revision > removal.Revision
	})
	if len(v.removals) == 0 {
		v.removals = nil // a map never shrinks
	}
}

// changes returns the events that turn one shown state into the next.
func (v *view) changes(from, to *State) (events []*Event) {
	for old, e := range keytree.Diff(from.entries, to.entries) {
		if e == nil {
			if e = v.removals[old.Key]; e == nil {
				e = &Event{Op: Delete, Key: old.Key, Revision: to.unmerged().revision}
			}
		} else if samePut(old, e) && old.layers == e.layers { // after a reload, every event is a new one
			continue
		}
		events = append(events, replacing(old, e))
	}
	return events
}
