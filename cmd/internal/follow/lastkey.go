package follow

import (
	"context"
	"maps"
	"sync"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// removals records how keys have disappeared, which a state does not show. Deleting the last key by
// itself is deliberate, as when a login is revoked. If several go together, or the last one expires,
// that is more likely an accident or an outage.
type removals struct {
	mu      sync.Mutex
	events  map[string]*fanout.Event // for each absent key, its deletion or expiry
	awaited bool                     // judge has lacked one
}

// record follows the changes since first, until ctx ends.
func (r *removals) record(ctx context.Context, m *mirror.Mirror, first *fanout.State) {
	for changes := range m.Changes(ctx) {
		r.mu.Lock()
		if first != nil { // the loop has missed the changes before its start
			for old, e := range hooks.Diff(first, m.State()) {
				if e == nil {
					r.events[old.Key] = &fanout.Event{Revision: m.State().Revision()}
				}
			}
			first, changes = nil, nil
		}
		for _, e := range changes {
			if e.Op == fanout.Put {
				delete(r.events, e.Key)
			} else {
				r.events[e.Key] = e
			}
		}
		if r.awaited {
			r.awaited = false
			timing.Wake(m.Changed)
		}
		r.mu.Unlock()
	}
}

// judge sets Emptied in next, which follows last. If it has to wait for an event, it returns false,
// and the mirror signals another change later.
func (r *removals) judge(last, next *Keys) (done bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if next.Len() == 0 && last.Confirmed && !clusterid.Differ(last.Cluster, next.Cluster) {
		next.Emptied = last.Emptied
		var newest uint64
		for key := range last.All() {
			switch e := r.events[key.Key]; {
			case next.WithLocks.Entry(key.Key) != nil: // it has become the key of a lock
			case e == nil:
				r.awaited = true
				return false
			case e.Revision > newest:
				// An event without a time was inferred from a list, and may stand for an expiry.
				newest, next.Emptied = e.Revision, e.Op == fanout.Delete && !e.Time.IsZero()
			case e.Revision == newest:
				next.Emptied = false
			}
		}
	}
	maps.DeleteFunc(r.events, func(key string, _ *fanout.Event) bool { return next.Entry(key) == nil })
	return true
}
