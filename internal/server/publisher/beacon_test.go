package publisher

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestBeaconContent checks the fields of beacons. The listener checks that each beacon is true
// when it arrives.
func TestBeaconContent(t *testing.T) {
	t.Parallel() // it mostly waits
	began := time.Now()
	b := newBridge(t, bridgeOptions{after: 5}).run()
	b.push(10)
	b.listener.until(b.ctx, "beacons reach the newest revision", func() bool {
		n := len(b.listener.beacons)
		return n >= 3 && b.listener.beacons[n-1].Published == 15
	})
	for i, beacon := range b.listener.beacons {
		want := protocol.Beacon{
			Cluster: testCluster, Term: testTerm, Node: testNode, Seq: uint64(i + 1), After: uint64(i),
			Age: beacon.Age, Published: beacon.Published, Safe: beacon.Published, Sent: max(beacon.Sent, beacon.Published),
			Changed: beacon.Changed,
		}
		if !reflect.DeepEqual(beacon, want) {
			t.Errorf("beacon %d is %+v, want %+v", i, beacon, want)
		}
		if least := time.Duration(i) * protocol.BeaconPeriod * 9 / 10; beacon.Age < uint64(least.Milliseconds()) ||
			beacon.Age > uint64(time.Since(began).Milliseconds()) {
			t.Errorf("beacon %d has an implausible age of %d ms, %v into the term", i, beacon.Age, time.Since(began))
		}
	}
}

// TestBeaconsOfOneTerm checks that a second publisher in a term names the last beacon of the first
// one as the previous one. Otherwise nodes would not notice that they have missed it.
func TestBeaconsOfOneTerm(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Beacons: 7})
	beacons := make(chan *nats.Msg, 64)
	if _, err := client.ChanSubscribe(b.publisher.o.Subjects.Beacon(), beacons); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, b.ctx, client)
	b.run()
	first, err := protocol.DecodeBeacon(natstest.Receive(t, b.ctx, "a beacon", beacons))
	if err != nil || first.Seq != 8 || first.After != 7 {
		t.Errorf("the beacon after 7 earlier ones is %+v, %v; want Seq 8 and After 7", first, err)
	}
}

// TestBeaconPace checks that a beacon is sent in each period, and after BeaconEvents events.
func TestBeaconPace(t *testing.T) {
	t.Parallel()
	began := time.Now()
	b := newBridge(t, bridgeOptions{inProcess: true}).run()
	b.listener.until(b.ctx, "beacons arrive although there are no events", func() bool { return len(b.listener.beacons) == 3 })
	if took := time.Since(began); took < 2*protocol.BeaconPeriod*9/10 {
		t.Errorf("3 beacons arrived within %v, want one every %v", took, protocol.BeaconPeriod)
	}
	// Subtract the beacons that are sent in each period. The others were sent because of events.
	byEvents := func() int { return len(b.listener.beacons) - int(time.Since(began)/protocol.BeaconPeriod) - 1 }
	b.listener.until(b.ctx, "beacons arrive because of events", func() bool {
		n := len(b.listener.beacons)
		b.push(protocol.BeaconEvents)
		b.listener.until(b.ctx, "a beacon arrives", func() bool { return len(b.listener.beacons) > n })
		b.listener.untilCovered(b.ctx, b.revision)
		return byEvents() >= 3
	})
}

// TestBeaconRestartsTheEventCount checks that events cause no beacon while others are frequent
// enough.
func TestBeaconRestartsTheEventCount(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	b.publisher.beaconPeriod = time.Hour
	b.run()
	const rounds = 6
	for range rounds {
		b.push(protocol.BeaconEvents / 2)
		b.listener.untilCovered(b.ctx, b.revision)
		if err := b.publisher.publishBeacon(false); err != nil {
			t.Fatal(err)
		}
	}
	if got := b.publisher.sentSeq.Load(); got != 1+rounds {
		t.Errorf("beacons = %d, want %d", got, 1+rounds)
	}
}

