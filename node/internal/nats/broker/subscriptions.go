package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/nats"
)

const (
	retryNeeded           = time.Second // retry interval for a subscription that the node needs to serve
	retryOptional         = time.Minute // retry interval for any other, which the operator may deny on purpose
	rejectionsToReconnect = 5           // rejections after which the node reconnects, possibly to another server
)

// anySubject is recorded if the server does not say which subscription it rejected.
const anySubject = ">"

// rejectedSubscriptions records which of the service's subscriptions an external server has
// rejected.
//
// When a server reloads its configuration, it cancels subscriptions that are no longer permitted.
// It does not restore them when a later reload permits them again, and nats.go resubscribes only
// after a reconnect. The node therefore probes the rejected subjects, and reconnects once one is
// allowed.
type rejectedSubscriptions struct {
	needed []string // subjects without which the node cannot serve

	mu       sync.Mutex
	rejected map[string]struct{}
}

// neededSubjects returns the subjects to which a node must be subscribed to serve.
func neededSubjects(s nats.Subjects) []string {
	return []string{s.Beacon(), s.Ack(), s.Reset(), s.KV + ".put.>", s.KV + ".delete.>", s.KV + ".get.>", s.KV + ".stale.get.>"}
}

// follow starts recording the rejections on a connection.
func (s *rejectedSubscriptions) follow(conn *natsgo.Conn) {
	report := conn.ErrorHandler()
	conn.SetErrorHandler(func(conn *natsgo.Conn, sub *natsgo.Subscription, err error) {
		s.note(err)
		report(conn, sub, err)
	})
	// nats.go calls this before it reports any rejection on the new connection.
	reconnected := conn.ReconnectHandler()
	conn.SetReconnectHandler(func(conn *natsgo.Conn) {
		s.mu.Lock()
		clear(s.rejected)
		s.mu.Unlock()
		reconnected(conn)
	})
}

func (s *rejectedSubscriptions) note(err error) {
	action, subject := natserr.Denied(err)
	if errors.Is(err, natsgo.ErrMaxSubscriptionsExceeded) {
		subject = anySubject
	} else if action != natserr.Subscribe {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rejected == nil {
		s.rejected = make(map[string]struct{})
	}
	s.rejected[subject] = struct{}{}
}

// missing returns a rejected subject, preferably a needed one, or "" if there is none.
func (s *rejectedSubscriptions) missing() (subject string, needed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for subject = range s.rejected { // the random order of the map gives each subject its turn
		if subject == anySubject || slices.Contains(s.needed, subject) {
			return subject, true
		}
	}
	return subject, false
}

func (b *Broker) rejection(subject string) string {
	if subject == anySubject {
		return fmt.Sprintf("the NATS server at %s allows the node's connection too few subscriptions; raise max_subscriptions, and restart the server", b.URL())
	}
	return fmt.Sprintf("the NATS server at %s rejects the node's subscription to %s; %s", b.URL(), subject, b.allowSubscriptions())
}

func (b *Broker) allowSubscriptions() string {
	s := b.options.Subjects
	return fmt.Sprintf("allow the user of the node's %s connection to subscribe to %s, %s and $SRV.>", serviceUser, s.AnsweredByNodes()[0], s.PublishedByNodes()[1])
}

// retrySubscriptions probes rejected subscriptions, and reconnects when the server allows one.
func (b *Broker) retrySubscriptions(ctx context.Context) {
	tick := time.NewTicker(retryNeeded)
	defer tick.Stop()
	var asked time.Time
	var times int // consecutive checks that found a needed subject rejected
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		subject, needed := b.rejected.missing()
		if needed {
			if times == 0 {
				logging.Unlimited(b.log).Warn("cannot serve: " + b.rejection(subject))
			}
			times++
		} else if times > 0 && b.Service.IsConnected() {
			b.log.Info("the NATS server allows the node's subscriptions again")
			times = 0
		}
		// Retrying after max_subscriptions is pointless: only a server restart changes that limit,
		// and nats.go resubscribes then.
		if subject == "" || subject == anySubject || !needed && time.Since(asked) < retryOptional {
			continue
		}
		asked = time.Now()
		if b.probeSubscription(ctx, subject) || needed && times%rejectionsToReconnect == 0 {
			_ = b.Service.ForceReconnect() // its only error is that the connection is closed
		}
	}
}

// probeSubscription reports whether the server lets the node's service subscribe to subject.
// Messages that arrive on the probe are dropped, as they would be without it.
func (b *Broker) probeSubscription(ctx context.Context, subject string) bool {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	before := b.Service.LastError()
	sub, err := b.Service.SubscribeSync(subject)
	if err != nil {
		return false
	}
	defer sub.Unsubscribe() // an error means that the server rejected the subscription
	if err := b.Service.FlushWithContext(ctx); err != nil {
		return false
	}
	return b.Service.LastError() == before
}
