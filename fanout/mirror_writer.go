package fanout

import (
	"bytes"

	"github.com/watchcast/watchcast/internal/keytree"
)

// MirrorWriter updates a [Mirror]. Commit makes the applied changes visible atomically. Only the feed's
// goroutine may use it.
type MirrorWriter struct {
	mirror   *Mirror
	entries  keytree.Tree[*Event]
	changes  []*Event              // since the last Commit
	before   *keytree.Tree[*Event] // what readers see, if Restart was called since the last Commit
	complete chan struct{}         // closed by the first Commit
	begun    bool
}

// Apply stages a [Put], [Delete] or [Expire].
func (w *MirrorWriter) Apply(e *Event) {
	if e.Op == Put {
		w.entries.Set(e.Key, e.Revision, e)
	} else {
		w.entries.Delete(e.Key)
	}
	if w.begun && w.before == nil { // nobody can follow the mirror before its first Commit
		w.changes = append(w.changes, e)
	}
}

// Restart removes all keys, so the next Commit shows only those that are applied again.
func (w *MirrorWriter) Restart() {
	if w.before == nil {
		w.before = w.mirror.State().entries
		if w.before == nil {
			w.before = new(keytree.Tree[*Event])
		}
	}
	w.entries = keytree.Tree[*Event]{}
}

// Commit publishes the applied changes, which must include every change up to the given revision.
func (w *MirrorWriter) Commit(revision uint64) {
	if w.before != nil {
		w.changes = difference(w.before, &w.entries, revision)
		w.before = nil
	}
	m, entries := w.mirror, w.entries.Copy()
	m.mu.Lock()
	m.state.Store(&State{revision, &entries})
	if m.moved != nil {
		close(m.moved)
		m.moved = nil
	}
	if len(w.changes) > 0 {
		for f := range m.followers {
			f.add(w.changes)
		}
	}
	m.mu.Unlock()
	if clear(w.changes); cap(w.changes) > 4*mirrorRoom {
		w.changes = nil // the present state was long
	}
	w.changes = w.changes[:0]
	if !w.begun {
		w.begun = true
		close(w.complete)
	}
}

// OnWait sets a function to call, from any goroutine, when a reader waits for a later revision. It should
// trigger a Commit soon.
func (w *MirrorWriter) OnWait(ask func()) { w.mirror.refresh.Store(&ask) }

// Stale records why changes may be missing, or nil if the mirror is up to date.
func (w *MirrorWriter) Stale(why error) {
	if why == nil {
		w.mirror.stale.Store(nil)
		return
	}
	w.mirror.stale.Store(&why)
}

// difference returns the changes that lead from one state to another, which is at a revision.
func difference(from, to *keytree.Tree[*Event], revision uint64) (changes []*Event) {
	for key, e := range to.All("", "", 0) {
		if old := from.Get(key); old == nil || old.Revision != e.Revision || !bytes.Equal(old.Value, e.Value) {
			changes = append(changes, e)
		}
	}
	for key, old := range from.All("", "", 0) {
		if to.Get(key) == nil {
			changes = append(changes, &Event{Op: Delete, Key: key, Revision: revision, PrevRevision: old.Revision})
		}
	}
	return changes
}
