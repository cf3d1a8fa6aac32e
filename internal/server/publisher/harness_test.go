package publisher

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// bridge is the test harness: a running publisher with its ring, a connection through a proxy, a
// NATS server, and a listener that is connected to the server directly.
type bridge struct {
	t          testing.TB
	ctx        context.Context
	broker     *server.Server
	stopBroker func()
	proxy      *faultnet.Link
	ring       *fanout.Ring
	conn       *nats.Conn
	publisher  *Publisher
	listener   *listener
	revision   uint64 // revision of the newest event

	mu        sync.Mutex
	confirmed []uint64 // revisions with which Options.Safe was called

	cancel context.CancelCauseFunc
	ended  chan struct{}
	err    error // result of Run
}

type bridgeOptions struct {
	slots     int
	after     uint64
	lost      *protocol.Range
	broker    func(*server.Options)
	conn      []nats.Option // in addition to ConnOptions
	inProcess bool          // connect to the NATS server in the process, without the proxy
	acks      *AckTracker
	lives     func(node string) bool
	pipes     func(nats.InProcessConnProvider) nats.InProcessConnProvider
}

var errOwnerStopped = errors.New("the owner stops the publisher")

const (
	testCluster = "cluster-1"
	testNode    = "n1"
	testTerm    = 7
)

