package service

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// This file watches for writes that arrive faster than they commit, and counts those that fail
// without their sender's knowledge.

const (
	floodCheck = 10 * time.Millisecond // between two checks, while writes arrive

	// Everybody's requests of one kind wait in one subscription until its handler has sorted them by
	// sender. These are the limits for that backlog while publishes wait, and otherwise.
	maxUnsortedInFlood = 256
	maxUnsorted        = 8192
)

// arrivals holds what a service knows about the subscriptions that receive writes.
type arrivals struct {
	overflows sync.Map     // for each subscription, an *int with the dropped requests that were counted
	checked   atomic.Int64 // when the backlog was last checked, in Unix time divided by floodCheck
}

// shed drops a publish for which the store has no room, and reports whether it has. External NATS
// does not slow a publisher, and parsing and rejecting its writes would take longer than receiving
// them, so everybody's requests would pile up in the subscription.
func (s *Service) shed(req *nats.Msg) bool {
	if req.Reply != "" || s.store.Publishes() < FullBacklog {
		return false
	}
	s.dropped.Add(1)
	return true
}

// noteArrival must be called by the handler of every write.
func (s *Service) noteArrival(req *nats.Msg) {
	known, ok := s.arrivals.overflows.Load(req.Sub)
	if !ok {
		known, _ = s.arrivals.overflows.LoadOrStore(req.Sub, new(int))
	}
	counted := known.(*int)
	if dropped, err := req.Sub.Dropped(); err == nil && dropped > *counted {
		s.dropped.Add(int64(dropped - *counted)) // the service's error handler has logged the overflow
		*counted = dropped
	}
	now := time.Now().UnixNano() / int64(floodCheck)
	if s.flooded != nil && s.arrivals.checked.Swap(now) != now && s.IsBehind() {
		s.flooded()
	}
}

// IsBehind reports whether clients that do not wait for replies should pause.
func (s *Service) IsBehind() bool {
	unsorted := 0
	for sub := range s.arrivals.overflows.Range {
		pending, _, _ := sub.(*nats.Subscription).Pending()
		unsorted += pending
	}
	publishes := s.store.Publishes()
	return publishes >= LongBacklog || unsorted > maxUnsorted || publishes > NoBacklog && unsorted > maxUnsortedInFlood
}

// noteFailure reports a failed request if it is a write without a reply subject.
func (s *Service) noteFailure(c caller, e *protocol.Error) {
	if c.reply != "" || c.probe || !s.isWrite(c.subject) {
		return
	}
	if e.Code == protocol.CodeNotFound && strings.HasPrefix(c.subject, s.subjects.KV+".delete.") {
		return // the key is absent, as the sender wanted
	}
	s.limited.Warn("a write without a reply subject failed; send requests, so that the client learns the outcome", "subject", c.subject, "error", e)
	s.dropped.Add(1)
}

func (s *Service) isWrite(subject string) bool {
	op, _, _ := strings.Cut(strings.TrimPrefix(subject, s.subjects.KV+"."), ".")
	for o := range protocol.Writes {
		if o.Name() == op {
			return true
		}
	}
	return op == "batch"
}
