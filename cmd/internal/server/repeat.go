package server

import (
	"context"
	"errors"
	"time"
)

const (
	tryTime     = 15 * time.Second       // limit for one try
	tryPause    = 500 * time.Millisecond // between two tries
	remindAfter = 10 * time.Second       // least time between two reasons that a command prints while it waits
)

// notYet is a reason to try again later.
type notYet string

func (e notYet) Error() string { return string(e) }

// repeat calls try until that returns something else than a [notYet], or ctx ends. It says the reasons, but none in the
// first remindAfter after said.
func repeat(ctx context.Context, said time.Time, say func(error), try func(context.Context) error) error {
	for last := ""; ; {
		trying, cancel := context.WithTimeout(ctx, tryTime)
		err := try(trying)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			err = notYet("the node does not respond")
		}
		if _, wait := errors.AsType[notYet](err); !wait {
			return err
		}
		if err.Error() != last && time.Since(said) > remindAfter {
			say(err)
			last, said = err.Error(), time.Now()
		}
		select {
		case <-time.After(tryPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