func newBridge(t testing.TB, o bridgeOptions) *bridge {
	t.Helper()
	b := &bridge{t: t, ctx: natstest.Context(t), revision: o.after}
	if o.broker == nil {
		o.broker = func(*server.Options) {}
	}
	b.broker, b.stopBroker = natstest.StartBroker(t, o.broker)
	b.listener = listen(t, b.ctx, natstest.Dial(t, b.broker.ClientURL()), protocol.Subjects{}, o.after)
	if o.lost != nil {
		b.listener.through = o.lost.From - 1
	}
	var err error
	if b.ring, err = fanout.NewRing(fanout.RingOptions{Slots: o.slots}); err != nil {
		t.Fatal(err)
	}
	options := append(ConnOptions(), nats.ReconnectJitter(0, 0))
	if o.inProcess {
		var pipes nats.InProcessConnProvider = b.broker
		if o.pipes != nil {
			pipes = o.pipes(pipes)
		}
		b.conn = natstest.Dial(t, "", append(append(options, protocol.InProcess(pipes)), o.conn...)...)
	} else {
		b.proxy = faultnet.NewLink(t, b.broker.Addr().String())
		b.conn = natstest.Dial(t, b.proxy.URL(), append(options, o.conn...)...)
	}
	b.publisher, err = New(Options{
		Conn:    b.conn,
		Ring:    b.ring,
		Cluster: testCluster,
		Term:    testTerm,
		Node:    testNode,
		After:   o.after,
		Lost:    o.lost,
		Acks:    o.acks,
		Lives:   o.lives,
		Safe: func(revision uint64) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.confirmed = append(b.confirmed, revision)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// run starts the publisher. It is stopped when the test ends, at the latest.
func (b *bridge) run() *bridge {
	var ctx context.Context
	ctx, b.cancel = context.WithCancelCause(context.Background())
	b.ended = make(chan struct{})
	go func() {
		defer close(b.ended)
		b.err = b.publisher.Run(ctx)
	}()
	b.t.Cleanup(func() {
		b.cancel(errOwnerStopped)
		natstest.Receive(b.t, b.ctx, "Run has returned", b.ended)
	})
	return b
}

// event returns a put with the next revision.
func (b *bridge) event(value []byte) *fanout.Event {
	b.revision++
	return &fanout.Event{
		Op:       fanout.Put,
		Key:      fmt.Sprintf("key.%d", b.revision%100),
		Value:    value,
		Revision: b.revision,
		Time:     time.Unix(0, int64(b.revision)),
	}
}

// push puts n changes into the ring, in batches.
func (b *bridge) push(n int) {
	for i := range n {
		b.ring.Push(b.event([]byte("value")))
		if i%64 == 63 || i == n-1 {
			b.ring.Flush()
		}
	}
}

func (b *bridge) waitConfirmed(revision uint64) {
	b.t.Helper()
	if err := b.publisher.WaitConfirmed(b.ctx, revision); err != nil {
		b.t.Fatalf("WaitConfirmed(%d) = %v; the confirmed revision is %d", revision, err, b.publisher.Confirmed())
	}
}

// waitPublished waits until everything was passed to the connection.
func (b *bridge) waitPublished() {
	b.t.Helper()
	wait.Eventually(b.t, "everything is passed to the connection", func() bool {
		return b.publisher.published.Load() == b.revision
	})
}

// wantRevisions checks that got contains exactly the revisions from..to.
func (b *bridge) wantRevisions(got []uint64, from, to uint64) {
	b.t.Helper()
	var want []uint64
	for revision := from; revision <= to; revision++ {
		want = append(want, revision)
	}
	if !slices.Equal(got, want) {
		b.t.Fatalf("received %d revisions %v, want %d..%d", len(got), ends(got), from, to)
	}
}

// ends returns the first and last elements of a long list, for messages.
func ends(list []uint64) []uint64 {
	if len(list) <= 10 {
		return list
	}
	return append(slices.Clone(list[:5]), list[len(list)-5:]...)
}

// wantConfirmedGrew checks the revisions with which Options.Safe was called. Without other
// nodes, everything that is confirmed is safe, soon after WaitConfirmed has returned.
func (b *bridge) wantConfirmedGrew(last uint64) {
	b.t.Helper()
	revisions := func() []uint64 {
		b.mu.Lock()
		defer b.mu.Unlock()
		return slices.Clone(b.confirmed)
	}
	wait.Eventually(b.t, "Safe is called with the last revision", func() bool {
		list := revisions()
		return len(list) > 0 && list[len(list)-1] == last
	})
	if list := revisions(); !slices.IsSorted(list) {
		b.t.Fatalf("Safe was called with %v, want it to grow to %d", ends(list), last)
	}
}

// listener receives all of a publisher's messages on one connection, in order and without loss. It
// checks the invariants that hold under any fault: beacon numbers increase, the published revision
// never decreases, and everything that a beacon reports as published has arrived before it or was
// covered by a reset. A node that receives the same messages therefore misses nothing either.
type listener struct {
	t        testing.TB
	conn     *nats.Conn
	subjects protocol.Subjects
	messages chan *nats.Msg

	events  []*fanout.Event
	resets  []protocol.Reset
	beacons []protocol.Beacon
	told    uint64 // the published revision in the last progress message

	tracker   *BeaconTracker
	overtaken bool // beacons may arrive in another order, because connections are cut

	covered map[uint64]bool // revisions above through that were received or announced as lost
	through uint64          // every revision up to this one was received or announced as lost
}

// listen subscribes to all messages of the publisher. Revisions up to after count as received.
func listen(t testing.TB, ctx context.Context, conn *nats.Conn, s protocol.Subjects, after uint64) *listener {
	t.Helper()
	l := &listener{
		t:        t,
		conn:     conn,
		subjects: s,
		messages: make(chan *nats.Msg, 1<<18),
		tracker:  NewBeaconTracker("listener", false),
		covered:  make(map[uint64]bool),
		through:  after,
	}
	for _, subject := range s.PublishedByNodes() {
		sub, err := conn.ChanSubscribe(subject, l.messages)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if n, err := sub.Dropped(); err == nil && n > 0 {
				t.Errorf("the listener itself dropped %d messages", n)
			}
		})
	}
	natstest.Flush(t, ctx, conn)
	return l
}

// until processes messages until holds returns true.
func (l *listener) until(ctx context.Context, what string, holds func() bool) {
	l.t.Helper()
	for !holds() {
		select {
		case m := <-l.messages:
			l.receive(m)
		case <-ctx.Done():
			l.t.Fatalf("%s: %v; received %d events, %d resets and %d beacons, complete up to revision %d",
				what, context.Cause(ctx), len(l.events), len(l.resets), len(l.beacons), l.through)
		}
	}
}

// untilCovered processes messages until every revision up to the given one was received or
// announced as lost.
func (l *listener) untilCovered(ctx context.Context, revision uint64) {
	l.t.Helper()
	l.until(ctx, "every revision is received or announced as lost", func() bool { return l.through >= revision })
}

// settle processes all messages that are in flight: it publishes its own message and stops when
// that arrives.
func (l *listener) settle(ctx context.Context) {
	l.t.Helper()
	mark := "_" + protocol.DefaultWatchRoot + ".mark"
	if err := l.conn.Publish(mark, nil); err != nil {
		l.t.Fatal(err)
	}
	for {
		m := natstest.Receive(l.t, ctx, "the listener's own message arrives", l.messages)
		if m.Subject == mark {
			return
		}
		l.receive(m)
	}
}

func (l *listener) receive(m *nats.Msg) {
	l.t.Helper()
	switch m.Subject {
	case l.subjects.Beacon(), l.subjects.Progress():
		b, err := protocol.DecodeBeacon(m)
		if err != nil {
			l.t.Fatal(err)
		}
		progress := m.Subject == l.subjects.Progress()
		if n := len(l.beacons); n > 0 && !progress && !l.overtaken && (b.Seq <= l.beacons[n-1].Seq || b.Published < l.beacons[n-1].Published) {
			l.t.Errorf("beacon %+v arrived out of order, after %+v", b, l.beacons[n-1])
		}
		if b.Published > l.through {
			l.t.Errorf("beacon %+v overtook its events, which have only arrived up to revision %d", b, l.through)
		}
		if k, ok := l.tracker.Beacon(b, nil); !ok || k.Lost != nil || k.Received < b.Published || k.Received > max(l.through, b.Sent) {
			l.t.Errorf("beacon %+v was acknowledged with %+v after changes up to %d", b, k, l.through)
		}
		if progress {
			l.told = b.Published
		} else {
			l.beacons = append(l.beacons, b)
		}
	case l.subjects.Reset():
		r, err := protocol.DecodeReset(m)
		if err != nil {
			l.t.Fatal(err)
		}
		l.resets = append(l.resets, r)
		for revision := r.From; revision <= r.To; revision++ {
			l.cover(revision)
		}
	default:
		e, err := l.subjects.DecodeEvent(m)
		if err != nil {
			l.t.Fatal(err)
		}
		l.events = append(l.events, e)
		l.cover(e.Revision)
	}
}

func (l *listener) cover(revision uint64) {
	if revision <= l.through {
		return
	}
	l.covered[revision] = true
	for l.covered[l.through+1] {
		l.through++
		delete(l.covered, l.through)
	}
}

// revisions returns the revisions of the events received so far.
func (l *listener) revisions() []uint64 {
	list := make([]uint64, len(l.events))
	for i, e := range l.events {
		list[i] = e.Revision
	}
	return list
}