// TestBeaconsAcrossConnections checks the first beacon after a lost connection. It names the
// last confirmed beacon as the previous one, and comes before the events that are published
// again.
func TestBeaconsAcrossConnections(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, lose := range map[string]faultnet.Direction{"the messages arrive": faultnet.ToClient, "the messages are lost": faultnet.ToServer} {
		cases.Run(t, name, func(t *testing.T) {
			b := newBridge(t, bridgeOptions{}).run()
			b.push(10)
			b.waitConfirmed(10)
			wait.Eventually(t, "a beacon is confirmed", func() bool { return b.publisher.confirmedSeq.Load() > 0 })
			b.proxy.Stall(lose)
			b.push(100)
			b.waitPublished()
			swapped := b.publisher.sentSeq.Load()
			wait.Eventually(t, "beacons are passed to the connection", func() bool { return b.publisher.sentSeq.Load() >= swapped+2 })
			swapped = b.publisher.sentSeq.Load()
			if lose == faultnet.ToClient {
				b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) >= int(swapped) })
				if last := b.listener.beacons[swapped-1]; last.After != swapped-1 || last.Published != 10 || last.Sent != 110 {
					t.Errorf("while the server does not respond, beacon %d is %+v; want it to follow the previous one, with Published 10 and Sent 110", swapped, last)
				}
			}
			b.proxy.Cut()
			b.listener.settle(b.ctx) // after the cut, so that no beacon of the old connection is still to come
			confirmed := b.publisher.confirmedSeq.Load()
			beacons, events := len(b.listener.beacons), len(b.listener.events)
			b.proxy.Resume(lose)
			b.listener.until(b.ctx, "a beacon arrives on the next connection", func() bool { return len(b.listener.beacons) > beacons })
			first := b.listener.beacons[beacons]
			if first.Seq <= swapped || first.After != confirmed || first.Published != 10 || first.Sent != 10 || len(b.listener.events) != events {
				t.Errorf("after %d beacons, %d of them confirmed, the next is %+v and %d events preceded it; want it to follow the confirmed one at revision 10, before any event", swapped, confirmed, first, len(b.listener.events)-events)
			}
			b.waitConfirmed(110)
			b.listener.until(b.ctx, "a beacon reports everything as published", func() bool { return b.listener.beacons[len(b.listener.beacons)-1].Published == 110 })
			if next := b.listener.beacons[beacons+1]; next.After != first.Seq || next.Seq != first.Seq+1 {
				t.Errorf("beacon %+v does not directly follow %+v", next, first)
			}
		})
	}
}

// TestProgressBetweenBeacons checks that the other nodes learn the published revision between
// beacons, so that the next leader has less to republish.
func TestProgressBetweenBeacons(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0).run()
	b.listener.until(b.ctx, "the nodes are notified between two beacons", func() bool {
		n := len(b.listener.beacons)
		b.push(1)
		b.listener.until(b.ctx, "the nodes are notified", func() bool { return b.listener.told == b.revision || len(b.listener.beacons) > n })
		return len(b.listener.beacons) == n
	})
}

// TestProgressBeforePause checks that after two changes in quick succession and then none, the
// other nodes learn of the second change before the next beacon.
func TestProgressBeforePause(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0).run()
	told := func(beacons int) func() bool {
		return func() bool { return b.listener.told == b.revision || len(b.listener.beacons) > beacons }
	}
	b.listener.until(b.ctx, "the nodes are notified of both events between two beacons", func() bool {
		n := len(b.listener.beacons)
		for range 2 {
			b.push(1)
			b.listener.until(b.ctx, "the nodes are notified", told(n))
		}
		return len(b.listener.beacons) == n
	})
}

// newLeaderBridge returns a bridge whose node leads the nodes b and c. The test sends their
// acknowledgements.
func newLeaderBridge(t *testing.T, after uint64) *bridge {
	t.Helper()
	a := NewAckTracker(testNode)
	a.SetMembers([]string{testNode, "b", "c"})
	b := newBridge(t, bridgeOptions{after: after, acks: a})
	b.present()
	return b
}

// silence ages the other nodes' last acknowledgements until the leader no longer waits for them.
func (b *bridge) silence() { b.heardAgo(AckPatience + time.Millisecond) }

// present makes the leader wait for the other nodes until the test ends, even if they acknowledge
// nothing.
func (b *bridge) present() { b.heardAgo(-natstest.Timeout) }

// heardAgo sets the time of the last acknowledgements of the other nodes.
func (b *bridge) heardAgo(d time.Duration) {
	b.publisher.o.Acks.beginTerm(testTerm, b.publisher.Safe(), time.Now().Add(-d))
}

