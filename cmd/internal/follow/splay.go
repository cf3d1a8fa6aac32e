package follow

import (
	"context"
	"math/rand/v2"
	"time"
)

// splayed returns a function that calls publish after a random delay below limit. Since publish reads the keys only then,
// a value that is reverted during the delay never takes effect on this host.
func splayed(ctx context.Context, limit time.Duration, publish func()) func() {
	if limit == 0 {
		return publish
	}
	return func() {
		sleep(ctx, rand.N(limit))
		if ctx.Err() == nil {
			publish()
		}
	}
}
