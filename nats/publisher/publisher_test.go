package publisher

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
)

func TestPublisherChecksOptions(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	good := func() Options { return Options{Conn: b.conn, Ring: b.ring, After: 10} }
	for name, change := range map[string]func(*Options){
		"no connection":    func(o *Options) { o.Conn = nil },
		"no ring":          func(o *Options) { o.Ring = nil },
		"bad root":         func(o *Options) { o.Subjects.Watch = "a.*" },
		"lost from 0":      func(o *Options) { o.Lost = &protocol.Range{From: 0, To: 10} },
		"lost upside down": func(o *Options) { o.Lost = &protocol.Range{From: 5, To: 4} },
		"lost after After": func(o *Options) { o.Lost = &protocol.Range{From: 5, To: 11} },
	} {
		o := good()
		change(&o)
		if _, err := New(o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%s: error is %v, want ErrBadOption", name, err)
		}
	}
	o := good()
	o.Lost = &protocol.Range{From: 10, To: 10}
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if p.Confirmed() != 9 {
		t.Errorf("revisions in Lost must not be confirmed, but %d is", p.Confirmed())
	}
}

func TestPublisherInOrder(t *testing.T) {
	t.Parallel()
	for name, inProcess := range map[string]bool{"tcp": false, "in process": true} {
		t.Run(name, func(t *testing.T) {
			const n = 10_000
			b := newBridge(t, bridgeOptions{inProcess: inProcess, after: 5}).run()
			b.push(n)
			b.waitConfirmed(5 + n)
			b.listener.untilCovered(b.ctx, 5+n)
			b.wantRevisions(b.listener.revisions(), 6, 5+n)
			b.wantConfirmedGrew(5 + n)
			if len(b.listener.resets) > 0 || b.publisher.Events() != n {
				t.Errorf("%d resets and %d events, want 0 resets", len(b.listener.resets), b.publisher.Events())
			}
			if e := b.listener.events[0]; e.Key != "key.6" || string(e.Value) != "value" || !e.Time.Equal(time.Unix(0, 6)) {
				t.Errorf("the first event is %+v", e)
			}
		})
	}
}

// TestPublisherConfirmsWhatTheBrokerAnswered checks that events are confirmed when the broker
// has answered a ping after them, not when they were passed to the connection.
func TestPublisherConfirmsWhatTheBrokerAnswered(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)

	b.proxy.Stall(faultnet.ToClient) // events still arrive at the broker, but its answers do not come back
	b.push(5000)
	b.listener.untilCovered(b.ctx, 5010)
	if got := b.publisher.Confirmed(); got != 10 {
		t.Fatalf("without an answer revision %d is confirmed, want 10", got)
	}
	n := len(b.listener.beacons)
	b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) > n+1 })
	if got := b.listener.beacons[n+1].Published; got != 10 {
		t.Errorf("without an answer a beacon calls revision %d published, want 10", got)
	}
	ctx, cancel := context.WithCancelCause(b.ctx)
	cancel(errOwnerStopped)
	if err := b.publisher.WaitConfirmed(ctx, 5010); !errors.Is(err, errOwnerStopped) {
		t.Errorf("WaitConfirmed returns %v, want the cause of its context", err)
	}
	if err := b.publisher.WaitConfirmed(ctx, 10); err != nil {
		t.Errorf("WaitConfirmed with a confirmed revision: %v", err)
	}

	b.proxy.Resume(faultnet.ToClient)
	b.waitConfirmed(5010)
	b.wantConfirmedGrew(5010)
}

// TestPublisherStalledBrokerDelaysNoWrite checks that a broker that accepts no data delays only
// the publisher.
func TestPublisherStalledBrokerDelaysNoWrite(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)

	b.proxy.Stall(faultnet.ToServer)
	b.push(100)
	b.waitPublished()
	// More data than sockets and buffers can hold.
	value := make([]byte, 64<<10)
	for range 400 {
		b.ring.Push(b.event(value))
		b.ring.Flush()
	}
	if got := b.publisher.Confirmed(); got != 10 {
		t.Fatalf("the broker received nothing, but revision %d is confirmed, want 10", got)
	}
	b.proxy.Resume(faultnet.ToServer)
	b.waitConfirmed(b.revision)
	b.listener.untilCovered(b.ctx, b.revision)
}

