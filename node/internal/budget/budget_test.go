package budget

import (
	"context"
	"testing"
	"testing/synctest"
)

func TestTryTake(t *testing.T) {
	b := New(10)
	for _, step := range []struct {
		release, take int64
		want          bool
	}{{0, 50, true}, {0, 1, false}, {0, 0, true}, {44, 4, true}, {0, 1, false}, {10, 10, true}} {
		b.Release(step.release)
		if used := b.Used(); b.tryTake(step.take) != step.want {
			t.Errorf("with %d of 10 bytes used, tryTake(%d) = %v", used, step.take, !step.want)
		}
	}
}

// TestWaitersAreServedInOrder: a small request does not overtake a large one, and one that gives up
// takes nothing.
func TestWaitersAreServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(10)
		b.tryTake(8)
		impatient, giveUp := context.WithCancel(t.Context())
		for _, w := range []struct {
			ctx context.Context
			n   int64
		}{{impatient, 9}, {t.Context(), 5}, {t.Context(), 1}} {
			go b.Take(w.ctx, w.n)
			synctest.Wait()
		}
		giveUp()
		if synctest.Wait(); b.Used() != 8 {
			t.Errorf("%d bytes are used while the first waiter does not fit; want 8", b.Used())
		}
		b.Release(8)
		if synctest.Wait(); b.Used() != 6 {
			t.Errorf("%d bytes are used after a release; want 6 for both waiters", b.Used())
		}
	})
}
