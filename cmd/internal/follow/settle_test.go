package follow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// TestSettle: a burst of changes causes one notification, and an endless stream causes one at
// intervals.
func TestSettle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changed, notified := make(chan struct{}), make(chan struct{}, 1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go settle(ctx, changed, time.Second, func() { timing.Wake(notified) })
		for range 3 {
			changed <- struct{}{}
			time.Sleep(900 * time.Millisecond)
			if len(notified) > 0 {
				t.Fatal("notified before the settle time had passed")
			}
		}
		time.Sleep(101 * time.Millisecond)
		if len(notified) != 1 {
			t.Fatal("not notified after the settle time")
		}
		<-notified
		for start := time.Now(); len(notified) == 0; time.Sleep(500 * time.Millisecond) {
			if time.Since(start) > (maxSettles+1)*time.Second {
				t.Fatal("never notified during continuous changes")
			}
			changed <- struct{}{}
		}
	})
}
