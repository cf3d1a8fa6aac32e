package publisher

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// interested returns a publisher that knows of the broker's subscriptions, with the given options, and a client.
func interested(t *testing.T, o Options, broker ...func(*server.Options)) (*bridge, *nats.Conn) {
	t.Helper()
	b := &bridge{t: t, ctx: natstest.Context(t)}
	b.broker, _ = natstest.StartBroker(t, broker...)
	var err error
	if b.ring, err = fanout.NewRing(fanout.RingOptions{}); err != nil {
		t.Fatal(err)
	}
	o.Conn, o.Ring, o.Cluster, o.Term = natstest.Dial(t, "", append(ConnOptions(), protocol.InProcess(b.broker))...), b.ring, testCluster, testTerm
	o.Interest = b.broker.GlobalAccount().SubscriptionInterest
	if b.publisher, err = New(o); err != nil {
		t.Fatal(err)
	}
	return b, natstest.Dial(t, b.broker.ClientURL())
}

// TestPublisherSkipsWithoutSubscription checks that an event without a subscription is not sent to
// the broker and counts as published. A client that has subscribed, to a key or a pattern, and
// has flushed its connection gets the next event.
func TestPublisherSkipsWithoutSubscription(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{})
	ctx, p := b.ctx, b.publisher
	b.run()
	put := func(key string) {
		b.revision++
		b.ring.Push(&fanout.Event{Op: fanout.Put, Key: key, Revision: b.revision})
		b.ring.Flush()
	}
	for i := range 100 {
		put(fmt.Sprint("unwatched.", i))
	}
	b.waitConfirmed(100)
	if p.Events() != 0 || p.Skipped() != 100 {
		t.Fatalf("%d events were published and %d skipped, without any subscription", p.Events(), p.Skipped())
	}
	const rounds = 300
	for i := range rounds {
		key := fmt.Sprintf("some.%d", i)
		messages := make(chan *nats.Msg, 1)
		sub, err := client.ChanSubscribe([]string{"watch." + key, "watch.some.*", "watch.>"}[i%3], messages)
		if err != nil {
			t.Fatal(err)
		}
		natstest.Flush(t, ctx, client)
		put(key)
		if m := natstest.Receive(t, ctx, "the event of "+key+" comes", messages); m.Subject != "watch."+key {
			t.Fatalf("%s arrived instead of %s", m.Subject, key)
		}
		if err := sub.Unsubscribe(); err != nil {
			t.Fatal(err)
		}
		natstest.Flush(t, ctx, client)
	}
	b.waitConfirmed(b.revision)
	put("unwatched")
	b.waitConfirmed(b.revision)
	if p.Events() != rounds || p.Skipped() != 101 {
		t.Errorf("%d events were published and %d skipped, want %d and 101", p.Events(), p.Skipped(), rounds)
	}
}
