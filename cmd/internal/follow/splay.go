package follow

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// splayed returns a function that calls publish after a random delay up to limit. Since publish
// reads the keys only then, a value that is reverted during the delay never takes effect on this
// host.
func splayed(ctx context.Context, limit time.Duration, publish func()) func() {
	if limit == 0 {
		return publish
	}
	return func() {
		if timing.Sleep(ctx, timing.Between(0, limit)) {
			publish()
		}
	}
}
