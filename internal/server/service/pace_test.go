package service

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestPace checks that lists take turns, and that several lists together use half of one
// processor. A single list makes no pauses.
func TestPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const listings, chunks, takes = 32, 10, 2 * time.Millisecond
		p := newPace(1)
		var order []int // index of the list for each chunk; guarded by the Pace
		var all sync.WaitGroup
		began := time.Now()
		for i := range listings {
			all.Go(func() {
				for range chunks {
					if err := p.Do(t.Context(), func() { time.Sleep(takes); order = append(order, i) }); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		if took, work := time.Since(began), listings*chunks*takes; took < 2*work-4*restAfter || took > 2*work {
			t.Errorf("%v of work took %v, want twice as long", work, took)
		}
		for round := range slices.Chunk(order, listings) {
			slices.Sort(round)
			if len(slices.Compact(round)) != listings {
				t.Errorf("not every list had a turn: %v", round)
			}
		}

		began = time.Now()
		for range chunks {
			p.Do(t.Context(), func() { time.Sleep(takes) })
		}
		if took := time.Since(began); took != chunks*takes {
			t.Errorf("with a single list, %v of work took %v, want no pauses", chunks*takes, took)
		}
	})
}
