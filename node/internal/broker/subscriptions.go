package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/nats"
)

const (
	retryNeeded         = time.Second // period for a subscription that the node needs to serve
	retryOptional       = time.Minute // period for any other one, which the operator may refuse on purpose
	refusalsToReconnect = 5           // refusals after which the node reconnects, perhaps to another broker
)

// anySubject is recorded if the broker does not say which subscription it refuses.
const anySubject = ">"

// refusedSubscriptions records which subscriptions an external broker refuses the node's service.
//
// When a broker reloads its configuration, it ends the subscriptions that its users are not allowed any
// more. It does not restore them when a later reload allows them, and nats.go subscribes again only
// after a reconnect. So the node tries refused subscriptions again, and reconnects when one is allowed.
type refusedSubscriptions struct {
	needed []string // subjects without which the node cannot serve

	mu      sync.Mutex
	refused map[string]struct{}
}

// neededSubjects returns the subjects to which a node must be subscribed to serve.
func neededSubjects(s nats.Subjects) []string {
	return []string{s.Beacon(), s.Ack(), s.Reset(), s.KV + ".put.>", s.KV + ".delete.>", s.KV + ".get.>", s.KV + ".stale.get.>"}
}

// follow records what the broker refuses on this connection.
func (s *refusedSubscriptions) follow(conn *natsgo.Conn) {
	complain := conn.ErrorHandler()
	conn.SetErrorHandler(func(conn *natsgo.Conn, sub *natsgo.Subscription, err error) {
		s.note(err)
		complain(conn, sub, err)
	})
	// nats.go calls this before it reports any refusal on the new connection.
	conn.SetReconnectHandler(func(*natsgo.Conn) {
		s.mu.Lock()
		defer s.mu.Unlock()
		clear(s.refused)
	})
}

func (s *refusedSubscriptions) note(err error) {
	subject := anySubject
	if !errors.Is(err, natsgo.ErrMaxSubscriptionsExceeded) {
		_, quoted, _ := strings.Cut(err.Error(), "Subscription to ")
		if _, scan := fmt.Sscanf(quoted, "%q", &subject); scan != nil || !errors.Is(err, natsgo.ErrPermissionViolation) {
			return
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refused == nil {
		s.refused = make(map[string]struct{})
	}
	s.refused[subject] = struct{}{}
}

// missing returns a refused subject, preferably one that is needed, or "" if none is refused.
func (s *refusedSubscriptions) missing() (subject string, needed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for subject = range s.refused { // the random order of the map gives each subject its turn
		if subject == anySubject || slices.Contains(s.needed, subject) {
			return subject, true
		}
	}
	return subject, false
}

// Unready returns one line that says why the node cannot receive requests or beacons, or cannot publish, or "" if it can.
func (b *Broker) Unready() string {
	for _, c := range []struct {
		user string
		conn *natsgo.Conn
	}{{serviceUser, b.Service}, {publisherUser, b.Publisher}} {
		switch {
		case c.conn.IsConnected():
		case refusedLogin(c.conn.LastError()):
			return fmt.Sprintf("the NATS server at %s rejects the credentials of the node's %s connection; check that it has this user, with this password or key", b.URL(), c.user)
		default:
			return "no connection to the NATS server at " + b.URL() + "; is it running?"
		}
	}
	if subject, needed := b.refused.missing(); needed {
		return b.refuses(subject)
	}
	return ""
}

func (b *Broker) refuses(subject string) string {
	if subject == anySubject {
		return fmt.Sprintf("the NATS server at %s allows the node's connection too few subscriptions; raise max_subscriptions, and restart the server", b.URL())
	}
	return fmt.Sprintf("the NATS server at %s rejects the node's subscription to %s; %s", b.URL(), subject, b.allowSubscriptions())
}

func (b *Broker) allowSubscriptions() string {
	s := b.options.Subjects
	return fmt.Sprintf("allow the user of the node's %s connection to subscribe to %s, %s and $SRV.>", serviceUser, s.AnsweredByNodes()[0], s.PublishedByNodes()[1])
}

// retrySubscriptions tries refused subscriptions again, and reconnects when the broker allows one.
func (b *Broker) retrySubscriptions(ctx context.Context) {
	tick := time.NewTicker(retryNeeded)
	defer tick.Stop()
	var asked time.Time
	var times int // checks in a row that found a needed subject refused
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		subject, needed := b.refused.missing()
		if needed {
			if times == 0 {
				logging.Unlimited(b.log).Warn("cannot serve: " + b.refuses(subject))
			}
			times++
		} else if times > 0 && b.Service.IsConnected() {
			b.log.Info("the NATS server allows the node's subscriptions again")
			times = 0
		}
		// There is no point in trying again after max_subscriptions: only a restart of the
		// broker changes that limit, and nats.go subscribes again then.
		if subject == "" || subject == anySubject || !needed && time.Since(asked) < retryOptional {
			continue
		}
		asked = time.Now()
		if b.allowed(ctx, subject) || needed && times%refusalsToReconnect == 0 {
			_ = b.Service.ForceReconnect() // its only error is that the connection is closed
		}
	}
}

// allowed reports whether the broker lets the node's service subscribe to subject. Messages that arrive
// on this subscription are lost, as they would be without one.
func (b *Broker) allowed(ctx context.Context, subject string) bool {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	before := b.Service.LastError()
	sub, err := b.Service.SubscribeSync(subject)
	if err != nil {
		return false
	}
	defer sub.Unsubscribe() // an error means that the broker refused the subscription
	if err := b.Service.FlushWithContext(ctx); err != nil {
		return false
	}
	return b.Service.LastError() == before
}
