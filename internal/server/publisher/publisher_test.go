package publisher

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestPublisherChecksOptions(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	good := func() Options { return Options{Conn: b.conn, Ring: b.ring, After: 10} }
	for name, change := range map[string]func(*Options){
		"no connection":    func(o *Options) { o.Conn = nil },
		"no ring":          func(o *Options) { o.Ring = nil },
		"bad root":         func(o *Options) { o.Subjects.Watch = "a.*" },
		"lost from 0":      func(o *Options) { o.Lost = &protocol.Range{From: 0, To: 10} },
		"lost upside down": func(o *Options) { o.Lost = &protocol.Range{From: 5, To: 4} },
		"lost after After": func(o *Options) { o.Lost = &protocol.Range{From: 5, To: 11} },
	} {
		o := good()
		change(&o)
		if _, err := New(o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%s: New() = %v, want ErrBadOption", name, err)
		}
	}
	o := good()
	o.Lost = &protocol.Range{From: 10, To: 10}
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if p.Confirmed() != 9 {
		t.Errorf("Confirmed() = %d, want 9, the revision before Lost", p.Confirmed())
	}
}

func TestPublisherInOrder(t *testing.T) {
	t.Parallel()
	for name, inProcess := range map[string]bool{"tcp": false, "in process": true} {
		t.Run(name, func(t *testing.T) {
			const n = 10_000
			b := newBridge(t, bridgeOptions{inProcess: inProcess, after: 5}).run()
			b.push(n)
			b.waitConfirmed(5 + n)
			b.listener.untilCovered(b.ctx, 5+n)
			b.wantRevisions(b.listener.revisions(), 6, 5+n)
			b.wantConfirmedGrew(5 + n)
			if len(b.listener.resets) > 0 || b.publisher.Events() != n {
				t.Errorf("got %d resets and %d events, want 0 and %d", len(b.listener.resets), b.publisher.Events(), n)
			}
			if e := b.listener.events[0]; e.Key != "key.6" || string(e.Value) != "value" || !e.Time.Equal(time.Unix(0, 6)) {
				t.Errorf("the first event is %+v, want key.6 with its value and time", e)
			}
		})
	}
}

// TestPublisherConfirmsOnlyAfterPong checks that events are confirmed when the NATS server has
// answered a ping after them, not when they were passed to the connection.
func TestPublisherConfirmsOnlyAfterPong(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)

	b.proxy.Stall(faultnet.ToClient) // events still arrive at the NATS server, but its answers do not come back
	b.push(5000)
	b.listener.untilCovered(b.ctx, 5010)
	if got := b.publisher.Confirmed(); got != 10 {
		t.Fatalf("before the pong, Confirmed() = %d, want 10", got)
	}
	n := len(b.listener.beacons)
	b.listener.until(b.ctx, "beacons arrive", func() bool { return len(b.listener.beacons) > n+1 })
	if got := b.listener.beacons[n+1].Published; got != 10 {
		t.Errorf("before the pong, a beacon has Published %d, want 10", got)
	}
	ctx, cancel := context.WithCancelCause(b.ctx)
	cancel(errOwnerStopped)
	if err := b.publisher.WaitConfirmed(ctx, 5010); !errors.Is(err, errOwnerStopped) {
		t.Errorf("WaitConfirmed returns %v, want the cause of its context", err)
	}
	if err := b.publisher.WaitConfirmed(ctx, 10); err != nil {
		t.Errorf("WaitConfirmed with a confirmed revision: %v", err)
	}

	b.proxy.Resume(faultnet.ToClient)
	b.waitConfirmed(5010)
	b.wantConfirmedGrew(5010)
}

