// Package connection looks after the NATS connection of a client: it routes replies, finds out what
// the user may do, probes a silent server, and decides when to move to another one. leave.go lists
// every reason for that.
//
// A request calls [Conn.Ready] and [Conn.Expect], and reports each attempt with [Conn.Served] or
// [Conn.Failed]. While the client has watches, a [Monitor] runs, which knows them only as
// [Watches].
package connection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/congestion"
)

// MaxRetry limits every request. Nodes remember a request ID for five minutes. After that, a
// retry could no longer learn the outcome of its write.
const MaxRetry = 4 * time.Minute

// Options configures a [Conn]. Every field is required.
type Options struct {
	Subjects   protocol.Subjects
	Timeout    time.Duration // of a request without a deadline
	Logger     *slog.Logger
	Congestion *congestion.Estimator
	CheckOpen  func() error // returns an error once the client is closed
}

// Conn is a client's connection to one NATS server after another. Any goroutine may call its
// methods. Except for WithTimeout, Suspect and ProbingUntil, they can wait seconds for the lock of
// nats.go; see [Interruptible].
type Conn struct {
	InFlight atomic.Int64 // bytes of the requests in flight, which a probe's ping may be queued behind

	nc              *nats.Conn
	o               Options
	replies         replyMux
	inboxAllowed    atomic.Bool               // the last check found that the user may subscribe to the inbox
	permissionCheck chan struct{}             // serializes probePermission, because nats.go keeps only the last error
	probeDeadline   atomic.Pointer[time.Time] // when the most impatient running probe gives up; nil if there is none

	leaving sync.Mutex // held while deciding to leave a server
	servers knownServers
	deadEnd deadEndRule
	mirrors sync.Map // a set of *func() bool; see [Conn.LeaveWhile]
}

// New returns the Conn for nc.
func New(nc *nats.Conn, o Options) *Conn {
	c := &Conn{nc: nc, o: o, permissionCheck: make(chan struct{}, 1)}
	c.replies = replyMux{
		nc: nc, ackPrefix: o.Subjects.KV + ".ack.", connClosed: make(chan struct{}),
		subject: nc.NewInbox() + ".*", open: make(map[string]*Reply),
	}
	go func() { c.rememberServers(time.Now()) }() // would block while the connection is being established
	return c
}

// Number identifies the current connection. It starts at 1, and grows with each reconnect.
func (c *Conn) Number() uint64 { return c.nc.Stats().Reconnects + 1 }

// WithTimeout returns ctx with the deadline that applies to every request. If that is the deadline
// of ctx, canceling the result has no effect.
func (c *Conn) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	switch deadline, ok := ctx.Deadline(); {
	case !ok:
		return context.WithTimeout(ctx, c.o.Timeout)
	case time.Until(deadline) > MaxRetry:
		return context.WithTimeout(ctx, MaxRetry)
	}
	return ctx, func() {}
}

// Ready returns an error if a request cannot be sent now, or if the user may not receive the reply.
// It checks the permission before the first request, and again if the inbox may have been revoked.
func (c *Conn) Ready(ctx context.Context) error {
	if err := c.CannotSend(ctx); err != nil {
		return err
	}
	if !c.nc.IsConnected() {
		return NotSent(nats.ErrConnectionReconnecting)
	}
	if c.inboxAllowed.Load() {
		return nil
	}
	if !timing.Acquire(ctx, c.permissionCheck) {
		return NotSent(context.Cause(ctx))
	}
	defer func() { <-c.permissionCheck }()
	if c.inboxAllowed.Load() {
		return nil
	}
	err := c.findInbox(ctx)
	if errors.Is(err, ErrInboxForbidden) {
		return err
	}
	c.inboxAllowed.Store(err == nil)
	return c.CannotSend(ctx)
}

// CannotSend returns why requests can no longer be sent, or nil.
func (c *Conn) CannotSend(ctx context.Context) error {
	switch {
	case ctx.Err() != nil && c.nc.IsReconnecting(): // the missing connection is the reason for the timeout
		return NotSent(fmt.Errorf("%w: %w", nats.ErrConnectionReconnecting, context.Cause(ctx)))
	case ctx.Err() != nil:
		return NotSent(context.Cause(ctx))
	case c.nc.IsClosed():
		return NotSent(c.ClosedError())
	}
	return nil
}

// ClosedError returns the error for a request on a closed connection. It also matches that of
// Options.CheckOpen.
func (c *Conn) ClosedError() error {
	if err := c.o.CheckOpen(); err != nil {
		return fmt.Errorf("%w: %w", err, nats.ErrConnectionClosed)
	}
	return nats.ErrConnectionClosed
}

// Package nats documents these errors.
var (
	ErrNotSent        = errors.New("nats: nothing was sent")
	ErrInboxForbidden = fmt.Errorf("nats: the user may not subscribe to its inbox: %w", nats.ErrPermissionViolation)
)

// Unsent is the error of a request that was not sent.
type Unsent struct {
	Err error // provides the message
	Why error // from nats.go, the context or the check of a key
}

func (e *Unsent) Error() string { return e.Err.Error() }

// Unwrap makes the error match [ErrNotSent] and Why.
func (e *Unsent) Unwrap() []error { return []error{ErrNotSent, e.Err, e.Why} }

// NotSent returns an [Unsent] error with the usual message.
func NotSent(why error) error { return &Unsent{fmt.Errorf("nats: nothing was sent: %w", why), why} }
