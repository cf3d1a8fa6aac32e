package nats

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// feed is one subscription of a watch: to the events of its pattern, or to bundles of them. Bundles are much cheaper,
// because they need no headers and fewer messages.
//
// A watch starts with events. While the leader's beacons announce bundles, it also subscribes to those. It ignores
// bundles until the events have reached the start of a new bundle or the end of the last ignored one, and then
// unsubscribes from events. That way it returns each change once, and misses nothing if the user may not receive
// bundles.
type feed struct {
	*nats.Subscription
	dropped int           // number of messages that nats.go has dropped
	drained chan struct{} // closed when the last message was handled
}

// open subscribes without waiting for the NATS server.
func (w *Watch) open(subject string, receive nats.MsgHandler) (*feed, error) {
	sub, err := w.client.o.Conn.Subscribe(subject, receive)
	if err != nil {
		return nil, err
	}
	f := &feed{Subscription: sub, drained: make(chan struct{})}
	f.SetClosedHandler(func(string) { close(f.drained) })
	// nats.go drops a message that exceeds the limit even if nothing else is pending.
	if err := f.SetPendingLimits(w.o.MaxPending, max(w.o.MaxPendingBytes, int(w.client.o.Conn.MaxPayload()))); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// close ends the subscription and waits until its last message was handled. f may be nil.
func (f *feed) close() {
	if f != nil && f.Unsubscribe() == nil {
		<-f.drained
	}
}

// lost reports whether nats.go has dropped messages since the last call. f may be nil.
func (f *feed) lost() bool {
	if f == nil {
		return false
	}
	n, err := f.Dropped()
	if err != nil || n <= f.dropped {
		return false
	}
	f.dropped = n
	return true
}

// subscribe subscribes to events and waits until the NATS server has the subscription. before is the connection's
// last error before the call.
func (w *Watch) subscribe(ctx context.Context, before error) (err error) {
	subject := w.client.o.Subjects.Events(w.pattern)
	if w.events, err = w.open(subject, w.receive); err != nil {
		return subscribeError(subject, err)
	}
	if err = w.client.confirmSubscriptions(ctx); err != nil {
		err = subscribeError(subject, err)
	} else {
		err = w.client.checkSubscriptions(ctx, before, subject)
	}
	if err != nil {
		w.unsubscribe()
	}
	return err
}

// confirmSubscriptions is flush, except that [ClientOptions.Timeout] applies only to a client without a connection. A
// slow server is no reason to fail a watch, and neither is the reconnect with which a probe leaves a frozen one.
func (c *Client) confirmSubscriptions(ctx context.Context) error {
	connected := c.o.Conn.IsConnected()
	for {
		err := c.flush(ctx)
		connected = connected || !errors.Is(err, ErrNotSent)
		if !connected || !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}

// unsubscribe ends the subscriptions and waits until their last event was handled.
func (w *Watch) unsubscribe() {
	w.mu.Lock()
	events, bundles := w.events, w.bundles
	w.mu.Unlock()
	events.close()
	bundles.close()
}

// receive handles a published event.
func (w *Watch) receive(m *nats.Msg) {
	e, err := w.client.o.Subjects.DecodeEvent(m)
	if err != nil {
		w.client.logMalformed(err)
		return
	}
	w.lockForEvents()
	defer w.mu.Unlock()
	if w.bundled {
		return
	}
	w.handle(e)
	if w.skipped != nil && inBatch(e, w.skipped.Revision, int(w.skipped.Batch)) {
		w.useBundles() // the next bundle continues after this event
	}
}

// receiveBundle handles several published events.
func (w *Watch) receiveBundle(m *nats.Msg) {
	events := make([]*fanout.Event, 0, 16)
	for e, err := range protocol.DecodeBundle(m) {
		if err != nil {
			w.client.logMalformed(err)
			return
		}
		events = append(events, e)
	}
	if len(events) == 0 {
		return
	}
	w.lockForEvents()
	defer w.mu.Unlock()
	if !w.bundled {
		// Start with a bundle that continues the events without a gap. The changes in earlier bundles also arrive as
		// events.
		if first := events[0]; first.Batch > 0 || first.Revision > w.newest {
			w.skipped = events[len(events)-1]
			return
		}
		if w.useBundles(); !w.bundled {
			return
		}
	}
	for _, e := range events {
		w.handle(e)
	}
}

// checkDropped reacts to messages that nats.go has dropped. The caller must hold w.mu.
func (w *Watch) checkDropped() {
	if lost := w.bundles.lost(); !w.events.lost() && !lost {
		return
	}
	w.stats.Losses++
	if w.o.Raw {
		w.notify(Update{Kind: Lost, Cause: "the client library dropped an event because its buffer was full"})
	} else {
		w.scheduleResync()
	}
}

// A bundle holds up to 256 changes or 64 KiB. A watch whose backlog cannot hold several bundles stays with events.
const (
	minBundlePending      = 1024
	minBundlePendingBytes = 1 << 20
)

// chooseFeed is called after each beacon, with whether bundles are available.
func (w *Watch) chooseFeed(available bool) {
	subject, ok := w.client.o.Subjects.Bundles(w.pattern)
	if !ok || w.o.Raw || w.o.MaxPending < minBundlePending || w.o.MaxPendingBytes < minBundlePendingBytes {
		return // a raw watch would lose changes when the bundles stop
	}
	w.mu.Lock()
	events, bundles, bundled := w.events, w.bundles, w.bundled
	if available = available && !w.bundlesLost; !available {
		w.bundles, w.bundled, w.skipped, w.bundlesLost = nil, false, nil, false
		if bundled {
			w.gate.resubscribed()
		}
	}
	w.mu.Unlock()
	switch {
	case available && bundles == nil:
		w.subscribeTo(subject, &w.bundles, w.receiveBundle)
	case !available:
		bundles.close()
		if events == nil && !w.subscribeTo(w.client.o.Subjects.Events(w.pattern), &w.events, w.receive) {
			return // retried after the next beacon
		}
		if events == nil {
			w.resyncFor(resyncReason{cause: "bundles are no longer available", loss: true})
		}
	}
}

// useBundles switches from the events to bundles, if the watch subscribes to those. The caller must hold w.mu.
func (w *Watch) useBundles() {
	if w.skipped = nil; w.bundles == nil || w.err != nil {
		return
	}
	events := w.events
	w.events, w.bundled = nil, true
	if events.lost() { // before the first bundle
		w.scheduleResync()
	}
	go events.close() // immediately, because each change arrives twice until then
}

// subscribeTo adds a feed to a running watch, and reports whether that succeeded.
func (w *Watch) subscribeTo(subject string, at **feed, receive nats.MsgHandler) bool {
	f, err := w.open(subject, receive)
	if err != nil {
		return false
	}
	w.mu.Lock()
	if w.err == nil {
		*at, f = f, nil
	}
	w.mu.Unlock()
	f.close() // if the watch has ended in the meantime
	return true
}
