package follow

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBurstsYieldToAFullLink(t *testing.T) {
	for full, want := range map[bool]time.Duration{false: 10 * burstTime, true: 10 * (burstTime + longestYield)} {
		synctest.Test(t, func(t *testing.T) {
			b, began := newBurst(), time.Now()
			b.began = began
			for range 40 {
				b.spend(t.Context(), burstBytes/4, func() bool { return full })
			}
			if took := time.Since(began); took != want {
				t.Errorf("ten bursts took %v, want %v (full link: %v)", took, want, full)
			}
		})
	}
}
