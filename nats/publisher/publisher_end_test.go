package publisher

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestPublisherDrain checks that the last beacon of a leader that stops calls everything
// published.
func TestPublisherDrain(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	for range 6 {
		b.push(protocol.BeaconEvents / 2) // so that other beacons are sent at the same time
		if err := b.publisher.Drain(b.ctx, b.revision); err != nil {
			t.Fatal(err)
		}
		b.listener.settle(b.ctx)
		n := len(b.listener.beacons)
		if n == 0 || b.listener.beacons[n-1].Published != b.revision {
			t.Fatalf("%d beacons, but none calls revision %d published", n, b.revision)
		}
	}
	b.proxy.Stall(faultnet.ToClient)
	b.push(1)
	ctx, cancel := context.WithTimeoutCause(b.ctx, 10*time.Millisecond, errOwnerStopped)
	defer cancel()
	if err := b.publisher.Drain(ctx, b.revision); !errors.Is(err, errOwnerStopped) {
		t.Errorf("error is %v, want the cause of the context", err)
	}
}

// TestPublisherGivesUpSilentBroker checks that the connection to a broker that accepts
// everything and answers nothing is given up, also while there are no events.
func TestPublisherGivesUpSilentBroker(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.publisher.answerTimeout = 100 * time.Millisecond
	b.proxy.Mute()
	b.run()
	given := func(n uint64) {
		t.Helper()
		wait.Eventually(t, "the connection is replaced", func() bool { return b.conn.Stats().Reconnects >= n })
	}
	given(1)
	b.push(10)
	given(b.conn.Stats().Reconnects + 2)
	if got := b.publisher.Confirmed(); got != 0 {
		t.Fatalf("without an answer revision %d is confirmed", got)
	}
	b.proxy.Resume(faultnet.ToClient)
	b.waitConfirmed(10)
	b.listener.untilCovered(b.ctx, 10)
}

func TestPublisherEndsWhileStalled(t *testing.T) {
	var disconnected atomic.Bool
	b := newBridge(t, bridgeOptions{conn: []nats.Option{
		nats.FlusherTimeout(300 * time.Millisecond), nats.Timeout(300 * time.Millisecond),
		nats.DisconnectErrHandler(func(*nats.Conn, error) { disconnected.Store(true) }),
	}}).run()
	b.push(10)
	b.waitConfirmed(10)
	b.proxy.Stall(faultnet.ToServer)
	value := make([]byte, 256<<10)
	for range 150 { // more data than fits into the buffers, so that a write blocks
		b.ring.Push(b.event(value))
	}
	b.ring.Flush()
	wait.Eventually(t, "a write is blocked", func() bool { // or has timed out between two polls
		return natstest.GoroutineIn("protocol.failStopConn.Write") || disconnected.Load()
	})
	b.cancel(errOwnerStopped)
	natstest.Receive(t, b.ctx, "Run returns although the broker is stalled", b.ended)
	if !errors.Is(b.err, errOwnerStopped) {
		t.Errorf("Run returned %v, want the cause of its context", b.err)
	}
	natstest.WantNoGoroutineIn(t, "publisher.(*Publisher)", "publisher.(*session)")
}

// TestPublisherLeavesTheConnection checks that a publisher that ends while the broker still has to answer does not close the
// connection, because what is on its way would be lost.
func TestPublisherLeavesTheConnection(t *testing.T) {
	b := newBridge(t, bridgeOptions{}).run()
	b.push(1)
	b.waitConfirmed(1)
	b.proxy.Stall(faultnet.ToClient)
	b.push(1)
	wait.Eventually(b.t, "it waits for an answer", func() bool { return natstest.GoroutineIn("publisher.(*session).ping") })
	b.cancel(errOwnerStopped)
	natstest.Receive(t, b.ctx, "Run returns", b.ended)
	if !b.conn.IsConnected() || b.conn.Stats().Reconnects > 0 {
		t.Errorf("the connection is %v, after %d others", b.conn.Status(), b.conn.Stats().Reconnects)
	}
}

// TestPublisherEndsUnderLoad checks that a publisher that ends does not publish first all that is in the ring.
func TestPublisherEndsUnderLoad(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	events := 0
	b.publisher.o.Interest = func(string) bool {
		if events++; events == 1 {
			b.cancel(errOwnerStopped)
		}
		return true
	}
	b.push(4 * publishBatch)
	b.run()
	natstest.Receive(t, b.ctx, "Run returns", b.ended)
	if events > publishBatch {
		t.Errorf("it has published %d events after its end", events)
	}
}
