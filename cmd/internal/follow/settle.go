package follow

import (
	"context"
	"time"
)

// settle calls tell when nothing has changed for the time quiet, so that changes close to each other are told once. If
// changes go on, it waits mostSettles times as long at most.
func settle(ctx context.Context, changed <-chan struct{}, quiet time.Duration, tell func()) {
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		end := time.After(maxSettles * quiet)
		for more := true; more; {
			select {
			case <-changed:
			case <-time.After(quiet):
				more = false
			case <-end:
				more = false
			case <-ctx.Done():
				return
			}
		}
		tell()
	}
}
