package catchup

import (
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// idleWatch is a watch for which no resync is ever due.
type idleWatch struct {
	mu       sync.Mutex
	schedule Schedule
}

func (w *idleWatch) Pattern() string           { return "k" }
func (w *idleWatch) Schedule() *Schedule       { return &w.schedule }
func (w *idleWatch) Begin(Slot) (Member, bool) { return nil, false }

func (w *idleWatch) End(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.schedule.Dequeue(err)
}

// idleClient is the client of such watches, so it sends no requests.
type idleClient struct{ Client }

func (idleClient) Limits() (int64, bool) { return 1 << 20, false }

// TestResyncsArePaced: a watch pauses between its resyncs, except after the first, and watches do
// not wait for each other.
func TestResyncsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(idleClient{}, time.Second, slog.New(slog.DiscardHandler))
		go r.Run(t.Context())
		pauses := func(w *idleWatch) bool {
			w.mu.Lock()
			r.Add(t.Context(), w, false)
			w.mu.Unlock()
			synctest.Wait()
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.schedule.queued
		}
		for i := range 1000 {
			w := new(idleWatch)
			if first, second := pauses(w), pauses(w); first || !second {
				t.Fatalf("watch %d pauses after its first resync: %v, after its second: %v; want false, true", i, first, second)
			}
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
