package publisher

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// newSession returns a session on the current connection, whose steps the test runs itself.
func (b *bridge) newSession() *session {
	return &session{
		p: b.publisher, linkEpoch: b.publisher.link.Epoch(), connection: b.conn.Stats().Reconnects,
		begun: make(chan struct{}), changed: newPrefixLog(b.ring, 0),
	}
}

// TestSessionEndsWithItsConnection: on the next one, its events would overtake those that must be
// republished.
func TestSessionEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	for name, inProcess := range map[string]bool{"with the link's epoch": false, "with a replaced dialer": true} {
		t.Run(name, func(t *testing.T) {
			b := newBridge(t, bridgeOptions{inProcess: inProcess})
			s := b.newSession()
			if err := b.conn.ForceReconnect(); err != nil {
				t.Fatal(err)
			}
			wait.Eventually(t, "the publisher has reconnected", func() bool { return b.conn.Stats().Reconnects > 0 && b.conn.IsConnected() })
			b.push(1)
			if err := s.publishEvents(b.ctx); !errors.Is(err, errDisconnected) || b.publisher.published.Load() != 0 {
				t.Errorf("publishEvents = %v, with revision %d published; want errDisconnected and 0", err, b.publisher.published.Load())
			}
		})
	}
}

// TestFailedEventIsNotSkipped: the next ping would confirm it along with the later ones.
func TestFailedEventIsNotSkipped(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	s := b.newSession()
	b.conn.Close()
	if err := s.publishAll(b.ctx, []*fanout.Event{b.event(nil)}); !errors.Is(err, nats.ErrConnectionClosed) || s.alive() {
		t.Errorf("publishAll = %v, and alive = %v; want ErrConnectionClosed and false", err, s.alive())
	}
}

// TestSessionConfirmsOnlyItsOwnEvents: its first ping proves nothing about those that were sent on
// a lost connection.
func TestSessionConfirmsOnlyItsOwnEvents(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	p := b.publisher
	p.published.Store(5) // as an earlier session leaves them
	p.sent.Store(5)
	b.run()
	wait.Eventually(t, "the first beacon is confirmed", func() bool { return p.confirmedSeq.Load() > 0 })
	if published := p.published.Load(); published != 0 {
		t.Fatalf("revision %d counts as published on the new connection", published)
	}
	b.push(1)
	b.waitConfirmed(1)
	if sent := p.sent.Load(); sent != 5 {
		t.Errorf("beacons limit a possible loss to revision %d, want 5", sent)
	}
}

// TestIdleSessionNoticesALostConnection: it does not wait for the next event or beacon.
func TestIdleSessionNoticesALostConnection(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.publisher.beaconPeriod = time.Hour
	b.run()
	wait.Eventually(t, "the first beacon is confirmed", func() bool { return b.publisher.confirmedSeq.Load() > 0 })
	b.proxy.Cut()
	wait.Eventually(t, "the next session's beacon is confirmed", func() bool { return b.publisher.confirmedSeq.Load() > 1 })
}

// TestNewPublisherContinuesItsPredecessor: it follows the earlier beacons, and does not summarize
// changes that it never read.
func TestNewPublisherContinuesItsPredecessor(t *testing.T) {
	t.Parallel()
	b, _ := interested(t, Options{After: 50, Lost: &protocol.Range{From: 20, To: 50}, Beacons: 7})
	if after := b.publisher.beacon(8).After; after != 7 {
		t.Errorf("beacon 8 follows beacon %d, want 7", after)
	}
	if summary := b.publisher.changes.summary(19, 50); summary != nil {
		t.Errorf("the lost revisions are summarized as %+v, want no summary", summary)
	}
}

// TestDrainWaitsForTheServerFirst: an earlier beacon would not report the revision, so no node
// could acknowledge it.
func TestDrainWaitsForTheServerFirst(t *testing.T) {
	t.Parallel()
	b, _ := interested(t, Options{})
	ctx, cancel := context.WithCancel(b.ctx)
	cancel()
	if err := b.publisher.Drain(ctx, 1); !errors.Is(err, context.Canceled) || b.publisher.Beacons() != 0 {
		t.Errorf("Drain = %v, after %d beacons; want Canceled and none", err, b.publisher.Beacons())
	}
}
