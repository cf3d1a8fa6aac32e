package nats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/natserr"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/internal/congestion"
	"github.com/watchcast/watchcast/nats/protocol"
)

// The actions that need a permission.
const (
	toPublish   = natserr.Publish
	toSubscribe = natserr.Subscribe
)

const (
	// maxPermissionProbes limits the retries of a probe whose result is overwritten by an unrelated error.
	maxPermissionProbes = 10

	// headerPermissionProbe marks a request that only tests the permission to send it. Nodes reject the unknown
	// header, so the request has no effect.
	headerPermissionProbe = "Kv-Asking"
)

// lastDenied reports whether the connection's last error denies this action on this subject. nats.go keeps only the
// last error.
func (c *Client) lastDenied(what natserr.Action, subject string) bool {
	action, denied := natserr.Denied(c.o.Conn.LastError())
	return action == what && denied == subject
}

// denied reports whether the NATS server denied this action on this subject. before is the connection's last error
// before the action. Call it only after the server has processed the action.
//
// A newer permission error for something else may have overwritten the relevant one. In that case denied probes the
// permission.
func (c *Client) denied(ctx context.Context, before error, what natserr.Action, subject string) (denied bool) {
	// An earlier denial applies only to the subscription to beacons, which nothing has renewed.
	isNew := c.deniedSince(before)
	if c.lastDenied(what, subject) {
		return isNew || subject == c.o.Subjects.Beacon()
	}
	if !isNew {
		return false
	}
	if acquire(ctx, c.permissionCheck) {
		defer func() { <-c.permissionCheck }()
		denied, _ = c.probePermission(ctx, what, subject) // after an error the permission is unknown
	}
	return denied
}

// probePermission tests whether the user may perform an action on a subject. It retries if the NATS server denies
// something else at the same time. The caller must hold permissionCheck. An error means that there is no connection
// or that ctx has ended.
func (c *Client) probePermission(ctx context.Context, what natserr.Action, subject string) (denied bool, err error) {
	for range maxPermissionProbes {
		before := c.o.Conn.LastError()
		if err := c.tryAction(ctx, what, subject); err != nil {
			return false, err
		}
		if !c.deniedSince(before) { // an earlier denial may no longer apply
			return false, nil
		}
		if c.lastDenied(what, subject) {
			return true, nil
		}
	}
	return false, nil // unknown, so assume that the action is allowed
}

// deniedSince reports whether the NATS server has denied anything since the connection's last error was before.
func (c *Client) deniedSince(before error) bool {
	last := c.o.Conn.LastError()
	return errors.Is(last, nats.ErrPermissionViolation) && last != before
}

// tryAction publishes or subscribes without any effect, so that the NATS server reports a missing
// permission.
func (c *Client) tryAction(ctx context.Context, what natserr.Action, subject string) error {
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

// checkSubscriptions returns an error if the NATS server rejected the subscription to a watch's events or to beacons.
// Call it after a flush. before is the connection's last error before subscribing.
func (c *Client) checkSubscriptions(ctx context.Context, before error, events string) error {
	last := c.o.Conn.LastError()
	if errors.Is(last, nats.ErrMaxSubscriptionsExceeded) && !errors.Is(before, nats.ErrMaxSubscriptionsExceeded) {
		return subscribeError(events, nats.ErrMaxSubscriptionsExceeded) // the error does not identify the subscription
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
		return &natserr.Forbidden{Text: "this user may not subscribe to " + subject, Subject: subject, Err: err}
	}
	return fmt.Errorf("nats: subscribe to %s: %w", subject, err)
}

// revokedSubs detects subscriptions that the NATS server revoked in a configuration reload. If a later reload allows
// one again, neither the server nor nats.go restores it on the same connection. Only one goroutine uses a
// revokedSubs.
type revokedSubs struct {
	last     error          // the connection's last error that was examined
	subjects []string       // of the revoked subscriptions
	next     time.Time      // when to probe them again
	backoff  timing.Backoff // between probes
	bundles  bool           // a denied subscription may have been one to bundles, so the watches use events
}

// maxProbedSubjects limits how many other subjects are probed after one was denied.
const maxProbedSubjects = 100

// check looks for revoked subscriptions, whose watches become stale. While there are any, the watches poll for
// changes. When one is allowed again, check makes the client reconnect.
func (t *revokedSubs) check(ctx context.Context, c *Client) {
	if last := c.o.Conn.LastError(); last != t.last {
		t.last = last
		if action, subject := natserr.Denied(last); action == toSubscribe { // nats.go knows only the last one of several
			onlySlow := fromView(c.monitor, func(v *leaderView) bool { return v.slowSuffices(time.Now()) })
			optional := isInbox(subject) || subject == c.o.Subjects.SlowBeacon() && !onlySlow // see findInbox
			t.bundles = t.bundles || !optional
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
	t.next = time.Now().Add(t.backoff.Next(protocol.BeaconPeriod, max(c.o.Verify, protocol.BeaconPeriod)))
	c.eachWatch(func(w *Watch) {
		w.resyncFor(resyncReason{cause: "the NATS server rejected a subscription"})
	})
}

// renew makes the client reconnect, which renews all subscriptions.
func (t *revokedSubs) renew(c *Client) {
	t.subjects = nil
	c.reconnect(slog.LevelDebug, "a subscription is allowed again; reconnecting to renew it", func() bool { return true })
}

// examine finds out which subscriptions were revoked, after the NATS server denied subject.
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
		t.next = time.Now()
		t.backoff.Reset()
	}
	t.subjects = refused
	if len(refused) == 0 {
		return
	}
	c.eachWatch(func(w *Watch) {
		if subject := c.o.Subjects.Events(w.pattern); slices.Contains(refused, subject) {
			w.setRevoked("the NATS server rejected the subscription to " + subject)
		}
		w.resyncFor(resyncReason{cause: "the NATS server terminated a subscription", loss: true})
	})
}

// deniedSubjects returns the subjects that the user may not subscribe to. An error means that the server did not
// reply.
func (c *Client) deniedSubjects(ctx context.Context, subjects []string) (refused []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, congestion.MinPingTimeout)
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

// subscribed returns the distinct subjects that the client and its watches subscribe to.
func (c *Client) subscribed() []string {
	subjects := []string{c.o.Subjects.Beacon()}
	c.eachWatch(func(w *Watch) { subjects = append(subjects, c.o.Subjects.Events(w.pattern)) })
	slices.Sort(subjects)
	return slices.Compact(subjects)
}