// untilSafe waits for a beacon that calls revision safe.
func (b *bridge) untilSafe(revision uint64) {
	b.t.Helper()
	b.listener.until(b.ctx, "a beacon reports the revision as safe", func() bool {
		n := len(b.listener.beacons)
		return n > 0 && b.listener.beacons[n-1].Safe >= revision
	})
}

// TestPublisherSafe checks that a confirmed revision is safe when the other nodes have
// acknowledged it, and that beacons say so.
func TestPublisherSafe(t *testing.T) {
	t.Parallel() // it mostly waits
	b := newLeaderBridge(t, 5).run()
	b.push(10)
	b.waitConfirmed(15)
	if got := b.publisher.Safe(); got != 5 {
		t.Fatalf("safe revision %d before any acknowledgement, want 5", got)
	}
	b.publisher.Acknowledge(ackOf("b", 1, 15))
	if got := b.publisher.Safe(); got != 5 {
		t.Fatalf("safe revision %d before an acknowledgement of c, want 5", got)
	}
	b.publisher.Acknowledge(ackOf("c", 1, 12))
	b.untilSafe(12)
	b.publisher.Acknowledge(ackOf("c", 2, 99)) // for events of an earlier leader
	b.untilSafe(15)
	if got := b.publisher.Safe(); got != 15 {
		t.Fatalf("safe revision %d, want the confirmed one, 15", got)
	}
	b.push(10)
	b.silence()
	b.untilSafe(25)
	for i, beacon := range b.listener.beacons {
		if beacon.Safe > beacon.Published || i > 0 && beacon.Safe < b.listener.beacons[i-1].Safe {
			t.Errorf("beacon %+v follows %+v, want Safe to be at most Published and never to decrease", beacon, b.listener.beacons[i-1])
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if want := []uint64{12, 15, 25}; !slices.Equal(b.confirmed, want) {
		t.Errorf("Safe was called with %v, want %v", b.confirmed, want)
	}
}

// TestPublisherAnnouncesWhatANodeLost checks that a reset is published immediately for a loss that
// a node reports, and only once if the node repeats the report.
func TestPublisherAnnouncesWhatANodeLost(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0).run()
	b.push(20)
	b.waitConfirmed(20)
	k := ackOf("b", 1, 20)
	k.Lost = &protocol.Range{From: 5, To: 21} // event 21 was not published yet, so this is ignored
	b.publisher.Acknowledge(k)
	k.Lost = &protocol.Range{From: 5, To: 10}
	for k.Seq = 2; k.Seq < 20; k.Seq++ {
		b.publisher.Acknowledge(k)
	}
	b.listener.until(b.ctx, "a beacon repeats the reset", func() bool {
		n := len(b.listener.beacons)
		return n > 0 && b.listener.beacons[n-1].Resets > 0
	})
	if want := []protocol.Reset{{
		Cluster: testCluster,
		Term:    testTerm,
		Range:   protocol.Range{From: 5, To: 10},
	}}; !slices.Equal(b.listener.resets, want) {
		t.Fatalf("announced %v, want %v", b.listener.resets, want)
	}
	if got := b.publisher.Resets(); got != 1 {
		t.Errorf("%d resets are counted, want 1", got)
	}
}

// TestPublisherWaitsForRunningNodes checks that the first event of a term waits until each
// running node has received a beacon over a known route, also across a lost connection. It must
// wait only for a limited time, and only for running nodes.
func TestPublisherWaitsForRunningNodes(t *testing.T) {
	t.Parallel()
	began := func(meeting time.Duration) *bridge {
		t.Helper()
		a := NewAckTracker(testNode)
		a.SetMembers([]string{testNode, "b", "c"})
		b := newBridge(t, bridgeOptions{acks: a, lives: func(node string) bool { return node == "b" }})
		b.publisher.waitTimeout = meeting
		b.listener.overtaken = true
		b.run().push(10)
		return b
	}
	waits := func(b *bridge, why string) {
		t.Helper()
		n := len(b.listener.beacons)
		b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) >= n+3 })
		if len(b.listener.events) > 0 {
			t.Fatalf("%d events were published, although %s", len(b.listener.events), why)
		}
	}
	b := began(time.Hour)
	waits(b, "b has acknowledged nothing")
	b.publisher.Acknowledge(ackOf("b", 1, 0))
	waits(b, "the beacon did not reach b over a known route")
	other := ackOf("b", 2, 0)
	other.Term, other.Proven = testTerm-1, true
	b.publisher.Acknowledge(other)
	c := ackOf("c", 2, 0)
	c.Proven = true
	b.publisher.Acknowledge(c)
	waits(b, "b has acknowledged no beacon of this term")
	b.proxy.Cut()
	waits(b, "b has acknowledged no beacon on the first connection")
	k := ackOf("b", 3, 0)
	k.Proven = true
	b.publisher.Acknowledge(k)
	b.listener.untilCovered(b.ctx, 10)
	b.proxy.Cut()
	b.publisher.Acknowledge(ackOf("b", 4, 0)) // over another route, but later events no longer wait
	b.push(10)
	b.listener.untilCovered(b.ctx, 20)

	b = began(retryPause)
	b.listener.untilCovered(b.ctx, 10)
}

