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
// are far away, or because of jitter.
func TestBroadWatchesYield(t *testing.T) {
	var r Resyncer
	for _, step := range []struct{ took, pause time.Duration }{
		{40 * time.Millisecond, minResyncPause},
		{44 * time.Millisecond, minResyncPause},
		{48 * time.Millisecond, 300 * time.Millisecond},
		{time.Second, maxYield},
		{40 * time.Millisecond, minResyncPause},
	} {
		if got := r.yieldAfter(step.took); got != step.pause {
			t.Errorf("after a request of %v, the pause is %v; want %v", step.took, got, step.pause)
		}
	}
}
