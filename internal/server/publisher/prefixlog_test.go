package publisher

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestPrefixLogModel compares the log with the true last changes, across a restore and new
// sessions. It may be too high only if the ring has evicted events.
func TestPrefixLogModel(t *testing.T) {
	t.Parallel()
	for slots, exact := range map[int]bool{1 << 12: true, 64: false} {
		random := rand.New(rand.NewPCG(1, 2))
		ring, err := fanout.NewRing(fanout.RingOptions{Slots: slots})
		if err != nil {
			t.Fatal(err)
		}
		log, changed := newPrefixLog(ring, 0), map[string]uint64{}
		var revision, restored uint64
		for i := range 3000 {
			previous := revision
			revision += 1 + random.Uint64N(2)
			if i == 2000 {
				ring.Reset(revision)
				log.record(&fanout.Event{Op: fanout.Reset, Revision: revision})
				restored = revision
				continue
			}
			key := fmt.Sprintf("%d.%d.%d.%d.%d.k", random.IntN(3), random.IntN(3), random.IntN(3), random.IntN(3), random.IntN(3))
			e := &fanout.Event{Op: fanout.Put, Key: key[:1+2*random.IntN(6)], Revision: revision}
			ring.Push(e)
			ring.Flush()
			if random.IntN(100) == 0 {
				log = newPrefixLog(ring, previous) // a session that starts with this event
			}
			after := log.lastChanges(e.Key)
			for tokens, prefix := range prefixes(e.Key) {
				if got, want := after[tokens], max(changed[prefix], restored); got < want || got >= revision || exact && got != want {
					t.Fatalf("%d slots: before revision %d, %q last changed at %d, want %d", slots, revision, prefix, got, want)
				}
				changed[prefix] = revision
			}
			log.record(e)
		}
	}
}

// TestPrefixLogForgets: the log is bounded, exact for recent prefixes, and never too low for the
// others.
func TestPrefixLogForgets(t *testing.T) {
	t.Parallel()
	const changes = 3*generationSize + 5
	key := func(revision uint64) string { return fmt.Sprint(revision, ".k") }
	log := newPrefixLog(new(fanout.Ring), 0)
	for revision := uint64(1); revision <= changes; revision++ {
		log.record(&fanout.Event{Op: fanout.Put, Key: key(revision), Revision: revision})
	}
	if n := len(log.levels[0].recent) + len(log.levels[0].older); n >= 2*generationSize {
		t.Errorf("the log holds %d prefixes, want fewer than %d", n, 2*generationSize)
	}
	for revision := uint64(1); revision <= changes; revision++ {
		if got := log.lastChanges(key(revision))[1]; got < revision || got > revision && changes-revision < 65_536 {
			t.Fatalf("the prefix that changed at revision %d of %d has the revision %d", revision, changes, got)
		}
	}
}

// commit pushes one revision that changes keys, with values of the given sizes.
func (b *bridge) commit(keys []string, sizes ...int) {
	b.revision++
	for i, key := range keys {
		e := &fanout.Event{Op: fanout.Put, Key: key, Revision: b.revision}
		if len(keys) > 1 {
			e.Batch, e.BatchSize = uint32(i), uint32(len(keys))
		}
		if i < len(sizes) {
			e.Value = make([]byte, sizes[i])
		}
		b.ring.Push(e)
	}
}

// subscribe returns a function that checks the links of the next messages on a subject.
func (b *bridge) subscribe(subject string) (wantLinks func(...string)) {
	conn := natstest.Dial(b.t, b.broker.ClientURL())
	sub, err := conn.SubscribeSync(subject)
	if err != nil {
		b.t.Fatal(err)
	}
	natstest.Flush(b.t, b.ctx, conn)
	return func(want ...string) {
		b.t.Helper()
		var got []string
		for range want {
			m, err := sub.NextMsgWithContext(b.ctx)
			if err != nil {
				b.t.Fatalf("after the links %q on %s: %v", got, subject, err)
			}
			link := m.Header.Get(protocol.HeaderAfterRev)
			if strings.HasPrefix(subject, "_watch_bundles.") {
				if link = m.Reply; m.Header != nil {
					b.t.Errorf("a bundle without a batch has the header %v, which every subscriber has to decode", m.Header)
				}
			}
			got = append(got, link)
		}
		if !slices.Equal(got, want) {
			b.t.Errorf("the links on %s are %q, want %q", subject, got, want)
		}
	}
}

// TestEventsLinkToEarlierChanges includes changes that an earlier leader has published, and those
// without a subscriber.
func TestEventsLinkToEarlierChanges(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{after: 2})
	b.publisher.o.Interest = b.broker.GlobalAccount().SubscriptionInterest
	wantLinks := b.subscribe("watch.app.>")
	b.revision = 0
	for _, keys := range [][]string{{"app.db.host"}, {"app.color"}, {"other"}, {"app.db.port", "other", "app.size"}, {"app.a.b.c.d.e"}} {
		b.commit(keys)
	}
	b.ring.Flush()
	b.run()
	wantLinks("3 2/2 1/1", "3 2/2", "4 4 0 0 0")

	b.revision += 2
	b.ring.Reset(b.revision)
	b.commit([]string{"app.db.host"})
	b.ring.Flush()
	wantLinks("7 7 7")
}

