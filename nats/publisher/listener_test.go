package publisher

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// listener receives all messages of a publisher on one connection, in order, and loses none. It
// checks what must hold for any sequence, whatever faults occur: the number of the beacons
// grows, the published revision never decreases, and everything that a beacon calls published
// has arrived before it or was announced as lost. So a node that receives the same messages
// misses nothing either.
type listener struct {
	t        testing.TB
	conn     *nats.Conn
	subjects protocol.Subjects
	messages chan *nats.Msg

	events  []*fanout.Event
	resets  []protocol.Reset
	beacons []protocol.Beacon
	told    uint64 // revision up to which a message about the progress has called the events published

	tracker   *BeaconTracker
	overtaken bool // beacons may arrive in another order, because connections are cut

	covered map[uint64]bool // revisions above through that were received or announced as lost
	through uint64          // every revision up to this one was received or announced as lost
}

// listen subscribes to all messages of the publisher. Revisions up to after count as received.
func listen(t testing.TB, ctx context.Context, conn *nats.Conn, s protocol.Subjects, after uint64) *listener {
	t.Helper()
	l := &listener{t: t, conn: conn, subjects: s, messages: make(chan *nats.Msg, 1<<18), tracker: NewBeaconTracker("listener", false), covered: make(map[uint64]bool), through: after}
	for _, subject := range s.PublishedByNodes() {
		sub, err := conn.ChanSubscribe(subject, l.messages)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if n, err := sub.Dropped(); err == nil && n > 0 {
				t.Errorf("the listener itself dropped %d messages", n)
			}
		})
	}
	natstest.Flush(t, ctx, conn)
	return l
}

// until processes messages until holds returns true.
func (l *listener) until(ctx context.Context, what string, holds func() bool) {
	l.t.Helper()
	for !holds() {
		select {
		case m := <-l.messages:
			l.receive(m)
		case <-ctx.Done():
			l.t.Fatalf("%s: %v; received %d events, %d resets and %d beacons, complete up to revision %d",
				what, context.Cause(ctx), len(l.events), len(l.resets), len(l.beacons), l.through)
		}
	}
}

// untilCovered processes messages until every revision up to the given one was received or
// announced as lost.
func (l *listener) untilCovered(ctx context.Context, revision uint64) {
	l.t.Helper()
	l.until(ctx, "every revision is received or announced as lost", func() bool { return l.through >= revision })
}

// settle processes all messages that are on their way: it publishes a message of its own and
// stops when that arrives.
func (l *listener) settle(ctx context.Context) {
	l.t.Helper()
	mark := "_" + protocol.DefaultWatchRoot + ".mark"
	if err := l.conn.Publish(mark, nil); err != nil {
		l.t.Fatal(err)
	}
	for {
		m := natstest.Receive(l.t, ctx, "the listener's own message arrives", l.messages)
		if m.Subject == mark {
			return
		}
		l.receive(m)
	}
}

func (l *listener) receive(m *nats.Msg) {
	l.t.Helper()
	switch m.Subject {
	case l.subjects.Beacon(), l.subjects.Progress():
		b, err := protocol.DecodeBeacon(m)
		if err != nil {
			l.t.Fatal(err)
		}
		progress := m.Subject == l.subjects.Progress()
		if n := len(l.beacons); n > 0 && !progress && !l.overtaken && (b.Seq <= l.beacons[n-1].Seq || b.Published < l.beacons[n-1].Published) {
			l.t.Errorf("beacon %+v follows %+v", b, l.beacons[n-1])
		}
		if b.Published > l.through {
			l.t.Errorf("beacon %+v arrived, but only changes up to %d", b, l.through)
		}
		if k, ok := l.tracker.Beacon(b, nil); !ok || k.Lost != nil || k.Received < b.Published || k.Received > max(l.through, b.Sent) {
			l.t.Errorf("beacon %+v was acknowledged with %+v after changes up to %d", b, k, l.through)
		}
		if progress {
			l.told = b.Published
		} else {
			l.beacons = append(l.beacons, b)
		}
	case l.subjects.Reset():
		r, err := protocol.DecodeReset(m)
		if err != nil {
			l.t.Fatal(err)
		}
		l.resets = append(l.resets, r)
		for revision := r.From; revision <= r.To; revision++ {
			l.cover(revision)
		}
	default:
		e, err := l.subjects.DecodeEvent(m)
		if err != nil {
			l.t.Fatal(err)
		}
		l.events = append(l.events, e)
		l.cover(e.Revision)
	}
}

func (l *listener) cover(revision uint64) {
	if revision <= l.through {
		return
	}
	l.covered[revision] = true
	for l.covered[l.through+1] {
		l.through++
		delete(l.covered, l.through)
	}
}

// revisions returns the revisions of the events received so far.
func (l *listener) revisions() []uint64 {
	list := make([]uint64, len(l.events))
	for i, e := range l.events {
		list[i] = e.Revision
	}
	return list
}
