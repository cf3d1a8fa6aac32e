package follow

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSplaySpreadsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delays []time.Duration
		for range 200 {
			start := time.Now()
			splayed(t.Context(), time.Minute, func() { delays = append(delays, time.Since(start)) })()
		}
		first, last := slices.Min(delays), slices.Max(delays)
		if len(delays) != 200 || first > 15*time.Second || last < 45*time.Second || last >= time.Minute {
			t.Errorf("%d delays from %v to %v; want 200, spread over a minute", len(delays), first, last)
		}
	})
}