// TestPublisherContinuesAfterConfirmed checks that after a lost connection everything
// after the last confirmed event is published again, and that nothing is missing.
func TestPublisherContinuesAfterConfirmed(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]faultnet.Direction{
		"events are lost":  faultnet.ToServer,
		"answers are lost": faultnet.ToClient,
	} {
		t.Run(name, func(t *testing.T) {
			b := newBridge(t, bridgeOptions{}).run()
			b.push(1000)
			b.waitConfirmed(1000)
			b.proxy.Stall(lose)
			b.push(1000)
			b.waitPublished()
			if lose == faultnet.ToClient {
				b.listener.untilCovered(b.ctx, 2000)
			} else {
				b.listener.settle(b.ctx)
				b.wantRevisions(b.listener.revisions(), 1, 1000)
			}
			before := len(b.listener.events)

			b.proxy.Refuse()
			b.proxy.Resume(lose)
			wait.Eventually(t, "the publisher has noticed the lost connection", b.publisher.Interrupted)
			b.proxy.Allow()
			b.push(1000)
			b.waitConfirmed(3000)
			b.listener.settle(b.ctx)
			b.wantRevisions(b.listener.revisions()[:before], 1, uint64(before))
			b.wantRevisions(b.listener.revisions()[before:], 1001, 3000)
			if len(b.listener.resets) > 0 {
				t.Errorf("nothing was lost, but %v was announced", b.listener.resets)
			}
		})
	}
}

// TestPublisherManyCuts cuts the connection many times at any moment. Messages of an old
// connection may arrive between those of the next one. But nothing may be missing, and no beacon
// may call too much published, which the listener checks.
func TestPublisherManyCuts(t *testing.T) {
	t.Parallel()
	const cuts, events = 20, 1000
	// Reconnect immediately, so that a session has little time to notice.
	b := newBridge(t, bridgeOptions{conn: []nats.Option{nats.ReconnectWait(0)}})
	b.listener.overtaken = true
	b.run()
	for i := range cuts {
		b.push(events)
		if i%2 == 0 {
			b.waitConfirmed(b.revision - events + 1)
		}
		b.proxy.Cut()
	}
	b.waitConfirmed(b.revision)
	b.listener.untilCovered(b.ctx, b.revision)
	b.wantConfirmedGrew(b.revision)
	if len(b.listener.resets) > 0 {
		t.Errorf("the ring had everything, but %v was announced", b.listener.resets)
	}
}

// TestPublisherAnnouncesWhatTheRingLost checks that events which the ring has dropped while the
// broker was unreachable are announced with their exact range.
func TestPublisherAnnouncesWhatTheRingLost(t *testing.T) {
	t.Parallel()
	const slots = 64
	b := newBridge(t, bridgeOptions{slots: slots}).run()
	b.push(slots)
	b.waitConfirmed(slots)
	b.proxy.Refuse()
	wait.Eventually(t, "the client has noticed the lost connection", func() bool { return !b.conn.IsConnected() })
	b.push(1000)
	b.proxy.Allow()
	b.waitConfirmed(1000 + slots)
	b.listener.untilCovered(b.ctx, 1000+slots)
	want := []protocol.Reset{{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: slots + 1, To: 1000}}}
	if !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[slots:], 1001, 1000+slots)
	b.listener.until(b.ctx, "a beacon repeats the reset", func() bool {
		n := len(b.listener.beacons)
		if n == 0 || b.listener.beacons[n-1].Published < 1000 {
			return false
		}
		last := b.listener.beacons[n-1]
		return last.Resets == 1 && last.Reset != nil && *last.Reset == want[0].Range
	})
}

// TestPublisherAnnouncesLostUntilConfirmed checks that Options.Lost is announced before anything
// else, again in each session until the broker has confirmed it.
func TestPublisherAnnouncesLostUntilConfirmed(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{after: 50, lost: &protocol.Range{From: 20, To: 50}})
	b.push(10)
	b.proxy.Mute()
	b.run()
	want := protocol.Reset{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: 20, To: 50}}
	for session := 1; session <= 3; session++ {
		before := len(b.listener.events)
		b.listener.until(b.ctx, "the session sends everything", func() bool { return len(b.listener.events) == before+10 })
		b.wantRevisions(b.listener.revisions()[before:], 51, 60)
		if len(b.listener.resets) != session || b.listener.resets[session-1] != want {
			t.Fatalf("session %d: announced %v, want %v in each session", session, b.listener.resets, want)
		}
		if got := b.publisher.Confirmed(); got != 19 {
			t.Fatalf("revision %d is confirmed without an answer, want 19", got)
		}
		if session < 3 {
			b.proxy.Cut()
		}
	}
	b.proxy.Resume(faultnet.ToClient)
	b.waitConfirmed(60)
	b.wantConfirmedGrew(60)
	b.proxy.Cut()
	b.push(10)
	b.waitConfirmed(70)
	b.listener.settle(b.ctx)
	if len(b.listener.resets) != 3 {
		t.Errorf("Lost was confirmed, but %v was announced again", b.listener.resets)
	}
}

