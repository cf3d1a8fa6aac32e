package publisher

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestPingsArePaced checks that there is a pause between two pings, however fast events are
// published and confirmed.
func TestPingsArePaced(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true}).run()
	b.push(1)
	b.waitConfirmed(1)
	begun := time.Now()
	const rounds = 20 // each round needs its own ping
	for range rounds {
		b.push(1)
		b.waitConfirmed(b.revision)
	}
	if took := time.Since(begun); took < (rounds-1)*pingPause {
		t.Errorf("%d events were confirmed one at a time within %v, want at least %v", rounds, took, (rounds-1)*pingPause)
	}
}

// TestBundles checks that a subscriber to a pattern's bundles receives each matching event once and
// in order, until a node joins whose NATS server does not apply permissions to bundles.
func TestBundles(t *testing.T) {
	t.Parallel()
	acks := NewAckTracker("a")
	acks.SetMembers([]string{"a", "b"})
	b, client := interested(t, Options{Bundles: true, Acks: acks})
	ctx, ring, p := b.ctx, b.ring, b.publisher
	patterns := []string{">", "a.>", "a.b.>"}
	bundles := make([]chan *nats.Msg, len(patterns))
	for i, pattern := range patterns {
		subject, _ := p.o.Subjects.Bundles(pattern)
		bundles[i] = make(chan *nats.Msg, 4096)
		if _, err := client.ChanSubscribe(subject, bundles[i]); err != nil {
			t.Fatal(err)
		}
	}
	beacons := make(chan *nats.Msg, 4096)
	if _, err := client.ChanSubscribe(p.o.Subjects.Beacon(), beacons); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, client)

	b.run()
	want := make([][]string, len(patterns))
	keys := []string{"x", "a", "a.x", "a.b", "a.b.x", "a.b.c.x", "x.a.b.x"}
	for i := range 1000 {
		b.revision++
		key := keys[i%len(keys)]
		for j, pattern := range patterns {
			if filter, err := fanout.PatternFilter(pattern); err != nil {
				t.Fatal(err)
			} else if filter.Match(key) {
				want[j] = append(want[j], fmt.Sprint(b.revision, key))
			}
		}
		ring.Push(&fanout.Event{Op: fanout.Put, Key: key, Revision: b.revision, Value: make([]byte, i%100*20)})
	}
	ring.Flush()
	b.waitConfirmed(b.revision)
	natstest.Flush(t, ctx, client)
	for i, pattern := range patterns {
		var got []string
		messages := 0
		for ; len(bundles[i]) > 0; messages++ {
			for e, err := range protocol.DecodeBundle(<-bundles[i]) {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, fmt.Sprint(e.Revision, e.Key))
			}
		}
		if !slices.Equal(got, want[i]) {
			t.Errorf("the bundles of %s have %d events, want %d: %q", pattern, len(got), len(want[i]), got)
		}
		if messages > len(want[i])/2 {
			t.Errorf("%d events of %s arrived in %d messages, want at most half as many messages", len(got), pattern, messages)
		}
	}
	if p.Events() != 1000 || p.Skipped() != 0 {
		t.Errorf("%d events were published and %d skipped, want 1000 and 0", p.Events(), p.Skipped())
	}

	subject, _ := p.o.Subjects.Bundles("x.>")
	late := make(chan *nats.Msg, 1)
	if _, err := client.ChanSubscribe(subject, late); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, client)
	b.revision++
	ring.Push(&fanout.Event{Op: fanout.Put, Key: "x.y", Revision: b.revision})
	ring.Flush()
	natstest.Receive(t, ctx, "a late subscriber receives the next event", late)
	for i := range bundles {
		for len(bundles[i]) > 0 {
			<-bundles[i]
		}
	}

	for _, known := range []bool{true, false, true} {
		p.Acknowledge(protocol.Ack{Cluster: testCluster, Node: "b", Bundles: known})
		for {
			m := natstest.Receive(t, ctx, fmt.Sprintf("a beacon says that there are bundles: %v", known), beacons)
			if beacon, err := protocol.DecodeBeacon(m); err != nil {
				t.Fatal(err)
			} else if beacon.Bundles == known {
				break
			}
		}
		b.revision++
		ring.Push(&fanout.Event{Op: fanout.Put, Key: "later", Revision: b.revision})
		ring.Flush()
		b.waitConfirmed(b.revision)
		natstest.Flush(t, ctx, client)
		if n := len(bundles[0]); n != map[bool]int{true: 1}[known] {
			t.Errorf("received %d bundles, want one only if the other node's server supports their permissions (it does: %v)", n, known)
		}
		for len(bundles[0]) > 0 {
			<-bundles[0]
		}
	}
}

