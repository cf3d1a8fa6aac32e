package test

import (
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// witness records all messages that nodes publish.
type witness struct {
	t        *testing.T
	messages chan *natsgo.Msg
	events   map[uint64]int // how often each revision was published
	resets   []nats.Range
	beacons  int
}

func newWitness(t *testing.T, conn *natsgo.Conn) *witness {
	t.Helper()
	w := &witness{t: t, messages: make(chan *natsgo.Msg, 1<<18), events: make(map[uint64]int)}
	for _, subject := range []string{"watch.>", "_watch.>"} {
		if _, err := conn.ChanSubscribe(subject, w.messages); err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *witness) record(m *natsgo.Msg) {
	w.t.Helper()
	var s nats.Subjects
	if err := s.Check(); err != nil {
		w.t.Fatal(err)
	}
	if strings.HasPrefix(m.Subject, s.Flood()) { // the brake's questions and replies
		return
	}
	switch m.Subject {
	case s.Beacon():
		w.beacons++
	case s.Ack(): // acknowledgement of the node's embedded NATS server
	case s.Reset():
		r, err := protocol.DecodeReset(m)
		if err != nil {
			w.t.Fatal(err)
		}
		w.resets = append(w.resets, r.Range)
	default:
		e, err := s.DecodeEvent(m)
		if err != nil {
			w.t.Fatal(err)
		}
		w.events[e.Revision]++
	}
}

// drain records the messages that have arrived.
func (w *witness) drain() {
	for len(w.messages) > 0 {
		w.record(<-w.messages)
	}
}

// until records messages until a revision has been published.
func (w *witness) until(revision uint64) {
	w.t.Helper()
	ctx := wait.Bounded(w.t)
	for w.events[revision] == 0 {
		select {
		case m := <-w.messages:
			w.record(m)
		case <-ctx.Done():
			w.t.Fatalf("revision %d was not published within %v", revision, wait.Timeout)
		}
	}
}

func (w *witness) lost(revision uint64) bool {
	for _, r := range w.resets {
		if r.From <= revision && revision <= r.To {
			return true
		}
	}
	return false
}
