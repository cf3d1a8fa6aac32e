package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"
)

// rejectionTimeout is how long a command keeps trying with credentials that only a restart can
// replace. It outlasts a mistake in the server's users that is corrected immediately. It is a
// variable for tests.
var rejectionTimeout = 30 * time.Second

// rejectionReminder is the interval between two warnings about the same rejection.
const rejectionReminder = time.Minute

var errGaveUp = errors.New("restart this command with the current credentials, or pass --password-file, which is read again on every reconnect")

// UntilRejected returns a context that also ends once the servers keep rejecting credentials that
// are not in a file, so that the command exits and its supervisor restarts it with new ones. Call
// it before [Open], and use [Rejection] for the reason. A command that would have to stop the
// user's program does not call it, and keeps trying.
func (c *ServerFlags) UntilRejected(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	c.giveUp = cancel
	return ctx, func() { cancel(nil) }
}

// Rejection returns the error with which a context of [ServerFlags.UntilRejected] has ended, or nil
// if it was not a rejection.
func Rejection(ctx context.Context) error {
	if err := context.Cause(ctx); errors.Is(err, errGaveUp) {
		return err
	}
	return nil
}

// credentialsFile returns the file that holds the credentials, or "" if they cannot change while
// the command runs.
func (c *ServerFlags) credentialsFile() string {
	if c.User != "" || strings.Contains(c.Server, "@") {
		if _, piped := pipedPasswords.Load(c.PasswordFile); piped {
			return ""
		}
		return c.PasswordFile
	}
	return cmp.Or(c.Creds, c.Nkey, c.TLSCert)
}

// rejections reports the attempts to reconnect that a server has rejected. Only the connection's
// handlers use it, and they run one at a time.
type rejections struct {
	reporter *Reporter
	file     string      // see [ServerFlags.credentialsFile]
	giveUp   func(error) // nil to keep trying

	since  time.Time // first rejected login since the last connection
	warned time.Time
}

// noteSuccess ends a series of rejections.
func (r *rejections) noteSuccess() { r.since, r.warned = time.Time{}, time.Time{} }

// noteFailure records an attempt that has failed. It ignores outages.
func (r *rejections) noteFailure(err error, now time.Time) {
	advice := rejectionAdvice(err)
	if advice == "" {
		return
	}
	if errors.As(err, new(tls.RecordHeaderError)) { // TLS has worked with the balancer, so this is another address
		advice = "; if that is a node behind the load balancer, start the nodes with --no-advertise"
	}
	if errors.Is(err, natsgo.ErrAuthorization) {
		err = natsgo.ErrAuthorization // servers differ in their spelling
		if r.since.IsZero() {
			r.since = now
		}
		switch {
		case r.file != "":
			advice = "; retrying until the server accepts the credentials in " + r.file
		case r.giveUp == nil:
			advice = "; " + errGaveUp.Error()
		case now.Sub(r.since) < rejectionTimeout:
			advice = fmt.Sprintf("; exiting unless the server accepts the credentials within %v", rejectionTimeout)
		default:
			r.giveUp(fmt.Errorf("the server has rejected the credentials for %v; %w", rejectionTimeout, errGaveUp))
			return
		}
	}
	if now.Sub(r.warned) >= rejectionReminder {
		r.warned = now
		r.reporter.Printf("cannot reconnect: %v%s", err, advice)
	}
}