// TestPublisherStalledBrokerDelaysNoWrite checks that a NATS server that accepts no data delays
// only the publisher.
func TestPublisherStalledBrokerDelaysNoWrite(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)

	b.proxy.Stall(faultnet.ToServer)
	b.push(100)
	b.waitPublished()
	// More data than sockets and buffers can hold.
	value := make([]byte, 64<<10)
	for range 400 {
		b.ring.Push(b.event(value))
		b.ring.Flush()
	}
	if got := b.publisher.Confirmed(); got != 10 {
		t.Fatalf("while the server receives nothing, Confirmed() = %d, want 10", got)
	}
	b.proxy.Resume(faultnet.ToServer)
	b.waitConfirmed(b.revision)
	b.listener.untilCovered(b.ctx, b.revision)
}

// TestPublisherContinuesAfterConfirmed checks that after a lost connection everything
// after the last confirmed event is published again, and that nothing is missing.
func TestPublisherContinuesAfterConfirmed(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]faultnet.Direction{
		"events are lost":  faultnet.ToServer,
		"answers are lost": faultnet.ToClient,
	} {
		t.Run(name, func(t *testing.T) {
			b := newBridge(t, bridgeOptions{}).run()
			b.push(1000)
			b.waitConfirmed(1000)
			b.proxy.Stall(lose)
			b.push(1000)
			b.waitPublished()
			if lose == faultnet.ToClient {
				b.listener.untilCovered(b.ctx, 2000)
			} else {
				b.listener.settle(b.ctx)
				b.wantRevisions(b.listener.revisions(), 1, 1000)
			}
			before := len(b.listener.events)

			b.proxy.Refuse()
			b.proxy.Resume(lose)
			wait.Eventually(t, "the publisher has noticed the lost connection", b.publisher.Interrupted)
			b.proxy.Allow()
			b.push(1000)
			b.waitConfirmed(3000)
			b.listener.settle(b.ctx)
			b.wantRevisions(b.listener.revisions()[:before], 1, uint64(before))
			b.wantRevisions(b.listener.revisions()[before:], 1001, 3000)
			if len(b.listener.resets) > 0 {
				t.Errorf("nothing was lost, but %v was announced", b.listener.resets)
			}
		})
	}
}

// TestNoEventOvertakesAfterReconnect stops the publisher just before it sends an event, while its
// connection breaks with two earlier ones unconfirmed. That event must not be the first on the next
// connection.
func TestNoEventOvertakesAfterReconnect(t *testing.T) {
	t.Parallel()
	attempted := make(chan struct{}, 1)
	b := newBridge(t, bridgeOptions{conn: []nats.Option{
		nats.ReconnectHandler(func(*nats.Conn) { timing.Wake(attempted) }),
		nats.ReconnectErrHandler(func(*nats.Conn, error) { timing.Wake(attempted) }),
	}})
	stopped, resume := make(chan struct{}), make(chan struct{})
	stop := sync.OnceFunc(func() { close(stopped); <-resume })
	b.publisher.o.Interest = func(subject string) bool {
		if subject == "watch.key.4" {
			stop()
		}
		return true
	}
	b.run().push(1)
	b.waitConfirmed(1)
	b.listener.overtaken = true
	b.proxy.Stall(faultnet.ToServer)
	b.push(2)
	b.waitPublished()
	b.push(1)
	natstest.Receive(t, b.ctx, "the publisher has read the last event", stopped)
	b.proxy.Cut()
	b.proxy.Heal()
	natstest.Receive(t, b.ctx, "the connection tries to reconnect", attempted)
	close(resume)
	b.listener.untilCovered(b.ctx, 4)
	b.wantRevisions(b.listener.revisions(), 1, 4)
}

// TestPublisherManyCuts cuts the connection many times at any moment. Messages of an old
// connection may arrive between those of the next one. But nothing may be missing, and no beacon
// may call too much published, which the listener checks.
func TestPublisherManyCuts(t *testing.T) {
	t.Parallel()
	const cuts, events = 20, 1000
	// Reconnect immediately, so that a session has little time to notice.
	b := newBridge(t, bridgeOptions{conn: []nats.Option{nats.ReconnectWait(0)}})
	b.listener.overtaken = true
	b.run()
	for i := range cuts {
		b.push(events)
		if i%2 == 0 {
			b.waitConfirmed(b.revision - events + 1)
		}
		b.proxy.Cut()
	}
	b.waitConfirmed(b.revision)
	b.listener.untilCovered(b.ctx, b.revision)
	b.wantConfirmedGrew(b.revision)
	if len(b.listener.resets) > 0 {
		t.Errorf("the ring had everything, but %v was announced", b.listener.resets)
	}
}

