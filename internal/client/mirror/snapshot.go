package mirror

import (
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
)

// Snapshot is a state of the keys, and where it came from.
type Snapshot struct {
	*fanout.State
	Cluster   string // ID of the cluster, or its start; empty if it is unknown
	Confirmed bool   // it comes from the source, not from a file or a node without quorum; only then is it reported as current

	// WithLocks is set by a consumer that omits the keys of locks from State. Its reports cover them.
	WithLocks *fanout.State
	// Emptied is set by a consumer that has seen a revision delete its single last key.
	Emptied bool

	// Set only if it was loaded from a file.
	Saved   time.Time
	servers []string
}

// Newest returns the revision of the keys, or for layers, that of the one that is furthest ahead.
func (s *Snapshot) Newest() uint64 { return Stored(s.State).Revision() }

// Precedes reports whether next is known to be a later state of the same cluster. Only then may
// keys that no leader has confirmed replace s.
func (s *Snapshot) Precedes(next *Snapshot) bool {
	return clusterid.Same(s.Cluster, next.Cluster) && s.Newest() < next.Newest()
}

// String describes a loaded snapshot for a log: "the keys of revision 812, saved 3 hours ago".
func (s *Snapshot) String() string {
	return fmt.Sprintf("the keys of revision %d, saved %s ago", s.Newest(), age(time.Since(s.Saved)))
}

// age rounds d down to the largest unit that it contains at least twice.
func age(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	case d >= 2*time.Second:
		return fmt.Sprintf("%d seconds", d/time.Second)
	}
	return "a moment"
}
