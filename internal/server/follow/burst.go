package follow

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Limits of a [burst].
const (
	burstBytes = 4 << 20
	burstTime  = 25 * time.Millisecond
	// longestYield keeps a full link from stopping the replies altogether.
	longestYield = time.Second
)

// burst limits the rate of replies that need no acknowledgement. A large value for a thousand
// clients would otherwise pile up in the NATS server, and in the routes that also carry writes.
type burst struct {
	lock  chan struct{} // one slot, held during a pause, which applies to all senders; a mutex would stop a test's clock
	began time.Time
	bytes int
}

func newBurst() *burst { return &burst{lock: make(chan struct{}, 1)} }

// spend counts bytes that were sent. After each burstBytes, it waits for the rest of burstTime, and
// then while the link is full. linkIsFull may be nil.
func (b *burst) spend(ctx context.Context, bytes int, linkIsFull func() bool) {
	b.lock <- struct{}{}
	defer func() { <-b.lock }()
	if b.bytes += bytes; b.bytes < burstBytes {
		return
	}
	timing.Sleep(ctx, burstTime-time.Since(b.began))
	for range longestYield / burstTime {
		if linkIsFull == nil || !linkIsFull() || !timing.Sleep(ctx, burstTime) {
			break
		}
	}
	b.began, b.bytes = time.Now(), 0
}
