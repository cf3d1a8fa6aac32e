package request

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/client/batches"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// PartsFlags are the flags of the commands that can change many keys.
type PartsFlags struct {
	Atomic  bool `env:"-" xor:"parts" help:"Make all changes in one revision, or change nothing. This is the default. The limit is 4,096 keys and normally 1 MiB."`
	InParts bool `name:"in-parts" env:"-" xor:"parts" help:"Write batches of up to 128 keys (1,152 for delete), for a change of any size. Consumers see the states in between, and a failure leaves one."`
}

// Bulk is a [Request] that can change many keys.
type Bulk struct {
	PartsFlags
	MessageFlag
	Request
}

// MaxPlans is how often a command plans its changes, if keys keep changing before it writes.
const MaxPlans = 5

// Advice says what to do if a change cannot be written as one revision.
type Advice struct {
	TooLarge  string
	Forbidden string // the user may not send the batch
	Contended string // keys keep changing
}

const orInParts = "pass --in-parts to use several revisions"

// UseParts is the advice of the commands with [PartsFlags].
var UseParts = Advice{TooLarge: "change less at a time, or " + orInParts, Forbidden: orInParts, Contended: "try again, or " + orInParts}

var errTooMany = &nats.Error{Code: nats.CodeTooLarge, Description: fmt.Sprintf("more than %d keys would change", nats.MaxLargeOperations)}

// CheckCount rejects more changes than any cluster accepts in one revision, unless --in-parts is
// set.
func (f PartsFlags) CheckCount(ctx context.Context, changes int) error {
	if !f.InParts && changes > nats.MaxLargeOperations {
		return AtomicFailure(ctx, errTooMany)
	}
	return nil
}

// CheckRequest rejects operations that cannot be sent in one request, unless --in-parts is set.
func (r *Bulk) CheckRequest(ctx context.Context, operations []nats.Operation) error {
	if err := r.CheckOneRequest(operations); err != nil && !r.InParts {
		return AtomicFailure(ctx, err)
	}
	return nil
}

// CheckOneRequest returns why operations cannot be sent in one request, for [Advice.Explain].
// Only the leader knows its other limits, so a dry run cannot check those.
func (r *Request) CheckOneRequest(operations []nats.Operation) error {
	if len(operations) > nats.MaxLargeOperations {
		return errTooMany
	}
	if size := PayloadSize(operations); size > r.MaxPayload() {
		reason := fmt.Sprintf("the request would be %d bytes; the NATS server accepts %d besides the headers", size, r.MaxPayload())
		return &nats.Error{Code: nats.CodeTooLarge, Description: reason}
	}
	return nil
}

// PayloadSize returns the size of the request that [Request.SendAsOne] would send, without its
// headers.
func PayloadSize(operations []nats.Operation) int {
	if batches.IsSingleWrite(operations) {
		return len(operations[0].Value)
	}
	data, _ := protocol.EncodeBatch(operations) // fails only for invalid keys, and these were checked or read from the store
	return len(data)
}

// MaxPayload returns the largest [PayloadSize] that the NATS server accepts.
func (r *Request) MaxPayload() int {
	const headers = 600 // a request ID, a window, and the longest author and message
	return int(r.Session.Conn.MaxPayload()) - headers
}

// PlanError means that a command could not plan its changes again, and so has written nothing.
type PlanError struct{ Err error }

func (e PlanError) Error() string { return e.Err.Error() }

// WriteOneRevision calls write, which applies a plan atomically. While its error shows that the
// plan is outdated, it continues with the result of replan, up to [MaxPlans] plans in all. It
// returns the last plan that it sent. The error is a [PlanError], or that of the write, for
// [AtomicFailure].
func WriteOneRevision[Plan any](plan Plan, write func(Plan) error, outdated func(error) bool, replan func(Plan) (Plan, error)) (Plan, error) {
	for plans := 1; ; plans++ {
		if err := write(plan); !outdated(err) || plans == MaxPlans {
			return plan, err
		}
		next, err := replan(plan)
		if err != nil {
			return plan, PlanError{err}
		}
		plan = next
	}
}

// SendAsOne applies operations, which are on different keys, atomically. It returns their revision,
// or 0 if there are none.
func (r *Request) SendAsOne(ctx context.Context, c *nats.Client, operations []nats.Operation) (revision uint64, err error) {
	switch n := len(operations); {
	case n == 0:
		return 0, nil
	case n > nats.MaxLargeOperations:
		return 0, errTooMany
	case n > 1 && n <= nats.MaxOperations: // as much time as its parts would have had; the client allows for a longer batch itself
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeout*time.Duration(1+batches.Size(operations)/batches.MaxBytes))
		defer cancel()
	}
	return nats.Internal(private.Key{}).Apply(ctx, c, operations)
}

// Rejected reports whether a write failed for a reason, and certainly changed nothing.
func Rejected(err, reason error) bool {
	return errors.Is(err, reason) && !errors.Is(err, nats.ErrUnknownOutcome)
}

// Vanished reports whether a write changed nothing, because a key that it would delete no longer
// exists.
func Vanished(err error) bool { return Rejected(err, nats.ErrNotFound) }

// AtomicFailure explains why a write of one revision failed, and what to do.
func AtomicFailure(ctx context.Context, err error) error { return UseParts.Explain(ctx, err) }

// Explain says why a write of one revision failed, and what to do.
func (a Advice) Explain(ctx context.Context, err error) error {
	code, reason, advice := nats.CodeInternal, connect.ErrorText(err), ""
	if rejection, coded := errors.AsType[*nats.Error](err); coded {
		code, reason = rejection.Code, rejection.Description
	}
	const allOrNone = "either all changes take effect or none, possibly later; to see whether they have so far, rerun the command with --dry-run"
	switch unknown := errors.Is(err, nats.ErrUnknownOutcome); {
	case unknown && ctx.Err() != nil:
		return Partial(errors.New("interrupted; " + allOrNone))
	case unknown:
		return errors.New("no node confirmed the write in time; " + allOrNone)
	case ctx.Err() != nil:
		return Partial(errors.New("interrupted; nothing was changed"))
	case errors.Is(err, nats.ErrRequestForbidden):
		return fmt.Errorf("%w; nothing was changed; if you may write each key, but not all in one batch, %s", err, a.Forbidden)
	case code == nats.CodeNotFound:
		code, reason, advice = nats.CodeConflict, "keys that were to be deleted kept vanishing ("+reason+")", "; "+a.Contended
	case code == nats.CodeTooLarge:
		reason, advice = "the change is too large for one revision ("+reason+")", "; "+a.TooLarge
	}
	return &nats.Error{Code: code, Description: reason + "; nothing was changed" + advice}
}

// MayHaveWritten reports whether a command that wrote n changes before err has something to undo.
func MayHaveWritten(n int, err error) bool { return n > 0 || errors.Is(err, nats.ErrUnknownOutcome) }

// UsualValueLimit is the size limit for a value in a cluster with the default --max-payload.
const UsualValueLimit = 1<<20 - 4<<10