// TestPublisherAnnouncesWhatTheRingLost checks that events which the ring has dropped while the
// NATS server was unreachable are announced with their exact range.
func TestPublisherAnnouncesWhatTheRingLost(t *testing.T) {
	t.Parallel()
	const slots = 64
	b := newBridge(t, bridgeOptions{slots: slots}).run()
	b.push(slots)
	b.waitConfirmed(slots)
	b.proxy.Refuse()
	wait.Eventually(t, "the client has noticed the lost connection", func() bool { return !b.conn.IsConnected() })
	b.push(1000)
	b.proxy.Allow()
	b.waitConfirmed(1000 + slots)
	b.listener.untilCovered(b.ctx, 1000+slots)
	want := []protocol.Reset{{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: slots + 1, To: 1000}}}
	if !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[slots:], 1001, 1000+slots)
	b.listener.until(b.ctx, "a beacon repeats the reset", func() bool {
		n := len(b.listener.beacons)
		if n == 0 || b.listener.beacons[n-1].Published < 1000 {
			return false
		}
		last := b.listener.beacons[n-1]
		return last.Resets == 1 && last.Reset != nil && *last.Reset == want[0].Range
	})
}

// TestPublisherAnnouncesLostUntilConfirmed checks that Options.Lost is announced before anything
// else, again in each session until the NATS server has confirmed it.
func TestPublisherAnnouncesLostUntilConfirmed(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{after: 50, lost: &protocol.Range{From: 20, To: 50}})
	b.push(10)
	b.proxy.Mute()
	b.run()
	want := protocol.Reset{Cluster: testCluster, Term: testTerm, Range: protocol.Range{From: 20, To: 50}}
	for session := 1; session <= 3; session++ {
		before := len(b.listener.events)
		b.listener.until(b.ctx, "the session sends everything", func() bool { return len(b.listener.events) == before+10 })
		b.wantRevisions(b.listener.revisions()[before:], 51, 60)
		if len(b.listener.resets) != session || b.listener.resets[session-1] != want {
			t.Fatalf("session %d: announced %v, want %v in each session", session, b.listener.resets, want)
		}
		if got := b.publisher.Confirmed(); got != 19 {
			t.Fatalf("before the pong, Confirmed() = %d, want 19", got)
		}
		if session < 3 {
			b.proxy.Cut()
		}
	}
	b.proxy.Resume(faultnet.ToClient)
	b.waitConfirmed(60)
	b.wantConfirmedGrew(60)
	b.proxy.Cut()
	b.push(10)
	b.waitConfirmed(70)
	b.listener.settle(b.ctx)
	if len(b.listener.resets) != 3 {
		t.Errorf("Lost was confirmed, but %v was announced again", b.listener.resets)
	}
}

// TestPublisherBeaconConfirmsNothing checks that a ping which follows only a beacon does not
// confirm Options.Lost, which has not been announced yet.
func TestPublisherBeaconConfirmsNothing(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{after: 50, lost: &protocol.Range{From: 20, To: 50}})
	b.publisher.confirm(b.publisher.Confirmed(), 0)
	b.run()
	b.waitConfirmed(50)
	b.listener.untilCovered(b.ctx, 50)
	b.listener.until(b.ctx, "a beacon reports that the range was announced", func() bool {
		n := len(b.listener.beacons)
		return n > 0 && b.listener.beacons[n-1].Sent == 50
	})
	b.wantConfirmedGrew(50)
	if len(b.confirmed) != 1 {
		t.Errorf("Safe was called with %v, want one call", b.confirmed)
	}
}