// TestRepublishedEventsKeepTheirLinks: a session that starts before the last published event must
// not link to it.
func TestRepublishedEventsKeepTheirLinks(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	wantLinks := b.subscribe("watch.app.>")
	b.run().commit([]string{"app.a"})
	b.ring.Flush()
	b.waitConfirmed(1)
	b.proxy.Hold(false, true) // nothing is confirmed any more
	b.commit([]string{"other"})
	b.commit([]string{"app.b"})
	b.ring.Flush()
	wantLinks("0 0", "2 1")
	b.proxy.Cut()
	b.proxy.Heal()
	wantLinks("2 1")
}

// TestLinksOfLargeEvents: an event that only fits without its links is still published. One that
// does not fit at all ends the bundle, so that the next bundle reveals the gap.
func TestLinksOfLargeEvents(t *testing.T) {
	t.Parallel()
	const maxPayload = 4096
	b := newBridge(t, bridgeOptions{broker: func(o *server.Options) { o.MaxPayload = maxPayload }})
	b.publisher.o.Interest, b.publisher.o.Bundles = b.broker.GlobalAccount().SubscriptionInterest, true
	wantEvents, wantBundles := b.subscribe("watch.app.>"), b.subscribe("_watch_bundles.app.*")
	b.commit([]string{"app.a"})
	b.commit([]string{"app.b"}, maxPayload)
	b.commit([]string{"app.c"})
	b.ring.Flush()
	b.run()
	wantEvents("0 0", "2 2")
	wantBundles("0", "2")

	empty := protocol.EventMessage("", &fanout.Event{Op: fanout.Put, Revision: 4})
	b.commit([]string{"app.d"}, maxPayload-(&nats.Msg{Header: empty.Header}).Size())
	b.ring.Flush()
	wantEvents("")
	wantBundles("3")
}

// BenchmarkLinks measures what the links add to an event with four prefixes, and the memory of the
// log.
func BenchmarkLinks(b *testing.B) {
	for _, prefixes := range []int{100, 1_000_000} {
		b.Run(fmt.Sprint(prefixes), func(b *testing.B) {
			keys := make([]string, prefixes)
			for i := range keys {
				keys[i] = fmt.Sprintf("tenant%d.app.db.primary.host", i)
			}
			heap := func() float64 {
				var m runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&m)
				return float64(m.HeapAlloc) / 1e6
			}
			before, e := heap(), &fanout.Event{Op: fanout.Put}
			s, header := &session{p: new(Publisher), changed: newPrefixLog(new(fanout.Ring), 0), revision: []*fanout.Event{e}}, nats.Header{}
			for b.Loop() {
				e.Key = keys[e.Revision%uint64(prefixes)]
				e.Revision++
				s.addLinks(header, e, e.Key)
				s.changed.record(e)
			}
			b.ReportMetric(heap()-before, "MB")
			runtime.KeepAlive(s)
			runtime.KeepAlive(keys)
		})
	}
}

// TestEventsLinkToTheirEnding: the link passes over keys with another last token or another length,
// and counts the events of a batch that share the ending. Events and bundles name their cluster.
func TestEventsLinkToTheirEnding(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{Bundles: true})
	events, err := client.SubscribeSync("watch.svc.*.addr")
	bundles, failed := client.SubscribeSync("_watch_bundles.svc.*")
	if err := errors.Join(err, failed, client.Flush()); err != nil {
		t.Fatal(err)
	}
	for _, keys := range [][]string{{"svc.a.addr"}, {"svc.a.load"}, {"svc.addr"}, {"svc.b.addr", "svc.b.load", "db.b.addr"}} {
		b.commit(keys)
	}
	b.ring.Flush()
	b.run()
	epoch := protocol.Epoch(testCluster)
	for _, want := range []string{epoch + " 0", epoch + " 1/2"} {
		if m, err := events.NextMsgWithContext(b.ctx); err != nil || m.Header.Get(protocol.HeaderLink) != want {
			t.Fatalf("the next event is %+v, %v; want the link %q", m, err, want)
		}
	}
	if m, err := bundles.NextMsgWithContext(b.ctx); err != nil || protocol.BundleEpoch(m.Subject) != epoch {
		t.Errorf("the bundle is %+v, %v; want %s at the end of its subject", m, err, epoch)
	}
}

// TestEventsLinkToTheirGroups: the links pass over keys of other groups, and count the events of a
// batch in each. An event has them only if they add something.
func TestEventsLinkToTheirGroups(t *testing.T) {
	t.Parallel()
	b, client := interested(t, Options{})
	events, err := client.SubscribeSync("watch.app.*.eu.>")
	if err := errors.Join(err, client.Flush()); err != nil {
		t.Fatal(err)
	}
	for _, keys := range [][]string{{"app.a.eu.x"}, {"app.a.eu.y"}, {"app.a.us.x"}, {"app.b.eu.x", "app.b.us.x", "db.b.eu.x"}} {
		b.commit(keys)
	}
	b.ring.Flush()
	b.run()
	for _, want := range []string{"", "", "0/1 0 2/1"} {
		if m, err := events.NextMsgWithContext(b.ctx); err != nil || m.Header.Get(protocol.HeaderShapes) != want {
			t.Fatalf("the next event is %+v, %v; want the links %q", m, err, want)
		}
	}
}
