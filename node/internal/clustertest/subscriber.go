package clustertest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/fanouttest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// Subscriber collects the events and resets that a NATS client receives.
type Subscriber struct {
	t        *testing.T
	Subjects nats.Subjects

	sync.Mutex
	Events  []*fanout.Event
	Resets  []protocol.Reset
	Beacons []protocol.Beacon
	changed chan struct{} // closed and replaced at each message
}

// Subscribe returns a Subscriber whose subscriptions are active until the test ends.
func Subscribe(t *testing.T, conn *natsgo.Conn, pattern string) *Subscriber {
	t.Helper()
	s := &Subscriber{t: t, changed: make(chan struct{})}
	if err := s.Subjects.Check(); err != nil {
		t.Fatal(err)
	}
	messages := make(chan *natsgo.Msg, 1<<16)
	for _, subject := range []string{s.Subjects.Events(pattern), s.Subjects.Reset(), s.Subjects.Beacon()} {
		sub, err := conn.ChanSubscribe(subject, messages)
		if err != nil {
			t.Fatalf("subscribe to %s: %v", subject, err)
		}
		t.Cleanup(func() { sub.Unsubscribe() }) // fails if the server has stopped
	}
	if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatalf("subscribe: %v", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case m := <-messages:
				s.receive(m)
			case <-ctx.Done():
				return
			}
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return s
}

func (s *Subscriber) receive(m *natsgo.Msg) {
	s.Lock()
	defer s.Unlock()
	close(s.changed)
	s.changed = make(chan struct{})
	var err error
	switch m.Subject {
	case s.Subjects.Reset():
		var r protocol.Reset
		r, err = protocol.DecodeReset(m)
		s.Resets = append(s.Resets, r)
	case s.Subjects.Beacon():
		var b protocol.Beacon
		b, err = protocol.DecodeBeacon(m)
		s.Beacons = append(s.Beacons, b)
	default:
		var e *fanout.Event
		if e, err = s.Subjects.DecodeEvent(m); err == nil {
			s.Events = append(s.Events, e)
		}
	}
	if err != nil {
		s.t.Errorf("message: %v", err)
	}
}

func (s *Subscriber) Has(revision uint64) bool {
	s.Lock()
	defer s.Unlock()
	for _, e := range s.Events {
		if e.Revision == revision {
			return true
		}
	}
	return false
}

// Until waits until a condition on the collected messages is true. The condition must not keep its
// argument.
func (s *Subscriber) Until(what string, condition func(*Subscriber) bool) {
	s.t.Helper()
	deadline := time.After(wait.Timeout)
	for {
		s.Lock()
		ok, changed := condition(s), s.changed
		have := len(s.Events)
		resets := slices.Clone(s.Resets)
		s.Unlock()
		if ok {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			s.t.Fatalf("%s: not within %v; received %d events, resets %+v", what, wait.Timeout, have, resets)
		}
	}
}

// UntilLost waits for a reset that includes these revisions.
func (s *Subscriber) UntilLost(what string, from, to uint64) {
	s.t.Helper()
	s.Until(what, func(s *Subscriber) bool {
		return slices.ContainsFunc(s.Resets, func(l protocol.Reset) bool { return l.From <= from && to <= l.To })
	})
}

// Collect waits for n events and returns them.
func (s *Subscriber) Collect(n int) (events []*fanout.Event) {
	s.t.Helper()
	s.Until(fmt.Sprintf("%d events arrive", n), func(s *Subscriber) bool {
		events = slices.Clone(s.Events)
		return len(events) >= n
	})
	return events
}

// Seen waits for the event of a revision, and returns all events up to it.
func (s *Subscriber) Seen(revision uint64) []*fanout.Event {
	s.t.Helper()
	var events []*fanout.Event
	s.Until("an event of the last revision", func(s *Subscriber) bool {
		i := slices.IndexFunc(s.Events, func(e *fanout.Event) bool { return e.Revision == revision })
		events = slices.Clone(s.Events[:i+1])
		return i >= 0
	})
	return events
}

// Hears reports whether the event of a revision arrives before ctx ends.
func (s *Subscriber) Hears(ctx context.Context, revision uint64) bool {
	for {
		s.Lock()
		heard, changed := slices.ContainsFunc(s.Events, func(e *fanout.Event) bool { return e.Revision == revision }), s.changed
		s.Unlock()
		if heard {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Losses returns the resets so far.
func (s *Subscriber) Losses() []protocol.Reset {
	s.Lock()
	defer s.Unlock()
	return slices.Clone(s.Resets)
}

// NoResets fails the test if a loss was announced.
func (s *Subscriber) NoResets() {
	s.t.Helper()
	if lost := s.Losses(); len(lost) > 0 {
		s.t.Fatalf("resets were announced: %+v", lost)
	}
}

// SilentUntilBeacon waits for the leader's first beacon, and fails the test if an event was
// published before it.
func (s *Subscriber) SilentUntilBeacon() {
	s.t.Helper()
	s.Until("a beacon", func(s *Subscriber) bool { return len(s.Beacons) > 0 })
	s.NoResets()
	s.Lock()
	defer s.Unlock()
	if len(s.Events) > 0 {
		s.t.Fatalf("%+v was published, want no events", s.Events[0])
	}
}

// Receiver returns what a plain subscriber received.
func (s *Subscriber) Receiver(
	log *fanouttest.Log, name, pattern string, start, last uint64, option fanouttest.ReceiverOption,
) *fanouttest.Receiver {
	s.t.Helper()
	filter := FilterOf(s.t, pattern)
	r := log.Receiver(name, filter, start, option)
	s.Lock()
	defer s.Unlock()
	for _, e := range s.Events {
		r.Receive(e)
	}
	for _, l := range s.Resets {
		r.Receive(&fanout.Event{Op: fanout.Lagged, PrevRevision: l.From, Revision: l.To})
	}
	r.Read(last, log.State(last, filter))
	return r
}
