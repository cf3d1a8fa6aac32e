package watch

import "github.com/watchcast/watchcast/nats"

// status is the combined state of several watches.
type status struct {
	watches int
	synced  map[int]bool
	stale   map[int]bool
}

func newStatus(watches int) *status {
	return &status{watches: watches, synced: make(map[int]bool), stale: make(map[int]bool)}
}

// record records the state that a watch reports. It returns whether this changes the combined state. All
// watches are synced when the last one is; they are stale when the first one is; they are fresh again
// when the last one is.
func (c *status) record(u update) (news bool) {
	switch u.Kind {
	case nats.Synced:
		c.synced[u.watch] = true
		return len(c.synced) == c.watches
	case nats.Stale:
		c.stale[u.watch] = true
		return len(c.stale) == 1
	case nats.Fresh:
		delete(c.stale, u.watch)
		return len(c.stale) == 0
	}
	return true
}
