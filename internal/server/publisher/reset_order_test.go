package publisher

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestResetFollowsEarlierBundles checks that a subscriber to bundles receives a reset between the
// changes before it and those after it, as a subscriber to events does.
func TestResetFollowsEarlierBundles(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Bundles: true})
	bundle, _ := b.publisher.o.Subjects.Bundle(">", b.publisher.epoch)
	reset := b.publisher.o.Subjects.Reset()
	messages := make(chan *nats.Msg, 16)
	for _, subject := range []string{bundle, reset} {
		if _, err := client.ChanSubscribe(subject, messages); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, b.ctx, client)

	// Ring.Reset would evict the first event. Without the eviction, the publisher reads all three
	// together, as it does if the ring is reset in the middle of a read.
	b.ring.Push(b.event(nil))
	b.revision = 500
	b.ring.Push(&fanout.Event{Op: fanout.Reset, Revision: b.revision})
	b.ring.Push(b.event(nil))
	b.ring.Flush()
	b.run()
	b.waitConfirmed(b.revision)
	natstest.Flush(t, b.ctx, client)
	var got []string
	for len(messages) > 0 {
		got = append(got, (<-messages).Subject)
	}
	if want := []string{bundle, reset, bundle}; !slices.Equal(got, want) {
		t.Errorf("received messages on %q, want %q", got, want)
	}
}