// TestLargeValuesInBundles checks that events that each fit in a message never make a bundle too
// large to publish.
func TestLargeValuesInBundles(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Bundles: true})
	subject, _ := b.publisher.o.Subjects.Bundles(">")
	bundles := make(chan *nats.Msg, 64)
	if _, err := client.ChanSubscribe(subject, bundles); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, b.ctx, client)
	most := int(client.MaxPayload()) - 4<<10 // as for the values of a cluster
	sizes := []int{maxBundle - 1000, most, 1, most, most, maxBundle - 1000, 2000}
	for _, size := range sizes {
		b.revision++
		b.ring.Push(&fanout.Event{Op: fanout.Put, Key: "k", Revision: b.revision, Value: make([]byte, size)})
	}
	b.ring.Flush()
	b.run()
	b.waitConfirmed(b.revision)
	natstest.Flush(t, b.ctx, client)
	var got []int
	for len(bundles) > 0 {
		for e, err := range protocol.DecodeBundle(<-bundles) {
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, len(e.Value))
		}
	}
	if !slices.Equal(got, sizes) || b.publisher.Resets() > 0 {
		t.Errorf("received values of %d bytes and %d resets, want %d and no reset", got, b.publisher.Resets(), sizes)
	}
}

// TestBundleTooLarge checks that a reset is published for the changes in a bundle that exceeds
// max_payload.
func TestBundleTooLarge(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Bundles: true}, func(o *server.Options) { o.MaxPayload = 4 << 10 })
	subject, _ := b.publisher.o.Subjects.Bundles(">")
	if _, err := client.Subscribe(subject, func(*nats.Msg) {}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, b.ctx, client)
	for range 100 {
		b.ring.Push(b.event(make([]byte, 100)))
	}
	b.ring.Flush()
	b.run()
	b.waitConfirmed(100)
	if lost := b.publisher.resets.Load().last; lost == nil || *lost != (protocol.Range{From: 1, To: 100}) {
		t.Errorf("the range announced as lost is %+v, want 1..100", lost)
	}
}

// TestBundlesCountMatchingEvents checks that each bundle with a part of a batch gives the number of
// the batch's events under its prefix, and that other bundles have no header.
func TestBundlesCountMatchingEvents(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Bundles: true})
	want := map[string][]string{">": {"", ""}, "a.>": {"1=2", "1=2 3=1"}, "a.b.>": {"1=1"}, "z.>": {"1=1 3=1"}}
	bundles := make(map[string]chan *nats.Msg)
	for pattern := range want {
		subject, _ := b.publisher.o.Subjects.Bundles(pattern)
		bundles[pattern] = make(chan *nats.Msg, 16)
		if _, err := client.ChanSubscribe(subject, bundles[pattern]); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, b.ctx, client)
	for _, keys := range [][]string{{"a", "a.large", "z.x", "a.b.large"}, {"a.x", "a.y"}, {"z.x", "a.x"}} {
		b.revision++
		for i, key := range keys {
			e := &fanout.Event{Op: fanout.Put, Key: key, Revision: b.revision, Batch: uint32(i), BatchSize: uint32(len(keys))}
			if strings.HasSuffix(key, "large") {
				e.Value = make([]byte, maxBundle/2)
			}
			b.ring.Push(e)
		}
	}
	b.ring.Flush()
	b.run()
	b.waitConfirmed(b.revision)
	natstest.Flush(t, b.ctx, client)
	for pattern, received := range bundles {
		var got []string
		for len(received) > 0 {
			got = append(got, (<-received).Header.Get(protocol.HeaderMatching))
		}
		if !slices.Equal(got, want[pattern]) {
			t.Errorf("the bundles of %s have the headers %q, want %q", pattern, got, want[pattern])
		}
	}
}
