package publisher

import (
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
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
		}
		if !reflect.DeepEqual(beacon, want) {
			t.Errorf("beacon %d is %+v, want %+v", i, beacon, want)
		}
		if least := time.Duration(i) * protocol.BeaconPeriod * 9 / 10; beacon.Age < uint64(least.Milliseconds()) || beacon.Age > uint64(time.Since(began).Milliseconds()) {
			t.Errorf("beacon %d has age %d ms, %v after the beginning of the term", i, beacon.Age, time.Since(began))
		}
	}
}

// TestBeaconsOfOneTerm checks that a second publisher in a term names the last beacon of the first one as the previous one.
// Otherwise nodes would not notice that they have missed it.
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
		t.Errorf("after 7 beacons comes %+v, %v", first, err)
	}
}

// TestBeaconPace checks that a beacon is sent in each period, and after BeaconEvents events.
func TestBeaconPace(t *testing.T) {
	t.Parallel()
	began := time.Now()
	b := newBridge(t, bridgeOptions{inProcess: true}).run()
	b.listener.until(b.ctx, "beacons arrive although there are no events", func() bool { return len(b.listener.beacons) == 3 })
	if took := time.Since(began); took < 2*protocol.BeaconPeriod*9/10 {
		t.Errorf("3 beacons arrived within %v, want one each %v", took, protocol.BeaconPeriod)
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
			said := b.publisher.sentSeq.Load()
			wait.Eventually(t, "beacons are passed to the connection", func() bool { return b.publisher.sentSeq.Load() >= said+2 })
			said = b.publisher.sentSeq.Load()
			if lose == faultnet.ToClient {
				b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) >= int(said) })
				if last := b.listener.beacons[said-1]; last.After != said-1 || last.Published != 10 || last.Sent != 110 {
					t.Errorf("while the broker does not answer, beacon %d is %+v", said, last)
				}
			}
			b.proxy.Cut()
			b.listener.settle(b.ctx) // after the cut, so that no beacon of the old connection is still to come
			confirmed := b.publisher.confirmedSeq.Load()
			beacons, events := len(b.listener.beacons), len(b.listener.events)
			b.proxy.Resume(lose)
			b.listener.until(b.ctx, "a beacon arrives on the next connection", func() bool { return len(b.listener.beacons) > beacons })
			first := b.listener.beacons[beacons]
			if first.Seq <= said || first.After != confirmed || first.Published != 10 || first.Sent != 10 || len(b.listener.events) != events {
				t.Errorf("after %d beacons, of which %d are confirmed, the next one is %+v, and %d events arrived before it", said, confirmed, first, len(b.listener.events)-events)
			}
			b.waitConfirmed(110)
			b.listener.until(b.ctx, "a beacon calls everything published", func() bool { return b.listener.beacons[len(b.listener.beacons)-1].Published == 110 })
			if next := b.listener.beacons[beacons+1]; next.After != first.Seq || next.Seq != first.Seq+1 {
				t.Errorf("%+v follows %+v", next, first)
			}
		})
	}
}

// TestProgressBetweenBeacons: the other nodes learn between two beacons how far the events have been published. So
// the next leader has less to publish again.
func TestProgressBetweenBeacons(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0).run()
	b.listener.until(b.ctx, "the nodes are told between two beacons", func() bool {
		n := len(b.listener.beacons)
		b.push(1)
		b.listener.until(b.ctx, "the nodes are told", func() bool { return b.listener.told == b.revision || len(b.listener.beacons) > n })
		return len(b.listener.beacons) == n
	})
}

// TestProgressBeforePause: two changes come shortly after each other, and then none. The other nodes learn of the second
// one before the next beacon, too.
func TestProgressBeforePause(t *testing.T) {
	t.Parallel()
	b := newLeaderBridge(t, 0).run()
	told := func(beacons int) func() bool {
		return func() bool { return b.listener.told == b.revision || len(b.listener.beacons) > beacons }
	}
	b.listener.until(b.ctx, "the nodes are told of both between two beacons", func() bool {
		n := len(b.listener.beacons)
		for range 2 {
			b.push(1)
			b.listener.until(b.ctx, "the nodes are told", told(n))
		}
		return len(b.listener.beacons) == n
	})
}

// TestProgressRefused: the operator's broker lets the publisher publish only on the subjects that it used before there
// was one for progress. The publisher finds that out once, and does without.
func TestProgressRefused(t *testing.T) {
	t.Parallel()
	acks := NewAckTracker(testNode)
	acks.SetMembers([]string{testNode, "b", "c"})
	b := newBridge(t, bridgeOptions{acks: acks, conn: []nats.Option{nats.UserInfo("publisher", "x")}, broker: func(o *server.Options) {
		o.Users = []*server.User{
			{Username: "anyone", Password: "x"},
			{Username: "publisher", Password: "x", Permissions: &server.Permissions{
				Publish: &server.SubjectPermission{Allow: []string{"watch.>", "_watch.beacon", "_watch.ack", "_watch.reset"}},
			}},
		}
		o.NoAuthUser = "anyone"
	}})
	b.listener.overtaken = true
	b.run()
	for range 20 {
		b.push(1)
		b.waitConfirmed(b.revision)
	}
	if n := b.conn.Stats().Reconnects; n != 1 {
		t.Errorf("the publisher reconnected %d times, want once", n)
	}
}
