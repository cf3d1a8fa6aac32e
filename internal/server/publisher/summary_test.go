package publisher

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/keysummary"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestChangeLog(t *testing.T) {
	var l changeLog
	l.knownFrom.Store(10)
	want := func(when string, after, published uint64, known, changed bool) {
		t.Helper()
		s := l.summary(after, published)
		if (s != nil) != known || known && (s.After != after || keysummary.NewPattern("a.>").MayMatch(s.Bits) != changed) {
			t.Errorf("%s: summary(%d, %d) = %+v; want one: %v, with a change of a.>: %v", when, after, published, s, known, changed)
		}
	}
	for _, revision := range []uint64{11, 12, 11} { // a new session reads an event again
		l.record(&fanout.Event{Op: fanout.Delete, Key: "a.k", Revision: revision})
	}
	l.record(&fanout.Event{Op: fanout.Put, Key: "b", Revision: 13})
	want("before the term", 9, 13, false, false)
	want("with a change", 11, 13, true, true)
	want("after the change", 12, 13, true, false)
	want("without new revisions", 13, 13, false, false)
	for i, op := range []fanout.Op{fanout.Lagged, fanout.Reset} {
		revision := uint64(20 + 10*i)
		l.record(&fanout.Event{Op: op, Revision: revision})
		want("across "+op.String(), revision-1, revision+1, false, false)
		want("after "+op.String(), revision, revision+1, true, false)
	}
}

// TestSlowBeaconsCarryNews checks that the first beacon of a connection and a reset do not wait for
// the slow period, and that slow beacons refer to each other. Their summary includes the events
// that had no subscriber.
func TestSlowBeaconsCarryNews(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.publisher.o.SlowPeriod, b.publisher.o.Interest = time.Hour, func(string) bool { return false }
	conn := natstest.Dial(t, b.broker.ClientURL())
	sub, err := conn.SubscribeSync(protocol.Subjects{}.SlowBeacon())
	if err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, b.ctx, conn)
	var last protocol.Beacon
	next := func() {
		t.Helper()
		m, err := sub.NextMsgWithContext(b.ctx)
		if err != nil {
			t.Fatal(err)
		}
		previous := last.Seq
		if last, err = protocol.DecodeBeacon(m); err != nil || last.After != previous || last.Period != 3_600_000 {
			t.Fatalf("received %+v, %v; want a beacon after %d with a period of an hour", last, err, previous)
		}
	}
	b.run()
	next()
	b.push(10)
	b.waitConfirmed(10)
	if err := b.publisher.publishBeacon(false); err != nil { // no news
		t.Fatal(err)
	}
	b.publisher.resetRequests <- protocol.Range{From: 1, To: 2}
	next()
	if s := last.Changed; last.Resets != 1 || s == nil || s.After != 0 || !keysummary.NewPattern("key.1").MayMatch(s.Bits) {
		t.Errorf("received %+v with the summary %+v; want the reset, and all changes since the first beacon", last, s)
	}
	b.proxy.Cut()
	next()
}
