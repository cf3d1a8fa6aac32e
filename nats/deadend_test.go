package nats

import (
	"slices"
	"testing"
	"time"
)

// TestDeadEndBacksOff: a client gets past a minority of the servers quickly, but does not keep circling while no node
// has a leader. A reply resets the pause.
func TestDeadEndBacksOff(t *testing.T) {
	t.Parallel()
	for servers, want := range map[int][]time.Duration{
		1: nil,
		3: {deadEndTime, deadEndPause, 2 * deadEndPause},
		5: {deadEndTime, deadEndTime, deadEndPause},
	} {
		var d deadEnd
		now, connection := time.Now(), uint64(1)
		for range 2 {
			var stays []time.Duration
			for began := now; len(stays) < 3 && now.Sub(began) < time.Hour; {
				if !d.due(now, connection, servers) {
					now = now.Add(100 * time.Millisecond)
					continue
				}
				stays = append(stays, now.Sub(began))
				began = now
				connection++
			}
			if !slices.Equal(stays, want) {
				t.Errorf("with %d servers, the client stayed for %v; want %v", servers, stays, want)
			}
			d.served()
		}
	}
}
