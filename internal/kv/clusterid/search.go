package clusterid

import (
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// maxStay is short, because a consumer misses the right cluster's changes for as long as it stays
// with the wrong one.
const maxStay = 30 * time.Second

// Search decides when a consumer that has reached the wrong cluster tries another server. Perhaps
// only one node was started with the wrong data directory. All of them may have been, so the time
// at each server doubles from FirstStay to 30 s.
type Search struct {
	FirstStay time.Duration

	leaveAt time.Time // zero while the cluster is the right one
	stay    timing.Backoff
}

// Due records whether the cluster is the wrong one, and reports whether to try another server now.
func (s *Search) Due(now time.Time, wrong bool) bool {
	if !wrong {
		*s = Search{FirstStay: s.FirstStay}
	}
	if !wrong || now.Before(s.leaveAt) {
		return false
	}
	due := !s.leaveAt.IsZero()
	s.leaveAt = now.Add(s.stay.Next(s.FirstStay, maxStay))
	return due
}
