package follow

import (
	"context"
	"time"
)

// settle debounces changes: it calls notify once there has been no change for quiet. If changes
// keep coming, it waits at most maxSettles times that long.
func settle(ctx context.Context, changed <-chan struct{}, quiet time.Duration, notify func()) {
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		deadline := time.After(maxSettles * quiet)
		for more := true; more; {
			select {
			case <-changed:
			case <-time.After(quiet):
				more = false
			case <-deadline:
				more = false
			case <-ctx.Done():
				return
			}
		}
		notify()
	}
}
