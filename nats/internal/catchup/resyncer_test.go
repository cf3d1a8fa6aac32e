package catchup

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

// unreachedWatch is a watch whose resync must not begin.
type unreachedWatch struct {
	Watch
	schedule Schedule
}

func (w *unreachedWatch) Schedule() *Schedule { return &w.schedule }

// TestEndedWatchStopsWaitingForASlot fails with a deadlock otherwise.
func TestEndedWatchStopsWaitingForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(nil, time.Second, slog.New(slog.DiscardHandler))
		for range MaxLists {
			r.lists <- struct{}{}
		}
		ctx, end := context.WithCancel(t.Context())
		r.Add(ctx, new(unreachedWatch), true)
		synctest.Wait()
		end()
		r.wg.Wait()
		if len(r.lists) != MaxLists {
			t.Errorf("%d slots are taken, want all %d", len(r.lists), MaxLists)
		}
	})
}

// TestBroadWatchesYield: they pause longer when their requests are delayed, but not because the nodes
// are far away, because of jitter, or after a single slow request. So do watches that lack previous
// values, but they hardly pause while the nodes are idle.
func TestBroadWatchesYield(t *testing.T) {
	const ms = time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		var broad, prev Resyncer
		for i, step := range []struct{ idle, took, broad, prev time.Duration }{
			{0, 40 * ms, minResyncPause, minPreviousPause},
			{0, 42 * ms, minResyncPause, minPreviousPause},
			{0, 44 * ms, minResyncPause, 20 * ms},
			{0, 48 * ms, minResyncPause, 40 * ms},
			{0, 3000 * ms, 300 * ms, 300 * ms},
			{maxYield * 3 / 2, 3000 * ms, maxYield, maxYield},
			{yieldMemory, 80 * ms, minResyncPause, minPreviousPause},
			{0, 40 * ms, minResyncPause, minPreviousPause},
		} {
			time.Sleep(step.idle + step.took)
			if b, p := broad.yieldAfter(OtherKeysChanged, step.took), prev.yieldAfter(PreviousUnknown, step.took); b != step.broad || p != step.prev {
				t.Errorf("step %d: the pauses are %v and %v, want %v and %v", i, b, p, step.broad, step.prev)
			}
		}
	})
}
