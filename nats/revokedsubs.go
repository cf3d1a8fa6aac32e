package nats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// revokedSubs detects that the broker has ended subscriptions because its configuration was
// changed and forbids them. If a later configuration allows one again, neither the
// broker nor the client library renews it on the same connection. Only one goroutine uses
// revokedSubs.
type revokedSubs struct {
	last     error         // the connection's last error that was examined
	subjects []string      // subjects of the subscriptions that were ended
	next     time.Time     // when to ask the broker again
	pause    time.Duration // after that
	bundles  bool          // the broker has refused a subscription, perhaps one to bundles, so the watches use events
}

// mostAsked is how many subjects the broker is asked about after it has refused one.
const mostAsked = 100

// check looks for subscriptions that were ended, which makes their watches stale. As long as there is one, the watches ask
// the leader for changes at intervals. When the broker allows one again, check makes the client reconnect.
func (t *revokedSubs) check(ctx context.Context, c *Client) {
	if last := c.o.Conn.LastError(); last != t.last {
		t.last = last
		if subject := refusedSubscription(last); subject != "" { // the client library knows only the last one of several
			t.bundles = t.bundles || !isInbox(subject) // see findInbox
			t.examine(ctx, c, subject)
		}
	}
	if len(t.subjects) == 0 || time.Now().Before(t.next) {
		return
	}
	refused, err := c.refusedOf(ctx, t.subjects)
	t.last = c.o.Conn.LastError()
	if err == nil && len(refused) < len(t.subjects) {
		t.renew(c)
		return
	}
	t.next, t.pause = time.Now().Add(t.pause), min(2*t.pause, max(c.o.Verify, protocol.BeaconPeriod))
	c.each(func(w *Watch) {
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
	refused, err := c.refusedOf(ctx, append(slices.Clip(ended), others[:min(len(others), mostAsked)]...))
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
		t.next, t.pause = time.Now(), protocol.BeaconPeriod
	}
	if t.subjects = refused; len(refused) == 0 {
		return
	}
	c.each(func(w *Watch) {
		if subject := c.o.Subjects.Events(w.pattern); slices.Contains(refused, subject) {
			w.refuse("the NATS server rejected the subscription to " + subject)
		}
		w.resyncFor(resyncReason{cause: "the NATS server terminated a subscription", loss: true})
	})
}

// refusedOf returns the subjects to which the broker allows no subscription. The error means that it did not answer.
func (c *Client) refusedOf(ctx context.Context, subjects []string) (refused []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	if !enter(ctx, c.permissionCheck) {
		return nil, context.Cause(ctx)
	}
	defer func() { <-c.permissionCheck }()
	for _, subject := range subjects {
		denied, err := c.askBroker(ctx, toSubscribe, subject)
		if err != nil {
			return refused, err
		}
		if denied {
			refused = append(refused, subject)
		}
	}
	return refused, nil
}

// refusedSubscription returns the subject of the subscription that err refuses, or "".
func refusedSubscription(err error) (subject string) {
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
	c.each(func(w *Watch) { subjects = append(subjects, c.o.Subjects.Events(w.pattern)) })
	slices.Sort(subjects)
	return slices.Compact(subjects)
}