// TestPublisherConnBuffersNothing checks that the connection rejects messages while it is
// disconnected. Buffered ones would be sent out of order.
func TestPublisherConnBuffersNothing(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.proxy.Refuse()
	wait.Eventually(t, "the client has noticed the lost connection", func() bool { return !b.conn.IsConnected() })
	if err := b.conn.Publish("watch.a", nil); !errors.Is(err, nats.ErrReconnectBufExceeded) {
		t.Errorf("Publish while disconnected = %v, want ErrReconnectBufExceeded", err)
	}
}

// TestPingFailsAfterReconnect checks that a ping fails if the session's connection was
// replaced.
func TestPingFailsAfterReconnect(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	s := &session{p: b.publisher, connection: b.conn.Stats().Reconnects}
	if err := s.ping(b.ctx); err != nil {
		t.Fatal(err)
	}
	b.proxy.Cut()
	wait.Eventually(t, "the connection was replaced", func() bool { return b.conn.Stats().Reconnects == 1 && b.conn.IsConnected() })
	if err := s.ping(b.ctx); !errors.Is(err, errDisconnected) {
		t.Errorf("ping after a reconnect = %v, want errDisconnected", err)
	}
}

// TestPublisherAnnouncesReset checks that a Reset event is announced as the loss of everything
// up to the new state.
func TestPublisherAnnouncesReset(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)
	b.ring.Reset(500)
	b.revision = 500
	b.push(10)
	b.waitConfirmed(510)
	b.listener.untilCovered(b.ctx, 510)
	if want := []protocol.Reset{{
		Cluster: testCluster,
		Term:    testTerm,
		Range:   protocol.Range{From: 11, To: 500},
	}}; !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[10:], 501, 510)
}

// TestPublisherResetsOversizedEvent checks that an event which exceeds the NATS server's maximum
// payload is announced as lost.
func TestPublisherResetsOversizedEvent(t *testing.T) {
	t.Parallel()
	const limit = 1024
	b := newBridge(t, bridgeOptions{broker: func(o *server.Options) { o.MaxPayload = limit }}).run()
	b.push(10)
	b.ring.Push(b.event(make([]byte, limit)))
	b.ring.Flush()
	b.push(10)
	b.waitConfirmed(21)
	b.listener.untilCovered(b.ctx, 21)
	if want := []protocol.Reset{{
		Cluster: testCluster,
		Term:    testTerm,
		Range:   protocol.Range{From: 11, To: 11},
	}}; !slices.Equal(b.listener.resets, want) {
		t.Errorf("announced %v, want %v", b.listener.resets, want)
	}
	b.wantRevisions(b.listener.revisions()[:10], 1, 10)
	b.wantRevisions(b.listener.revisions()[10:], 12, 21)
	if b.publisher.Events() != 20 {
		t.Errorf("%d events were counted, want 20", b.publisher.Events())
	}
}

// TestPublisherBrokerRestart checks that publishing continues after a restart of the NATS server.
func TestPublisherBrokerRestart(t *testing.T) {
	t.Parallel()
	port := freeport.Port(t) // stays reserved while the NATS server is down
	at := func(o *server.Options) { o.Port = port }
	b := newBridge(t, bridgeOptions{broker: at}).run()
	b.push(100)
	b.waitConfirmed(100)
	b.listener.untilCovered(b.ctx, 100)
	b.proxy.Refuse() // until the listener is connected again, because it would miss events otherwise
	b.stopBroker()
	b.push(100)
	natstest.StartBroker(t, at)
	wait.Eventually(t, "the listener has reconnected", func() bool {
		return b.listener.conn.Stats().Reconnects > 0 && b.listener.conn.IsConnected()
	})
	natstest.Flush(t, b.ctx, b.listener.conn)
	b.proxy.Allow()
	b.push(100)
	b.waitConfirmed(300)
	b.listener.untilCovered(b.ctx, 300)
	b.wantRevisions(b.listener.revisions(), 1, 300)
}

