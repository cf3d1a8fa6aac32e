package fanout

import (
	"context"
	"errors"
)

// mirrorRoom is how many changes a mirror takes at most before readers see them, if more are waiting.
const mirrorRoom = 256

// WatchFunc is the type of [Registry.Watch], and of similar methods.
type WatchFunc func(ctx context.Context, pattern string, opts ...WatchOption) (*Watcher, error)

// MirrorOf returns a mirror fed by watchers from watch, which must support [WithInitial]. It is for packages
// that implement a [Source]. The context limits only the wait for the initial keys.
func MirrorOf(ctx context.Context, watch WatchFunc, pattern string) (*Mirror, error) {
	return NewMirror(ctx, func(ctx context.Context, m *MirrorWriter) error {
		for {
			if err := m.follow(ctx, watch, pattern); !errors.Is(err, errStateReplaced) {
				return err
			}
		}
	})
}

// errStateReplaced tells that a mirror has to begin again with the present state.
var errStateReplaced = errors.New("fanout: changes are missing")

// follow brings the present state into the mirror, and then every change.
func (m *MirrorWriter) follow(ctx context.Context, watch WatchFunc, pattern string) error {
	w, err := watch(ctx, pattern, WithInitial(), WithProgress())
	if err != nil {
		return err
	}
	defer w.Stop()
	m.OnWait(w.inner.registry.askProgress)
	m.Restart()
	revision, applied, complete := uint64(0), 0, false
	for {
		// A watcher gets the changes of a revision together. So they are whole when there are no more events,
		// or when one of a later revision comes.
		e, ok := w.TryNext()
		if !ok {
			if applied > 0 && complete && ctx.Err() == nil { // when ctx ends, the watcher may drop the rest of a batch
				m.Commit(revision)
				applied = 0
			}
			if e, err = w.Next(ctx); err != nil {
				return err
			}
		}
		switch {
		case e.Op == Lagged, e.Op == Reset:
			return errStateReplaced
		case e.Op == Progress: // everything up to its revision has come; first the present state
			m.Commit(e.Revision)
			revision, applied, complete = e.Revision, 0, true
			continue
		case complete && e.Revision > revision:
			if applied >= mirrorRoom {
				m.Commit(revision)
				applied = 0
			}
			revision = e.Revision
		}
		m.Apply(e)
		applied++
	}
}
