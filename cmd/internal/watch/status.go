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

// record records a watch's state, and reports whether that changes the combined state. The set is
// synced once all watches are, and stale for as long as any of them is.
func (s *status) record(u update) (changed bool) {
	switch u.Kind {
	case nats.Synced:
		s.synced[u.watch] = true
		return len(s.synced) == s.watches
	case nats.Stale:
		s.stale[u.watch] = true
		return len(s.stale) == 1
	case nats.Fresh:
		delete(s.stale, u.watch)
		return len(s.stale) == 0
	}
	return true
}
