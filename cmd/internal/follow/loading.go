package follow

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// stallLimit is how long a node may pause while it sends the initial keys, once --wait has expired.
const stallLimit = 10 * time.Second

var errStalled = errors.New("a node started to send the keys, but then stopped; check its log and the network")

// whileLoading returns a context that ends with ctx, or when wait has ended and keys no longer arrive. --wait limits the
// time until a node responds, not the time that a million keys take. The caller sets arriving whenever a key arrives.
func whileLoading(ctx, wait context.Context, arriving *atomic.Bool) (context.Context, context.CancelFunc) {
	loading, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(wait, func() {
		cause := context.Cause(wait)
		for loading.Err() == nil && arriving.Swap(false) {
			cause = errStalled
			sleep(loading, stallLimit)
		}
		cancel(cause)
	})
	return loading, func() {
		stop()
		cancel(nil)
	}
}
