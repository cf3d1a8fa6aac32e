package fanout

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// A mirror shows the states that its writer commits, but one that does not continue the shown state
// must first pass a guard: the writer's first state, and one from another cluster. While the guard
// refuses, the shown state stays whole and is stale. The writer keeps following its source, and
// offers each later state. The first one that passes replaces the shown state as a whole.

// guard returns why next must not replace shown, or nil. stale is why next may be out of date.
type guard = func(shown, next *State, stale error) error

// checkSuccessor is the default guard: it refuses next if that is from another cluster and lacks
// most of the keys of last.
func checkSuccessor(last, next *State, lastCluster, nextCluster string) error {
	if !clusterid.Differ(lastCluster, nextCluster) {
		return nil
	}
	last, next = last.unmerged(), next.unmerged()
	if clusterid.LacksMost(last.Len()-next.Len(), next.Len()) { // no need to compare keys at each commit of an import
		return clusterid.ErrLacksMost
	}
	missing := 0
	for e := range last.All() {
		if next.Entry(e.Key) == nil {
			missing++
		}
		if clusterid.LacksMost(missing, next.Len()) {
			return clusterid.ErrLacksMost
		}
	}
	return nil
}

// admits reports whether the mirror may show w.latest, and otherwise makes it stale. follows is true
// if it shows the writer's previous state. The caller must hold w.mu.
func (w *MirrorWriter) admits(follows bool) bool {
	m := w.mirror.Load()
	var err error
	switch last, next := m.State(), w.latest; {
	case follows && last.cluster == next.cluster:
	case w.guard != nil:
		err = w.guard(last, next, w.whyStale())
	default:
		err = checkSuccessor(last, next, last.cluster, next.cluster)
	}
	if err != nil {
		w.refusal.Store(&err)
		m.writer.Store(w)
		m.notifyStaleness()
		timing.Wake(w.refused)
	}
	return err == nil
}

// offerAgain gives the guard another look at a state that it has refused.
func (w *MirrorWriter) offerAgain() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.whyRefused() != nil && w.admits(false) {
		w.replace()
	}
}

// Refused reports whether the mirror keeps an earlier state instead of that of the last Commit; see
// [MirrorWriter.SetClusterID]. For a layer, it reports that of the merged mirror. The feed may then
// try another server. Any goroutine may call Refused.
func (w *MirrorWriter) Refused() bool {
	if m := w.member.Load(); m != nil {
		w = m.join.w
	}
	return w.whyRefused() != nil
}

// whyRefused returns the guard's error for the latest state, or nil if that is shown.
func (w *MirrorWriter) whyRefused() error {
	if why := w.refusal.Load(); why != nil {
		return *why
	}
	return nil
}

// guardInterval is how often a guard from [internal.TakeOver] gets a refused state again, because it
// may depend on more than its arguments.
const guardInterval = time.Second

var errTakenOver = fmt.Errorf("%w: the mirror belongs to an earlier call of OpenMirror or OpenSettings; a Source must return a new one each time", ErrBadOption)

// takeOver implements [internal.TakeOver].
func takeOver(ctx context.Context, host *MirrorWriter, source *Mirror, changed chan struct{}, g guard) (err error) {
	m, w := host.mirror.Load(), source.writer.Load()
	if w == nil || !w.moveTo(m, changed, g) {
		return errTakenOver
	}
	defer func() {
		source.Close() // first, so that w no longer publishes
		host.Stale(err)
		m.writer.Store(host)
		m.notifyStaleness()
	}()
	var again <-chan time.Time
	for {
		select {
		case <-w.refused:
			if again == nil {
				again = time.After(guardInterval)
			}
		case <-again:
			again = nil
			w.offerAgain()
		case <-source.ended:
			return source.Err()
		case <-ctx.Done():
			return cmp.Or(w.whyRefused(), context.Cause(ctx))
		}
	}
}

// moveTo makes w write to m, and offers its latest state there. A writer moves only once.
func (w *MirrorWriter) moveTo(m *Mirror, changed chan struct{}, g guard) (moved bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.guard != nil {
		return false
	}
	w.guard, w.changed = g, changed
	w.mirror.Swap(m).state.Store(nil) // or the former mirror would keep its keys in memory
	if w.admits(false) {
		w.replace()
	}
	return true
}
