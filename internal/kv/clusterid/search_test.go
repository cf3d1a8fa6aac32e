package clusterid

import (
	"slices"
	"testing"
	"time"
)

// TestWrongClusterBackoff checks that a client tries other servers less and less often, because all
// nodes may belong to the other cluster, and that finding its keys resets the backoff.
func TestWrongClusterBackoff(t *testing.T) {
	for first, want := range map[time.Duration][]float64{
		2 * time.Second: {2, 4, 8, 16, 30, 30},
		5 * time.Second: {5, 10, 20, 30, 30, 30},
	} {
		s, now := Search{FirstStay: first}, time.Now()
		for range 2 {
			var stays []float64
			for began := now; len(stays) < len(want) && now.Sub(began) < time.Hour; now = now.Add(time.Second) {
				if s.Due(now, true) {
					stays, began = append(stays, now.Sub(began).Seconds()), now
				}
			}
			if !slices.Equal(stays, want) {
				t.Errorf("the client stayed for %v seconds, want %v", stays, want)
			}
			if now = now.Add(time.Hour); s.Due(now, false) {
				t.Error("the client leaves a node that has its keys")
			}
		}
	}
}