// TestPublisherBeaconConfirmsNothing checks that a ping which follows only a beacon does not
// confirm Options.Lost, which has not been announced yet.
func TestPublisherBeaconConfirmsNothing(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{after: 50, lost: &protocol.Range{From: 20, To: 50}})
	b.publisher.confirm(b.publisher.Confirmed(), 0)
	b.run()
	b.waitConfirmed(50)
	b.listener.untilCovered(b.ctx, 50)
	b.listener.until(b.ctx, "a beacon says that the range was announced", func() bool {
		n := len(b.listener.beacons)
		return n > 0 && b.listener.beacons[n-1].Sent == 50
	})
	b.wantConfirmedGrew(50)
	if len(b.confirmed) != 1 {
		t.Errorf("Safe was called with %v", b.confirmed)
	}
}

// TestPublisherConnBuffersNothing checks that the connection refuses messages while it is
// disconnected. Buffered ones would be sent out of order.
func TestPublisherConnBuffersNothing(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.proxy.Refuse()
	wait.Eventually(t, "the client has noticed the lost connection", func() bool { return !b.conn.IsConnected() })
	if err := b.conn.Publish("watch.a", nil); !errors.Is(err, nats.ErrReconnectBufExceeded) {
		t.Errorf("error is %v, want ErrReconnectBufExceeded", err)
	}
}

// TestPublisherProvesOneConnection checks that a ping fails if the session's connection was
// replaced.
func TestPublisherProvesOneConnection(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	s := &session{p: b.publisher, connection: b.conn.Stats().Reconnects}
	if err := s.ping(b.ctx); err != nil {
		t.Fatal(err)
	}
	b.proxy.Cut()
	wait.Eventually(t, "the connection was replaced", func() bool { return b.conn.Stats().Reconnects == 1 && b.conn.IsConnected() })
	if err := s.ping(b.ctx); !errors.Is(err, errDisconnected) {
		t.Errorf("error is %v, want errDisconnected", err)
	}
}

// TestPublisherAnnouncesReset checks that a Reset event is announced as the loss of everything
// up to the new state.
func TestPublisherAnnouncesReset(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)
	b.ring.Reset(500)
	b.revision = 500
	b.push(10)
	b.waitConfirmed(510)
	b.listener.untilCovered(b.ctx, 510)
	if want := []protocol.Reset{{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: 11, To: 500}}}; !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[10:], 501, 510)
}

// TestPublisherTooLargeForBroker checks that an event which exceeds the broker's maximum payload
// is announced as lost.
func TestPublisherTooLargeForBroker(t *testing.T) {
	t.Parallel()
	const limit = 1024
	b := newBridge(t, bridgeOptions{broker: func(o *server.Options) { o.MaxPayload = limit }}).run()
	b.push(10)
	b.ring.Push(b.event(make([]byte, limit)))
	b.ring.Flush()
	b.push(10)
	b.waitConfirmed(21)
	b.listener.untilCovered(b.ctx, 21)
	if want := []protocol.Reset{{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: 11, To: 11}}}; !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[:10], 1, 10)
	b.wantRevisions(b.listener.revisions()[10:], 12, 21)
	if b.publisher.Events() != 20 {
		t.Errorf("%d events were counted, want 20", b.publisher.Events())
	}
}

// TestPublisherBrokerRestart checks that publishing continues after a restart of the broker.
func TestPublisherBrokerRestart(t *testing.T) {
	t.Parallel()
	port := freeport.Port(t) // stays reserved while the broker is down
	at := func(o *server.Options) { o.Port = port }
	b := newBridge(t, bridgeOptions{broker: at}).run()
	b.push(100)
	b.waitConfirmed(100)
	b.listener.untilCovered(b.ctx, 100)
	b.proxy.Refuse() // until the listener is connected again, because it would miss events otherwise
	b.stopBroker()
	b.push(100)
	natstest.StartBroker(t, at)
	wait.Eventually(t, "the listener has reconnected", func() bool {
		return b.listener.conn.Stats().Reconnects > 0 && b.listener.conn.IsConnected()
	})
	natstest.Flush(t, b.ctx, b.listener.conn)
	b.proxy.Allow()
	b.push(100)
	b.waitConfirmed(300)
	b.listener.untilCovered(b.ctx, 300)
	b.wantRevisions(b.listener.revisions(), 1, 300)
}