// TestPublisherDroppedWrites checks writes that fail before a byte was written. The connection
// then still works, but the client library has dropped its buffer, with events, the ping after
// them, or both. Neither a later ping of the publisher nor the answer to one of the library's
// own pings may confirm these events.
func TestPublisherDroppedWrites(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, through := range map[string]func(*natstest.StuckDialer) bridgeOptions{
		"tcp": func(d *natstest.StuckDialer) bridgeOptions {
			return bridgeOptions{conn: []nats.Option{nats.SetCustomDialer(protocol.FailStopDialer{Dialer: d})}}
		},
		"in process": func(d *natstest.StuckDialer) bridgeOptions {
			return bridgeOptions{inProcess: true, pipes: func(broker nats.InProcessConnProvider) nats.InProcessConnProvider {
				d.Pipes = broker
				return d
			}}
		},
	} {
		cases.Run(t, name, func(t *testing.T) {
			d := new(natstest.StuckDialer)
			o := through(d)
			o.conn = append(o.conn,
				nats.FlusherTimeout(20*time.Millisecond),
				nats.PingInterval(time.Millisecond), // the library's own pings follow soon
				nats.MaxPingsOutstanding(1<<30))
			b := newBridge(t, o).run()
			for i := range 20 {
				c := d.Conn()
				c.StickNext()
				b.push(1 + i%3*200)
				wait.Eventually(t, "a write is blocked", func() bool {
					if d.Conn() != c { // on a busy host, another write may have taken too long
						c = d.Conn()
						c.StickNext()
					}
					return len(c.Stuck) > 0
				})
				b.push(1)
				b.waitConfirmed(b.revision)
				b.listener.settle(b.ctx)
				if b.listener.through != b.revision {
					t.Fatalf("fault %d: revision %d is confirmed, but the changes after %d are missing", i, b.revision, b.listener.through)
				}
			}
		})
	}
}

// TestPublisherWithoutPermission checks that an event which the NATS server rejects is not
// confirmed, although the NATS server answers pings, and that publishing continues when the
// permission is granted.
func TestPublisherWithoutPermission(t *testing.T) {
	t.Parallel()
	var options *server.Options
	user := func(deny ...string) []*server.User {
		return []*server.User{
			{Username: "listener"},
			{Username: "publisher", Password: "secret", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: deny}}},
		}
	}
	b := newBridge(t, bridgeOptions{
		broker: func(o *server.Options) {
			o.Users, o.NoAuthUser = user("watch.key.50"), "listener"
			options = o.Clone()
		},
		conn: []nats.Option{nats.UserInfo("publisher", "secret")},
	}).run()
	for range 60 {
		b.push(1)
	}
	wait.Eventually(t, "the publisher has tried several times", func() bool { return b.conn.Stats().Reconnects > 3 })
	if got := b.publisher.Confirmed(); got >= 50 {
		t.Fatalf("event 50 was rejected, but revision %d is confirmed", got)
	}
	options.Port = b.broker.Addr().(*net.TCPAddr).Port
	options.Users = user()
	if err := b.broker.ReloadOptions(options); err != nil {
		t.Fatal(err)
	}
	b.waitConfirmed(60)
	b.listener.untilCovered(b.ctx, 60)
}

// TestPublisherEndsWithItsConnection checks that Run returns an error if the connection is closed
// permanently, and does not wait for another one.
func TestPublisherEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{}).run()
	b.push(10)
	b.waitConfirmed(10)
	b.conn.Close()
	natstest.Receive(t, b.ctx, "Run returns when its connection is closed", b.ended)
	if !errors.Is(b.err, nats.ErrConnectionClosed) {
		t.Errorf("Run returned %v, want ErrConnectionClosed", b.err)
	}
}

