package lock

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/node/nodetest"
)

// Of simultaneous attempts exactly one succeeds. The others leave no key behind, and the next holder has a higher revision.
func TestTryAcquire(t *testing.T) {
	t.Parallel()
	ctx, c := natstest.Context(t), clientOf(t, nodetest.Start(t).NATSURL())
	var previous uint64
	for range 3 {
		const contenders = 8
		winners := make(chan *Lock, contenders)
		var wg sync.WaitGroup
		for range contenders {
			wg.Go(func() {
				if l, err := TryAcquire(ctx, c, "jobs", []byte("me"), time.Hour); err == nil {
					t.Cleanup(l.Release)
					winners <- l
				} else if !errors.Is(err, ErrHeld) {
					t.Errorf("got %v; want ErrHeld", err)
				}
			})
		}
		if wg.Wait(); len(winners) != 1 {
			t.Fatalf("%d contenders got the lock", len(winners))
		}
		l := <-winners
		if e, err := c.Get(ctx, l.Key()); err != nil || string(e.Value) != "me" || e.Revision != l.Revision() || e.Revision <= previous {
			t.Errorf("the holder's key is %+v, %v; the lock's revision is %d, the previous one %d", e, err, l.Revision(), previous)
		}
		previous = l.Revision()
		l.Release()
	}
}
