package nats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// Actions that a user may lack the permission for, as the broker names them in its errors,
// followed by the subject.
const (
	toPublish   = "Publish to "
	toSubscribe = "Subscription to "
)

const (
	// maxPermissionProbes is how often the broker is asked about a permission if its last error is about
	// another one each time.
	maxPermissionProbes = 10

	// headerPermissionProbe marks a request that is sent only to learn whether the user may send it.
	// Nodes refuse this unknown header, so the request has no effect.
	headerPermissionProbe = "Kv-Asking"
)

// refused reports whether the connection's last error is the refusal of this action on this
// subject. The client library keeps only the last error.
func (c *Client) lastDenied(what, subject string) bool {
	last := c.o.Conn.LastError()
	return errors.Is(last, nats.ErrPermissionViolation) && strings.Contains(last.Error(), what+strconv.Quote(subject))
}

// denied reports whether the broker has refused this action on this subject. Before is the
// connection's last error before the action. Call denied only after the broker has processed the
// request.
//
// If the last error is a newer refusal of something else, it may have replaced the one that
// denied looks for. Then denied asks the broker again.
func (c *Client) denied(ctx context.Context, before error, what, subject string) (denied bool) {
	if c.lastDenied(what, subject) {
		return true
	}
	if !c.deniedSince(before) {
		return false
	}
	if acquire(ctx, c.permissionCheck) {
		defer func() { <-c.permissionCheck }()
		denied, _ = c.probePermission(ctx, what, subject) // after an error the permission is unknown
	}
	return denied
}

// probePermission asks the broker whether the user may perform an action on a subject, up to maxPermissionProbes times if the broker has
// refused something else at the same time. The caller has to hold permissionCheck. The error means that there is no
// connection or that ctx has ended.
func (c *Client) probePermission(ctx context.Context, what, subject string) (denied bool, err error) {
	for range maxPermissionProbes {
		before := c.o.Conn.LastError()
		if err := c.tryAction(ctx, what, subject); err != nil {
			return false, err
		}
		if !c.deniedSince(before) { // an earlier refusal may be over
			return false, nil
		}
		if c.lastDenied(what, subject) {
			return true, nil
		}
	}
	return false, nil // unknown, so assume that the action is allowed
}

// deniedSince reports whether the broker has refused something since before, the connection's
// last error at an earlier time.
func (c *Client) deniedSince(before error) bool {
	last := c.o.Conn.LastError()
	return errors.Is(last, nats.ErrPermissionViolation) && last != before
}

// tryAction publishes or subscribes without any effect, so that the broker reports a missing
// permission.
func (c *Client) tryAction(ctx context.Context, what, subject string) error {
	if what == toPublish {
		if err := c.o.Conn.PublishMsg(&nats.Msg{Subject: subject, Header: nats.Header{headerPermissionProbe: {""}}}); err != nil {
			return err
		}
		return c.flush(ctx)
	}
	sub, err := c.o.Conn.Subscribe(subject, func(*nats.Msg) {})
	if err != nil {
		return err
	}
	defer sub.Unsubscribe() // fails only if the connection is closed
	return c.flush(ctx)
}

// checkSubscriptions returns an error if the broker has refused the subscription to a watch's
// events or to beacons. Call it after a flush. Before is the connection's last error
// before the subscriptions were made.
func (c *Client) checkSubscriptions(ctx context.Context, before error, events string) error {
	last := c.o.Conn.LastError()
	if errors.Is(last, nats.ErrMaxSubscriptionsExceeded) && !errors.Is(before, nats.ErrMaxSubscriptionsExceeded) {
		return subscribeError(events, nats.ErrMaxSubscriptionsExceeded) // the broker does not name the subscription
	}
	for _, s := range []string{events, c.o.Subjects.Beacon()} {
		if c.denied(ctx, before, toSubscribe, s) {
			return subscribeError(s, nats.ErrPermissionViolation)
		}
	}
	return nil
}

func subscribeError(subject string, err error) error {
	if errors.Is(err, nats.ErrPermissionViolation) {
		return fmt.Errorf("nats: this user may not subscribe to %s: %w", subject, err)
	}
	return fmt.Errorf("nats: subscribe to %s: %w", subject, err)
}

