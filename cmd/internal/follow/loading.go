package follow

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/timing"
)

// stallTimeout is how long a node may pause while it sends the initial keys, once --wait has expired.
const stallTimeout = 10 * time.Second

var errStalled = errors.New("a node started to send the keys, but then stopped; check its log and the network")

// whileLoading returns a context that ends with ctx, or once wait has ended and keys have stopped arriving. --wait limits
// the time until a node responds, not the time to load a million keys. The caller sets arriving whenever a key arrives.
func whileLoading(ctx, wait context.Context, arriving *atomic.Bool) (context.Context, context.CancelFunc) {
	loading, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(wait, func() {
		cause := context.Cause(wait)
		for loading.Err() == nil && arriving.Swap(false) {
			cause = errStalled
			timing.Sleep(loading, stallTimeout)
		}
		cancel(cause)
	})
	return loading, func() {
		stop()
		cancel(nil)
	}
}
