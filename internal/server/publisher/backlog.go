package publisher

import "time"

// backlog measures how long events wait in the ring. Beacons do not queue up behind those, so
// their own delay would not show it; see [protocol.Beacon.Behind].
type backlog []sample

// sample is the ring's newest revision at the time of a beacon.
type sample struct {
	revision uint64
	at       time.Time
}

// age takes a sample, and returns how long the oldest one has been waiting to be published.
func (b *backlog) age(now time.Time, published, newest uint64) time.Duration {
	if n := len(*b); n == 0 || (*b)[n-1].revision < newest {
		*b = append(*b, sample{newest, now})
	}
	for len(*b) > 0 && (*b)[0].revision <= published {
		*b = (*b)[1:]
	}
	if len(*b) == 0 {
		return 0
	}
	return now.Sub((*b)[0].at)
}