// TestNewRouteTriggersBeacon checks that a node gets a beacon immediately when it reports a new
// route, because it can acknowledge events only after a beacon has listed that route.
func TestNewRouteTriggersBeacon(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0)
	b.publisher.beaconPeriod = time.Hour
	b.run()
	for seq := uint64(1); seq <= 20; seq++ {
		k := ackOf("b", seq, 0)
		k.Routes = map[string]uint64{testNode: 100 + seq, "c": 1}
		b.publisher.Acknowledge(k)
		b.listener.until(b.ctx, "a beacon lists the route", func() bool {
			n := len(b.listener.beacons)
			return n > 0 && b.listener.beacons[n-1].Routes["b"] == 100+seq
		})
	}
}

// TestPublisherDrainWaitsForNodes checks that Drain waits until all other nodes have acknowledged
// the last beacon. It must not wait long for a silent node.
func TestPublisherDrainWaitsForNodes(t *testing.T) {
	t.Parallel() // it mostly waits
	b := newLeaderBridge(t, 0).run()
	b.push(100)
	drained := make(chan error, 1)
	drain := func() { go func() { drained <- b.publisher.Drain(b.ctx, b.revision) }() }
	held := func(why string) {
		t.Helper()
		n := len(b.listener.beacons) // one is sent in each period, and others by Drain
		b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) > n+1 })
		select {
		case err := <-drained:
			t.Fatalf("Drain returned %v, although %s", err, why)
		default:
		}
	}
	newest := func() uint64 { return b.listener.beacons[len(b.listener.beacons)-1].Seq }
	drain()
	b.listener.until(b.ctx, "a beacon reports everything as published", func() bool {
		n := len(b.listener.beacons)
		return n > 0 && b.listener.beacons[n-1].Published == b.revision
	})
	held("no node has acknowledged a beacon")
	b.publisher.Acknowledge(ackOf("b", newest(), b.revision))
	held("c has not acknowledged a beacon")
	b.publisher.Acknowledge(ackOf("c", newest(), b.revision))
	b.untilSafe(b.revision)
	b.present()
	held("no node has acknowledged the last beacon")
	for _, node := range []string{"b", "c"} {
		b.publisher.Acknowledge(ackOf(node, newest(), b.revision))
	}
	if err := natstest.Receive(t, b.ctx, "Drain returns", drained); err != nil {
		t.Fatal(err)
	}

	b.present()
	b.push(100)
	drain()
	b.listener.untilCovered(b.ctx, b.revision)
	held("no node has acknowledged a beacon")
	b.silence()
	if err := natstest.Receive(t, b.ctx, "Drain returns although no node acknowledges", drained); err != nil {
		t.Fatal(err)
	}
	b.listener.settle(b.ctx)
	if last := b.listener.beacons[len(b.listener.beacons)-1]; last.Safe != b.revision {
		t.Errorf("the last beacon is %+v, want %d to be safe", last, b.revision)
	}

	b.present()
	b.push(1)
	ctx, cancel := context.WithTimeoutCause(b.ctx, 10*time.Millisecond, errOwnerStopped)
	defer cancel()
	if err := b.publisher.Drain(ctx, b.revision); !errors.Is(err, errOwnerStopped) {
		t.Errorf("Drain() = %v, want the context's cause", err)
	}
}