// revokedSubs detects that the broker has ended subscriptions because its configuration was
// changed and forbids them. If a later configuration allows one again, neither the
// broker nor the client library renews it on the same connection. Only one goroutine uses
// revokedSubs.
type revokedSubs struct {
	last     error         // the connection's last error that was examined
	subjects []string      // subjects of the subscriptions that were ended
	next     time.Time     // when to ask the broker again
	backoff  time.Duration // after that
	bundles  bool          // the broker has refused a subscription, perhaps one to bundles, so the watches use events
}

// maxProbedSubjects is how many subjects the broker is asked about after it has refused one.
const maxProbedSubjects = 100

// check looks for subscriptions that were ended, which makes their watches stale. As long as there is one, the watches ask
// the leader for changes at intervals. When the broker allows one again, check makes the client reconnect.
func (t *revokedSubs) check(ctx context.Context, c *Client) {
	if last := c.o.Conn.LastError(); last != t.last {
		t.last = last
		if subject := deniedSubscription(last); subject != "" { // the client library knows only the last one of several
			t.bundles = t.bundles || !isInbox(subject) // see findInbox
			t.examine(ctx, c, subject)
		}
	}
	if len(t.subjects) == 0 || time.Now().Before(t.next) {
		return
	}
	refused, err := c.deniedSubjects(ctx, t.subjects)
	t.last = c.o.Conn.LastError()
	if err == nil && len(refused) < len(t.subjects) {
		t.renew(c)
		return
	}
	t.next, t.backoff = time.Now().Add(t.backoff), min(2*t.backoff, max(c.o.Verify, protocol.BeaconPeriod))
	c.eachWatch(func(w *Watch) {
		w.resyncFor(resyncReason{cause: "the NATS server rejected a subscription"})
	})
}

// renew makes the client reconnect, which renews all subscriptions.
func (t *revokedSubs) renew(c *Client) {
	t.subjects = nil
	c.o.Conn.ForceReconnect() // fails only if the connection is closed
}

// examine finds out which subscriptions the broker has ended when it refused a subject.
func (t *revokedSubs) examine(ctx context.Context, c *Client, subject string) {
	ended, others := t.subjects, c.subscribed()
	if slices.Contains(others, subject) && !slices.Contains(ended, subject) {
		ended = append(slices.Clip(ended), subject)
	}
	others = slices.DeleteFunc(others, func(s string) bool { return slices.Contains(ended, s) })
	refused, err := c.deniedSubjects(ctx, append(slices.Clip(ended), others[:min(len(others), maxProbedSubjects)]...))
	t.last = c.o.Conn.LastError()
	for _, s := range ended {
		switch {
		case slices.Contains(refused, s):
		case err != nil: // the next check asks again
			refused = append(refused, s)
		default: // it is allowed again already
			t.renew(c)
			return
		}
	}
	if len(t.subjects) == 0 {
		t.next, t.backoff = time.Now(), protocol.BeaconPeriod
	}
	if t.subjects = refused; len(refused) == 0 {
		return
	}
	c.eachWatch(func(w *Watch) {
		if subject := c.o.Subjects.Events(w.pattern); slices.Contains(refused, subject) {
			w.setRevoked("the NATS server rejected the subscription to " + subject)
		}
		w.resyncFor(resyncReason{cause: "the NATS server terminated a subscription", loss: true})
	})
}

// deniedSubjects returns the subjects to which the broker allows no subscription. The error means that it did not answer.
func (c *Client) deniedSubjects(ctx context.Context, subjects []string) (refused []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if !acquire(ctx, c.permissionCheck) {
		return nil, context.Cause(ctx)
	}
	defer func() { <-c.permissionCheck }()
	for _, subject := range subjects {
		denied, err := c.probePermission(ctx, toSubscribe, subject)
		if err != nil {
			return refused, err
		}
		if denied {
			refused = append(refused, subject)
		}
	}
	return refused, nil
}

// deniedSubscription returns the subject of the subscription that err refuses, or "".
func deniedSubscription(err error) (subject string) {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return ""
	}
	_, quoted, _ := strings.Cut(err.Error(), toSubscribe)
	fmt.Sscanf(quoted, "%q", &subject)
	return subject
}

// subscribed returns the subjects to which the client itself or one of its watches subscribes, each once.
func (c *Client) subscribed() []string {
	subjects := []string{c.o.Subjects.Beacon()}
	c.eachWatch(func(w *Watch) { subjects = append(subjects, c.o.Subjects.Events(w.pattern)) })
	slices.Sort(subjects)
	return slices.Compact(subjects)
}