// interested returns a publisher that knows of the NATS server's subscriptions, with the given
// options, and a client.
func interested(t *testing.T, o Options, broker ...func(*server.Options)) (*bridge, *nats.Conn) {
	t.Helper()
	b := &bridge{t: t, ctx: natstest.Context(t)}
	b.broker, _ = natstest.StartBroker(t, broker...)
	var err error
	if b.ring, err = fanout.NewRing(fanout.RingOptions{}); err != nil {
		t.Fatal(err)
	}
	o.Conn, o.Ring, o.Cluster, o.Term = natstest.Dial(t, "",
		append(ConnOptions(), protocol.InProcess(b.broker))...), b.ring, testCluster, testTerm
	o.Interest = b.broker.GlobalAccount().SubscriptionInterest
	if b.publisher, err = New(o); err != nil {
		t.Fatal(err)
	}
	return b, natstest.Dial(t, b.broker.ClientURL())
}

// TestPublisherSkipsWithoutSubscription checks that an event without a subscription is not sent to
// the NATS server and counts as published. A client that has subscribed, to a key or a pattern, and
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
		t.Fatalf("without subscriptions, %d events were published and %d skipped; want 0 and 100", p.Events(), p.Skipped())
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
		if m := natstest.Receive(t, ctx, "the event of "+key+" arrives", messages); m.Subject != "watch."+key {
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

// TestPublisherDrain checks that a stopping leader's last beacon reports everything as published.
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
			t.Fatalf("the last of %d beacons does not report revision %d as published", n, b.revision)
		}
	}
	b.proxy.Stall(faultnet.ToClient)
	b.push(1)
	ctx, cancel := context.WithTimeoutCause(b.ctx, 10*time.Millisecond, errOwnerStopped)
	defer cancel()
	if err := b.publisher.Drain(ctx, b.revision); !errors.Is(err, errOwnerStopped) {
		t.Errorf("Drain() = %v, want the context's cause", err)
	}
}

// TestPublisherAbandonsSilentServer checks that the publisher abandons a server that accepts data
// but never replies, even while there are no events.
func TestPublisherAbandonsSilentServer(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{})
	b.publisher.pingTimeout = 100 * time.Millisecond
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
		t.Fatalf("without a pong, Confirmed() = %d, want 0", got)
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
	natstest.Receive(t, b.ctx, "Run returns although the server is stalled", b.ended)
	if !errors.Is(b.err, errOwnerStopped) {
		t.Errorf("Run returned %v, want the cause of its context", b.err)
	}
	natstest.WantNoGoroutineIn(t, "publisher.(*Publisher)", "publisher.(*session)")
}

// TestPublisherStopKeepsConnectionOpen checks that a publisher that stops during a ping leaves the
// connection open, because closing it would lose the messages in flight.
func TestPublisherStopKeepsConnectionOpen(t *testing.T) {
	b := newBridge(t, bridgeOptions{}).run()
	b.push(1)
	b.waitConfirmed(1)
	b.proxy.Stall(faultnet.ToClient)
	b.push(1)
	wait.Eventually(b.t, "the publisher waits for a pong", func() bool { return natstest.GoroutineIn("publisher.(*session).ping") })
	b.cancel(errOwnerStopped)
	natstest.Receive(t, b.ctx, "Run returns", b.ended)
	if !b.conn.IsConnected() || b.conn.Stats().Reconnects > 0 {
		t.Errorf("the connection is %v after %d reconnects, want it connected without any", b.conn.Status(), b.conn.Stats().Reconnects)
	}
}

// TestPublisherEndsUnderLoad checks that a publisher stops without first publishing everything in
// the ring.
func TestPublisherEndsUnderLoad(t *testing.T) {
	t.Parallel()
	b := newBridge(t, bridgeOptions{inProcess: true})
	events := 0
	b.publisher.o.Interest = func(string) bool {
		events++
		if events == 1 {
			b.cancel(errOwnerStopped)
		}
		return true
	}
	b.push(4 * publishBatch)
	b.run()
	natstest.Receive(t, b.ctx, "Run returns", b.ended)
	if events > publishBatch {
		t.Errorf("Run published %d events after its context was canceled, want at most %d", events, publishBatch)
	}
}
