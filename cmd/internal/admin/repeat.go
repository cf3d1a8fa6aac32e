package admin

import (
	"context"
	"errors"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	attemptTimeout = 15 * time.Second       // for one attempt
	retryDelay     = 500 * time.Millisecond // between attempts
	remindAfter    = 10 * time.Second       // minimum time between two reports of why a command is waiting
)

// notYet is a reason to try again later.
type notYet string

func (e notYet) Error() string { return string(e) }

// retry calls try until it returns something other than a [notYet], or ctx is done. It reports each
// new reason, except within remindAfter of the last report.
func retry(ctx context.Context, lastReport time.Time, report func(error), try func(context.Context) error) error {
	for last := ""; ; {
		trying, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := try(trying)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			err = notYet("the node does not respond")
		}
		if _, wait := errors.AsType[notYet](err); !wait {
			return err
		}
		if err.Error() != last && time.Since(lastReport) > remindAfter {
			report(err)
			last, lastReport = err.Error(), time.Now()
		}
		if !timing.Sleep(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}
